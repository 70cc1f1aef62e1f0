//! Decodes the text of an input.

use std::io::{BufRead, BufReader, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Skips a byte-order mark, and converts UTF-16 that has one to UTF-8. Other bytes are unchanged.
pub fn decode(input: impl Read) -> impl BufRead {
    BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        decode(input).read_to_end(&mut text).unwrap();
        text
    }

    #[test]
    fn byte_order_marks_are_skipped_and_utf16_is_converted() {
        for text in ["", "a", "grüße 😀\n", "a\tb\n"] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(text.as_bytes()), text.as_bytes());
            assert_eq!(read(marked.as_bytes()), text.as_bytes());
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                let utf16: Vec<u8> = marked.encode_utf16().flat_map(bytes).collect();
                assert_eq!(read(&utf16), text.as_bytes());
            }
        }
    }

    #[test]
    fn invalid_utf8_is_left_for_the_parser_to_refuse() {
        assert_eq!(read(b"\xef\xbb\xbfgr\xfc\xdfe"), b"gr\xfc\xdfe");
    }
}

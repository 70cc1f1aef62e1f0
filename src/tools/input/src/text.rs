//! Decodes the text of an input: skips a byte-order mark, and converts UTF-16 to UTF-8.

use std::io::{self, Read};

/// Bytes needed to recognize an encoding or a compression.
const START_BYTES: u64 = 6;
/// Bytes of UTF-16 converted at once.
const CHUNK_BYTES: u64 = 64 << 10;

/// First bytes of compressed files, and the command that decompresses them.
const COMPRESSED: [(&[u8], &str); 3] =
    [(b"\x1f\x8b", "gzip -dc"), (b"\xfd7zXZ\0", "xz -dc"), (b"\x28\xb5\x2f\xfd", "zstd -dc")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// UTF-8, or bytes that the parser of the format rejects.
    Utf8,
    Utf16 {
        big_endian: bool,
    },
}

/// Reads an input as UTF-8. The encoding is recognized at the first read.
pub struct TextReader<R> {
    input: R,
    encoding: Option<Encoding>,
    /// Bytes of the input that are not converted yet.
    raw: Vec<u8>,
    /// Converted text, returned up to `returned`.
    text: Vec<u8>,
    returned: usize,
}

impl<R: Read> TextReader<R> {
    pub fn new(input: R) -> TextReader<R> {
        TextReader { input, encoding: None, raw: Vec::new(), text: Vec::new(), returned: 0 }
    }

    /// Reads the start of the input, and recognizes its encoding.
    fn start(&mut self) -> io::Result<Encoding> {
        self.input.by_ref().take(START_BYTES).read_to_end(&mut self.raw)?;
        let (encoding, mark_bytes) = recognize(&self.raw).map_err(invalid)?;
        self.raw.drain(..mark_bytes);
        if encoding == Encoding::Utf8 {
            self.text = std::mem::take(&mut self.raw);
        }
        self.encoding = Some(encoding);
        Ok(encoding)
    }

    /// Converts the next part of UTF-16.
    fn convert(&mut self, big_endian: bool) -> io::Result<()> {
        self.text.clear();
        self.returned = 0;
        while self.text.is_empty() {
            let read = self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.raw)?;
            let unit = |pair: &[u8]| match big_endian {
                true => u16::from_be_bytes([pair[0], pair[1]]),
                false => u16::from_le_bytes([pair[0], pair[1]]),
            };
            let mut units: Vec<u16> = self.raw.chunks_exact(2).map(unit).collect();
            // The second half of the last character may be in the next part.
            units.pop_if(|unit| read > 0 && (0xd800..0xdc00).contains(unit));
            let text = String::from_utf16(&units);
            let text = text.map_err(|_| invalid("invalid UTF-16".to_owned()))?;
            self.raw.drain(..2 * units.len());
            if read == 0 && !self.raw.is_empty() {
                return Err(invalid("the UTF-16 text ends within a character".to_owned()));
            }
            self.text = text.into_bytes();
            if read == 0 {
                break;
            }
        }
        Ok(())
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.start()?,
        };
        if self.returned == self.text.len() {
            match encoding {
                Encoding::Utf8 => return self.input.read(buffer),
                Encoding::Utf16 { big_endian } => self.convert(big_endian)?,
            }
        }
        let mut rest = &self.text[self.returned..];
        let read = rest.read(buffer)?;
        self.returned += read;
        Ok(read)
    }
}

/// The encoding of an input that starts with these bytes, and the length of its byte-order mark.
fn recognize(start: &[u8]) -> Result<(Encoding, usize), String> {
    if let Some((_, tool)) = COMPRESSED.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(format!("the input is compressed: `{tool} FILE | flotilla load … -` reads it"));
    }
    match start {
        [0xef, 0xbb, 0xbf, ..] => Ok((Encoding::Utf8, 3)),
        [0xff, 0xfe, ..] => Ok((Encoding::Utf16 { big_endian: false }, 2)),
        [0xfe, 0xff, ..] => Ok((Encoding::Utf16 { big_endian: true }, 2)),
        [a, 0, b, 0, ..] if *a != 0 && *b != 0 => Err(unmarked("UTF-16LE")),
        [0, a, 0, b, ..] if *a != 0 && *b != 0 => Err(unmarked("UTF-16BE")),
        _ => Ok((Encoding::Utf8, 0)),
    }
}

fn unmarked(encoding: &str) -> String {
    format!(
        "the input looks like {encoding} without a byte-order mark: `iconv -f {encoding} -t UTF-8` \
         converts it (a NUL byte is written \\0)"
    )
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> Result<String, String> {
        let mut text = String::new();
        let read = TextReader::new(input).read_to_string(&mut text);
        read.map(|_| text).map_err(|error| error.to_string())
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn byte_order_marks_are_skipped_and_utf16_is_converted() {
        // Characters of two units, some of which are split between two parts.
        let long = format!("a{}", "😀".repeat(40_000));
        for text in ["", "a", "grüße\n", "a\tb\n", &long] {
            assert_eq!(read(text.as_bytes()).as_deref(), Ok(text));
            assert_eq!(read(format!("\u{feff}{text}").as_bytes()).as_deref(), Ok(text));
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(&utf16(&marked, u16::to_le_bytes)).as_deref(), Ok(text));
            assert_eq!(read(&utf16(&marked, u16::to_be_bytes)).as_deref(), Ok(text));
        }
    }

    #[test]
    fn unreadable_inputs_are_named() {
        for (input, expected) in [
            (utf16("key", u16::to_le_bytes), "UTF-16LE without a byte-order mark"),
            (utf16("key", u16::to_be_bytes), "UTF-16BE without a byte-order mark"),
            (b"\xff\xfea\0b".to_vec(), "ends within a character"),
            (b"\xff\xfe\0\xd8".to_vec(), "invalid UTF-16"),
            (b"\xff\xfe\0\xdca\0".to_vec(), "invalid UTF-16"),
            (b"\x1f\x8b\x08\0".to_vec(), "gzip -dc"),
            (b"\xfd7zXZ\0".to_vec(), "xz -dc"),
        ] {
            let error = read(&input).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}

//! Keys and values as text: escapes for input and output.
//!
//! Printable characters are shown as they are, all other bytes as escapes. The same escapes are
//! accepted as input, so the output of one command can be the input of another:
//! `parse(&show(bytes)) == bytes` for all bytes.
//!
//! | typed | means |
//! |---|---|
//! | `\xNN` | the byte 0xNN |
//! | `\0` `\t` `\n` `\r` | NUL, tab, newline, carriage return |
//! | `\` and punctuation or a space | that character (`\\`, `\@`, `\-`, `\"`) |
//! | `x'00ff'` (the whole argument) | the bytes of the hex digits |
//! | anything else | its UTF-8 bytes |

use bytes::Bytes;

/// Why a typed key or value cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EscapeError {
    /// A backslash is followed by this character.
    #[error("unknown escape '\\{0}' (valid escapes: \\xNN \\0 \\t \\n \\r \\\\)")]
    UnknownEscape(char),
    /// The text ends with a backslash.
    #[error("incomplete escape at the end (for a literal backslash, type '\\\\')")]
    Unfinished,
    /// This text stands where two hex digits are expected.
    #[error("'{0}' is not a pair of hex digits")]
    NotHex(String),
}

/// Parses a typed key or value.
pub fn parse(typed: &str) -> Result<Bytes, EscapeError> {
    if let Some(digits) = typed.strip_prefix("x'").and_then(|rest| rest.strip_suffix('\'')) {
        return parse_hex(digits);
    }
    let mut bytes = Vec::with_capacity(typed.len());
    let mut chars = typed.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }
        match chars.next().ok_or(EscapeError::Unfinished)? {
            '0' => bytes.push(0),
            't' => bytes.push(b'\t'),
            'n' => bytes.push(b'\n'),
            'r' => bytes.push(b'\r'),
            'x' => {
                let digits: String = chars.by_ref().take(2).collect();
                bytes.push(hex_byte(&digits)?);
            }
            c if c.is_ascii_punctuation() || c == ' ' => bytes.push(c as u8),
            c => return Err(EscapeError::UnknownEscape(c)),
        }
    }
    Ok(bytes.into())
}

/// Parses a string of hex digits.
pub fn parse_hex(digits: &str) -> Result<Bytes, EscapeError> {
    let pairs = digits.as_bytes().chunks(2);
    pairs.map(|pair| hex_byte(&String::from_utf8_lossy(pair))).collect()
}

fn hex_byte(digits: &str) -> Result<u8, EscapeError> {
    let two = digits.len() == 2 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    let byte = two.then(|| u8::from_str_radix(digits, 16).ok()).flatten();
    byte.ok_or_else(|| EscapeError::NotHex(digits.to_owned()))
}

/// Escapes bytes, so that the text is safe to print on a terminal and `parse` restores the bytes.
pub fn show(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            show_char(c, &mut text);
        }
        chunk.invalid().iter().for_each(|byte| push_hex(*byte, &mut text));
    }
    // Text that looks like a hex literal must not be parsed as one.
    if text.starts_with("x'") && text.ends_with('\'') && text.len() > 2 {
        text.replace_range(..1, "\\x78");
    }
    text
}

fn show_char(c: char, text: &mut String) {
    match c {
        '\\' => text.push_str("\\\\"),
        '\0' => text.push_str("\\0"),
        '\t' => text.push_str("\\t"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        ' '..='~' => text.push(c),
        // `escape_debug` escapes control characters, separate combining marks and direction
        // overrides.
        c if !c.is_ascii() && c.escape_debug().len() == 1 => text.push(c),
        c => c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| push_hex(byte, text)),
    }
}

fn push_hex(byte: u8, text: &mut String) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    text.push_str("\\x");
    text.push(char::from(DIGITS[usize::from(byte >> 4)]));
    text.push(char::from(DIGITS[usize::from(byte & 15)]));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_unprintable_bytes_are_escaped() {
        assert_eq!(show("grüße 東京".as_bytes()), "grüße 東京");
        assert_eq!(show(b"a\tb\n\0\\"), "a\\tb\\n\\0\\\\");
        assert_eq!(show(b"\xff\x00a"), "\\xff\\0a");
        assert_eq!(show("\u{202e}".as_bytes()), "\\xe2\\x80\\xae", "a direction override");
        assert_eq!(show(b"\x1b[31m"), "\\x1b[31m");
        assert_eq!(show(b"x'00'"), "\\x78'00'");
    }

    #[test]
    fn literals_and_escapes_are_parsed() {
        assert_eq!(parse("x'00fF'").as_deref(), Ok(&b"\x00\xff"[..]));
        assert_eq!(parse("x''").as_deref(), Ok(&b""[..]));
        assert_eq!(parse("x'").as_deref(), Ok(&b"x'"[..]));
        assert_eq!(parse("\\@a\\-\\ ").as_deref(), Ok(&b"@a- "[..]));
        assert_eq!(parse_hex("0aFF").as_deref(), Ok(&b"\x0a\xff"[..]));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        assert_eq!(parse("a\\"), Err(EscapeError::Unfinished));
        assert_eq!(parse("\\q"), Err(EscapeError::UnknownEscape('q')));
        assert_eq!(parse("\\x1"), Err(EscapeError::NotHex("1".to_owned())));
        assert_eq!(parse("\\x+1"), Err(EscapeError::NotHex("+1".to_owned())));
        assert_eq!(parse("x'0g'"), Err(EscapeError::NotHex("0g".to_owned())));
        assert_eq!(parse_hex("abc"), Err(EscapeError::NotHex("c".to_owned())));
    }

    proptest! {
        #[test]
        fn bytes_survive_a_round_trip(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let back = parse(&show(&bytes));
            prop_assert_eq!(back.as_deref(), Ok(&bytes[..]));
        }

        #[test]
        fn text_survives_a_round_trip(text in "\\PC{0,20}|x'[0-9a-f]{0,6}'|.{0,20}") {
            let back = parse(&show(text.as_bytes()));
            prop_assert_eq!(back.as_deref(), Ok(text.as_bytes()));
        }

        #[test]
        fn output_has_no_control_characters(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            prop_assert!(!show(&bytes).chars().any(char::is_control));
        }
    }
}

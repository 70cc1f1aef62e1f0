//! The bounds of ranges of user keys, which sort as bytes.

use bytes::Bytes;

/// The smallest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The smallest key above all keys with this prefix. It is empty if there is no such key, because
/// the prefix is empty or consists of 0xff bytes.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte != u8::MAX) else { return Bytes::new() };
    [&prefix[..last], &[prefix[last] + 1]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_skips_the_bytes_that_cannot_be_raised() {
        assert_eq!(prefix_end(b"ab"), &b"ac"[..]);
        assert_eq!(prefix_end(b"a\xff\xff"), &b"b"[..]);
        assert!(prefix_end(b"\xff").is_empty());
        assert!(prefix_end(b"").is_empty());
    }
}

//! Repairs the header `:authority` of clients that put a URL, or a list of addresses, into it.
//!
//! h2 resets each call with such a header, while Go's server does not look at it. So its value is
//! replaced by underscores before h2 reads it. The new value has the old length, which keeps the
//! header tables of both ends in step (RFC 7541, section 4.1).
//!
//! A client names its server in one way. So a connection whose first call is valid leaves this
//! module, and only the others pay for a copy of their bytes.

use bytes::BufMut;
use httlib_huffman::DecoderSpeed;
use tonic::codegen::http::uri::Authority;

use super::kind::{FRAME_HEADER_BYTES, PREFACE};

/// The type of a HEADERS frame.
const HEADERS: u8 = 1;
/// HTTP/2's default limit for a frame.
const FRAME_BYTES_MAX: usize = 16 << 10;
// The flags of a HEADERS frame that put bytes before its fields.
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The place of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Unknown,
    Needed,
    Needless,
}

pub(super) struct AuthorityRepair {
    need: Need,
    /// The beginning of a frame that cannot be passed on yet.
    held: Vec<u8>,
    /// This many of the next bytes are passed on unseen.
    unseen_bytes: usize,
}

impl AuthorityRepair {
    pub(super) fn new() -> AuthorityRepair {
        AuthorityRepair { need: Need::Unknown, held: Vec::new(), unseen_bytes: PREFACE.len() }
    }

    /// Whether all further bytes would pass unchanged.
    pub(super) fn is_needless(&self) -> bool {
        self.need == Need::Needless
    }

    /// Takes the next bytes of a client, and returns those that h2 may read now.
    pub(super) fn pass(&mut self, received: &[u8]) -> Vec<u8> {
        let bytes = [&self.held, received].concat();
        let mut rest = &bytes[..];
        let mut passed = Vec::with_capacity(bytes.len());
        loop {
            let (unseen, frames) = rest.split_at(self.unseen_bytes.min(rest.len()));
            passed.extend_from_slice(unseen);
            self.unseen_bytes -= unseen.len();
            rest = frames;
            let Some(&[high, middle, low, kind]) = rest.first_chunk() else { break };
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind != HEADERS || length > FRAME_BYTES_MAX {
                self.unseen_bytes = FRAME_HEADER_BYTES + length;
                continue;
            }
            let Some(frame) = rest.split_off(..FRAME_HEADER_BYTES + length) else { break };
            let repaired = repair(frame);
            passed.extend_from_slice(repaired.as_deref().unwrap_or(frame));
            if repaired.is_some() {
                self.need = Need::Needed;
            } else if self.need == Need::Unknown {
                self.need = Need::Needless;
                self.unseen_bytes = usize::MAX;
            }
        }
        self.held = rest.to_vec();
        passed
    }
}

/// Returns a HEADERS frame with another `:authority`, if it spells out an invalid one.
fn repair(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    let padding_field_bytes = usize::from(flags & PADDED != 0);
    let priority_bytes = if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
    let mut fields = frame.get(FRAME_HEADER_BYTES + padding_field_bytes + priority_bytes..)?;
    skip_to_authority(&mut fields)?;
    let before = &frame[..frame.len() - fields.len()];
    let authority = Literal::read(&mut fields)?.decode()?;
    if Authority::try_from(&authority[..]).is_ok() {
        return None;
    }

    let mut repaired = before.to_vec();
    put_length(&mut repaired, authority.len());
    repaired.put_bytes(b'_', authority.len());
    repaired.extend_from_slice(fields);
    let length = repaired.len() - FRAME_HEADER_BYTES;
    (&mut repaired[..]).put_uint(length as u64, 3);
    Some(repaired)
}

/// Advances to the literal value of `:authority` (RFC 7541, section 6).
fn skip_to_authority(fields: &mut &[u8]) -> Option<()> {
    loop {
        let (prefix_bits, has_value) = match fields.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(fields, prefix_bits)?;
        if !has_value {
            continue;
        }
        let is_authority = match index {
            0 => Literal::read(fields)?.decode()? == b":authority",
            _ => index == AUTHORITY_INDEX,
        };
        if is_authority {
            return Some(());
        }
        Literal::read(fields)?;
    }
}

/// A string of HPACK (RFC 7541, section 5.2).
struct Literal<'a> {
    is_huffman_coded: bool,
    bytes: &'a [u8],
}

impl Literal<'_> {
    fn read<'a>(fields: &mut &'a [u8]) -> Option<Literal<'a>> {
        let is_huffman_coded = fields.first()? & 0x80 != 0;
        let length = read_integer(fields, 7)?;
        Some(Literal { is_huffman_coded, bytes: fields.split_off(..length)? })
    }

    fn decode(&self) -> Option<Vec<u8>> {
        if !self.is_huffman_coded {
            return Some(self.bytes.to_vec());
        }
        let mut text = Vec::new();
        httlib_huffman::decode(self.bytes, &mut text, DecoderSpeed::FourBits).ok()?;
        Some(text)
    }
}

/// Reads an integer of HPACK. What exceeds the prefix follows it as a varint.
fn read_integer(fields: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let prefix = usize::from(*fields.split_off_first()?) & prefix_max;
    if prefix < prefix_max {
        return Some(prefix);
    }
    let excess = prost::encoding::decode_varint(fields).ok()?;
    prefix.checked_add(excess.try_into().ok()?)
}

fn put_length(frame: &mut Vec<u8>, length: usize) {
    const PREFIX_MAX: usize = 0x7f;
    frame.push(length.min(PREFIX_MAX) as u8);
    if let Some(excess) = length.checked_sub(PREFIX_MAX) {
        prost::encoding::encode_varint(excess as u64, frame);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY_INDEX: &[u8] = b"\x41";
    const BY_NAME: &[u8] = b"\x40\x0a:authority";

    /// A call with `:method`, `:authority` and `:scheme`, and one byte of data.
    fn call(name: &[u8], authority: &[u8], is_huffman_coded: bool) -> Vec<u8> {
        let mut value = Vec::new();
        put_length(&mut value, authority.len());
        value[0] |= u8::from(is_huffman_coded) << 7;
        let fields = [b"\x83", name, &value, authority, b"\x86"].concat();
        let length = (fields.len() as u32).to_be_bytes();
        [&length[1..], b"\x01\x04\0\0\0\x01", &fields, b"\0\0\x01\0\0\0\0\0\x01/"].concat()
    }

    #[test]
    fn each_invalid_authority_keeps_its_length_however_the_bytes_arrive() {
        for text in ["http://127.0.0.1:2379".to_owned(), "10.0.0.1:2379,".repeat(20)] {
            let mut coded = Vec::new();
            httlib_huffman::encode(text.as_bytes(), &mut coded).unwrap();
            let sent =
                [PREFACE, &call(BY_INDEX, &coded, true), &call(BY_NAME, text.as_bytes(), false)];
            let valid = vec![b'_'; text.len()];
            let expected = [PREFACE, &call(BY_INDEX, &valid, false), &call(BY_NAME, &valid, false)];
            for piece_bytes in [1, 7, 10_000] {
                let mut repair = AuthorityRepair::new();
                let passed: Vec<u8> = sent
                    .concat()
                    .chunks(piece_bytes)
                    .flat_map(|piece| repair.pass(piece))
                    .collect();
                assert_eq!(passed, expected.concat());
                assert!(!repair.is_needless());
            }
        }
    }

    #[test]
    fn a_valid_first_call_ends_the_repair() {
        let sent = [PREFACE, &call(BY_INDEX, b"localhost:2379", false), b"\0\0"].concat();
        let mut repair = AuthorityRepair::new();
        assert_eq!(repair.pass(&sent), sent);
        assert!(repair.is_needless());
    }

    #[test]
    fn any_huffman_code_is_passed_on() {
        for code in 0..=u16::MAX {
            for ones in 0..5 {
                let coded = [&vec![0xff; ones][..], &code.to_be_bytes()].concat();
                let sent = [PREFACE, &call(BY_INDEX, &coded, true)].concat();
                assert!(AuthorityRepair::new().pass(&sent).ends_with(b"/"));
            }
        }
    }
}

//! Keys: each has exactly one encoding, and encodings keep the order.

use engine::Cf;
use proto::codec;
use proto::escape;
use raftstore::keys::Key;

use crate::random::Random;

pub(super) fn check(input: &[u8]) -> bool {
    assert_eq!(codec::decode(&codec::encode(input)).as_deref(), Ok(input));
    let (left, right) = input.split_at(input.len() / 2);
    assert_eq!(codec::encode(left).cmp(&codec::encode(right)), left.cmp(right));
    assert!(codec::boundary_at_or_below(input).is_none_or(|below| codec::is_boundary(&below)));
    if let Ok((key, rest)) = codec::decode_prefix(input) {
        assert_eq!([&codec::encode(&key), rest].concat(), input);
    }
    if let Ok((key, timestamp)) = txn::Key::split(input) {
        assert_eq!(txn::Key::from_user(&key.to_user()).at(timestamp), input);
        assert_eq!(key.version_of(input), Some(timestamp));
        assert!(&key.successor()[..] > input);
    }
    let shown = escape::show(input);
    assert!(!shown.contains(char::is_control));
    assert_eq!(escape::parse(&shown).as_deref(), Ok(input));
    let typed = String::from_utf8_lossy(input);
    assert!(escape::parse(&typed).unwrap_or_default().len() <= typed.len());
    let mut is_valid = false;
    for cf in Cf::ALL {
        if let Ok(key) = Key::decode(cf, input) {
            assert_eq!((key.cf(), &key.encode()[..]), (cf, input));
            is_valid = true;
        }
    }
    is_valid
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let mut key = match random.below(3) {
        0 => vec![random.below(18) as u8],
        1 => codec::encode(&random.odd_bytes()).to_vec(),
        _ => return escape::show(&random.odd_bytes()).into_bytes(),
    };
    for _ in 0..random.below(3) {
        key.extend(random.odd_number().to_be_bytes());
    }
    key
}

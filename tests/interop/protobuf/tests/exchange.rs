//! Whatever one set of types writes, the other reads as the same message.

use std::collections::BTreeSet;

use flotilla_second_types::pairs;
use flotilla_second_types::wire::{Descriptors, Fields};
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

/// Random messages of each type.
const ROUNDS: u64 = 20;

/// A name of the descriptors in the notation of [`flotilla_second_types::Pair::name`].
fn plain(name: &str) -> String {
    name.to_lowercase().replace(['.', ':', '_'], "")
}

#[test]
fn both_types_of_every_message_agree() {
    let descriptors = Descriptors::new();
    let names: Vec<&str> = descriptors.names().collect();
    let pairs = pairs();
    let paired: BTreeSet<String> = pairs.iter().map(|pair| plain(pair.name)).collect();
    let all: BTreeSet<String> = names.iter().map(|name| plain(name)).collect();
    assert_eq!(paired, all, "every message has a pair");
    assert!(pairs.len() > 200, "only {} messages", pairs.len());

    for pair in &pairs {
        let name = names.iter().find(|name| plain(name) == plain(pair.name)).expect("checked");
        for seed in 0..ROUNDS {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let fields = if seed == 0 { Fields::All } else { Fields::Some };
            let wire = descriptors.message(name, fields, &mut rng);
            let outcome = std::panic::catch_unwind(|| (pair.exchange)(&wire));
            assert!(outcome.is_ok(), "{} with seed {seed}", pair.name);
        }
    }
}

/// The check itself: a field that neither type has is lost by both.
#[test]
fn a_lost_field_is_noticed() {
    let pairs = pairs();
    let peer = pairs.iter().find(|pair| pair.name == "metapb.Peer").expect("the message");
    let id = [1 << 3, 7];
    let unknown = [15 << 3, 1];
    (peer.exchange)(&id);
    let outcome = std::panic::catch_unwind(|| (peer.exchange)(&[id, unknown].concat()));
    let message = outcome.expect_err("a panic").downcast::<String>().expect("a message");
    assert!(message.contains("the product's type lost a field"), "{message}");
}

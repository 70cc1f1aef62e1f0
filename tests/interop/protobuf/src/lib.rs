//! All messages of the protocol in two sets of types: the product's, and those of `protobuf-build`,
//! which generates TiKV's own protocol crates. The test shows that each set reads what the other
//! writes.

pub mod wire;

use std::fmt::Debug;

use prost::Message;

#[allow(clippy::all)]
mod second {
    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

/// One message in both sets of types.
pub struct Pair {
    /// Package, outer messages as modules, and name.
    pub name: &'static str,
    /// Decodes a message with both types and exchanges what they encode.
    pub exchange: fn(&[u8]),
}

impl Pair {
    fn new<A, B>(name: &'static str) -> Self
    where
        A: Message + Default + PartialEq + Debug,
        B: Message + Default + PartialEq + Debug,
    {
        Self { name, exchange: exchange::<A, B> }
    }
}

fn exchange<A, B>(wire: &[u8])
where
    A: Message + Default + PartialEq + Debug,
    B: Message + Default + PartialEq + Debug,
{
    let first = A::decode(wire).expect("the product's type reads the message");
    let second = B::decode(wire).expect("the second type reads the message");
    let from_first = first.encode_to_vec();
    let from_second = second.encode_to_vec();
    assert_eq!(from_first.len(), wire.len(), "the product's type lost a field: {first:?}");
    assert_eq!(from_second.len(), wire.len(), "the second type lost a field: {second:?}");
    assert_eq!(B::decode(&from_first[..]).expect("readable"), second);
    assert_eq!(A::decode(&from_second[..]).expect("readable"), first);
}

/// Every message of the protocol.
#[must_use]
pub fn pairs() -> Vec<Pair> {
    include!(concat!(env!("OUT_DIR"), "/pairs.rs"))
}

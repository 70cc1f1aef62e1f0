//! Random messages in the wire format, written from the descriptors alone, so that neither set of
//! types takes part.
//!
//! A field that is present never has its default value, because proto3 does not encode that: every
//! correct type encodes as many bytes as it has read.

use std::collections::BTreeMap;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng as _;

/// Messages inside of messages; below, they are empty.
const DEPTH_MAX: u32 = 4;
/// Values of strings and bytes. The length of the last one takes two bytes.
const TEXTS: [&str; 4] = ["k", "key/1", "ключ", include_str!("../Cargo.toml")];

const VARINT: u32 = 0;
const FIXED_64: u32 = 1;
const LENGTH_DELIMITED: u32 = 2;
const FIXED_32: u32 = 5;

/// Messages and enums by full name.
pub struct Descriptors {
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
}

/// How many fields a message gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fields {
    All,
    Some,
}

impl Descriptors {
    /// The descriptors of the product's messages.
    ///
    /// # Panics
    /// When they cannot be decoded.
    #[must_use]
    pub fn new() -> Self {
        let files = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).expect("descriptors");
        let mut all = Self { messages: BTreeMap::new(), enums: BTreeMap::new() };
        for file in files.file {
            let package = format!(".{}", file.package());
            for found in file.enum_type {
                all.enums.insert(format!("{package}.{}", found.name()), found);
            }
            for message in file.message_type {
                all.add(&package, message);
            }
        }
        all
    }

    fn add(&mut self, outer: &str, message: DescriptorProto) {
        let name = format!("{outer}.{}", message.name());
        for found in &message.enum_type {
            self.enums.insert(format!("{name}.{}", found.name()), found.clone());
        }
        for inner in &message.nested_type {
            self.add(&name, inner.clone());
        }
        self.messages.insert(name, message);
    }

    /// Full names of all messages that are not entries of maps.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let is_entry = |message: &DescriptorProto| {
            message.options.as_ref().is_some_and(|options| options.map_entry())
        };
        self.messages
            .iter()
            .filter(move |(_, message)| !is_entry(message))
            .map(|(name, _)| &name[..])
    }

    /// A random message.
    #[must_use]
    pub fn message(&self, name: &str, fields: Fields, rng: &mut ChaCha8Rng) -> Vec<u8> {
        self.encode(name, fields, 0, rng)
    }

    fn encode(&self, name: &str, fields: Fields, depth: u32, rng: &mut ChaCha8Rng) -> Vec<u8> {
        let message = &self.messages[name];
        let mut out = Vec::new();
        if depth > DEPTH_MAX {
            return out;
        }
        // Of the variants of a `oneof`, only the chosen one is encoded.
        let variants = |oneof: i32| {
            message.field.iter().filter(move |field| field.oneof_index == Some(oneof)).count()
        };
        let chosen: Vec<usize> = (0..message.oneof_decl.len())
            .map(|oneof| below(rng, variants(i32::try_from(oneof).expect("few"))))
            .collect();
        let mut seen = vec![0; chosen.len()];
        for field in &message.field {
            let mut present = fields == Fields::All || below(rng, 2) == 0;
            if let Some(oneof) = field.oneof_index.and_then(|index| usize::try_from(index).ok()) {
                present &= seen[oneof] == chosen[oneof];
                seen[oneof] += 1;
            }
            if present {
                self.field(field, fields, depth, rng, &mut out);
            }
        }
        out
    }

    fn field(
        &self,
        field: &FieldDescriptorProto,
        fields: Fields,
        depth: u32,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<u8>,
    ) {
        let repeated = field.label() == Label::Repeated;
        let is_map = self.messages.get(field.type_name()).is_some_and(|message| {
            message.options.as_ref().is_some_and(|options| options.map_entry())
        });
        let count = if repeated && !is_map { 1 + below(rng, 2) } else { 1 };
        // An entry of a map has both of its fields.
        let fields = if is_map { Fields::All } else { fields };
        let mut packed = Vec::new();
        for _ in 0..count {
            let (wire_type, value) = self.value(field, fields, depth, rng);
            if repeated && wire_type != LENGTH_DELIMITED {
                packed.extend(value);
                continue;
            }
            key(field, wire_type, out);
            out.extend(value);
        }
        if !packed.is_empty() {
            key(field, LENGTH_DELIMITED, out);
            out.extend(delimited(&packed));
        }
    }

    fn value(
        &self,
        field: &FieldDescriptorProto,
        fields: Fields,
        depth: u32,
        rng: &mut ChaCha8Rng,
    ) -> (u32, Vec<u8>) {
        // Of all magnitudes, and never zero.
        let number = (rng.next_u64() >> below(rng, 63)).max(1);
        let small = u64::from((number as u32).max(1));
        let text = TEXTS[below(rng, TEXTS.len())].as_bytes();
        match field.r#type() {
            Type::Message => {
                let inner = self.encode(field.type_name(), fields, depth + 1, rng);
                (LENGTH_DELIMITED, delimited(&inner))
            }
            Type::String | Type::Bytes => (LENGTH_DELIMITED, delimited(text)),
            Type::Bool => (VARINT, vec![1]),
            Type::Enum => (VARINT, varint(self.enum_value(field.type_name(), rng))),
            Type::Uint64 | Type::Int64 | Type::Sint64 => (VARINT, varint(number)),
            Type::Uint32 | Type::Sint32 => (VARINT, varint(small)),
            // A negative number would take ten bytes.
            Type::Int32 => (VARINT, varint((small >> 1).max(1))),
            Type::Fixed64 | Type::Sfixed64 => (FIXED_64, number.to_le_bytes().to_vec()),
            Type::Double => (FIXED_64, (small as f64).to_le_bytes().to_vec()),
            Type::Fixed32 | Type::Sfixed32 => (FIXED_32, (small as u32).to_le_bytes().to_vec()),
            Type::Float => (FIXED_32, (small as f32).to_le_bytes().to_vec()),
            Type::Group => panic!("proto3 has no groups"),
        }
    }

    fn enum_value(&self, name: &str, rng: &mut ChaCha8Rng) -> u64 {
        let values = self.enums[name].value.iter().map(|value| value.number());
        let values: Vec<i32> = values.filter(|value| *value != 0).collect();
        // proto3 keeps numbers without a name.
        let value = values.get(below(rng, values.len() + 1)).copied().unwrap_or(99);
        u64::try_from(value).expect("no negative enum values")
    }
}

impl Default for Descriptors {
    fn default() -> Self {
        Self::new()
    }
}

/// A number below `limit`; 0 if that is 0.
fn below(rng: &mut ChaCha8Rng, limit: usize) -> usize {
    rng.next_u32() as usize % limit.max(1)
}

fn varint(value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::encode_varint(value, &mut out);
    out
}

fn delimited(payload: &[u8]) -> Vec<u8> {
    [varint(payload.len() as u64), payload.to_vec()].concat()
}

fn key(field: &FieldDescriptorProto, wire_type: u32, out: &mut Vec<u8>) {
    let number = u64::try_from(field.number()).expect("field numbers are positive");
    out.extend(varint(number << 3 | u64::from(wire_type)));
}

//! The messages and methods of all protobuf files, read from their descriptors.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::meaning::Meaning;

pub(crate) static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::load);

pub(crate) struct Schema {
    /// Sorted by name.
    pub(crate) messages: Vec<MessageType>,
    pub(crate) methods: Vec<Method>,
}

pub(crate) struct MessageType {
    /// With the package: `metapb.Region`.
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
    /// The fields of its `oneof`.
    pub(crate) alternatives: Vec<Field>,
}

pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) number: u32,
    pub(crate) kind: Kind,
    pub(super) is_repeated: bool,
    pub(super) meaning: Meaning,
}

pub(crate) enum Kind {
    Number,
    Fixed64,
    /// An enumeration or a boolean.
    OneOf(Vec<u64>),
    Bytes,
    Text,
    /// An index of [`Schema::messages`].
    Message(usize),
}

pub(crate) struct Method {
    /// `/tikvpb.Tikv/RawGet`.
    pub(crate) path: String,
    pub(crate) request: String,
    pub(crate) response: String,
}

impl Schema {
    fn load() -> Schema {
        let files = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).expect("descriptors");
        let mut types = Types::default();
        let mut methods = Vec::new();
        for file in &files.file {
            types.add(file.package(), &file.message_type, &file.enum_type);
            for service in &file.service {
                methods.extend(service.method.iter().map(|method| Method {
                    path: format!("/{}.{}/{}", file.package(), service.name(), method.name()),
                    request: method.input_type()[1..].to_owned(),
                    response: method.output_type()[1..].to_owned(),
                }));
            }
        }
        let messages = types.messages.iter().map(|(name, message)| {
            let fields = |in_oneof: bool| {
                let all = message.field.iter();
                all.filter(|f| (f.oneof_index.is_some() && !f.proto3_optional()) == in_oneof)
                    .map(|field| types.field(message, field))
                    .collect()
            };
            MessageType { name: name.clone(), fields: fields(false), alternatives: fields(true) }
        });
        Schema { messages: messages.collect(), methods }
    }

    pub(crate) fn message(&self, name: &str) -> &MessageType {
        let found = self.messages.binary_search_by_key(&name, |message| &message.name);
        &self.messages[found.expect(name)]
    }
}

impl MessageType {
    pub(crate) fn all_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().chain(&self.alternatives)
    }

    /// Whether it can contain a network address, in at most `depth` nested messages.
    pub(super) fn has_address(&self, depth: usize) -> bool {
        self.all_fields().any(|field| match field.kind {
            Kind::Message(inner) => depth > 0 && SCHEMA.messages[inner].has_address(depth - 1),
            _ => field.meaning == Meaning::Address,
        })
    }
}

#[derive(Default)]
struct Types<'a> {
    messages: BTreeMap<String, &'a DescriptorProto>,
    enums: BTreeMap<String, Vec<u64>>,
}

impl<'a> Types<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto], enums: &[EnumDescriptorProto]) {
        for one in enums {
            let numbers = one.value.iter().map(|value| value.number() as u64);
            self.enums.insert(format!("{scope}.{}", one.name()), numbers.collect());
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.insert(name, message);
        }
    }

    fn field(&self, message: &DescriptorProto, field: &FieldDescriptorProto) -> Field {
        let name = field.type_name().trim_start_matches('.');
        let kind = match field.r#type() {
            Type::Bool => Kind::OneOf(vec![0, 0, 1]),
            Type::Enum => Kind::OneOf(self.enums[name].clone()),
            Type::Fixed64 => Kind::Fixed64,
            Type::Bytes => Kind::Bytes,
            Type::String => Kind::Text,
            Type::Message => {
                Kind::Message(self.messages.keys().position(|key| key == name).expect(name))
            }
            _ => Kind::Number,
        };
        Field {
            name: field.name().to_owned(),
            number: field.number() as u32,
            kind,
            is_repeated: field.label() == Label::Repeated,
            meaning: Meaning::of(message.name(), field.name()),
        }
    }
}

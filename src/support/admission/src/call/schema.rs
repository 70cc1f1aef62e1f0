//! Finds out what a request needs in memory, without decoding it.
//!
//! An empty element of a list has two bytes on the wire, and hundreds when it is decoded. The sizes
//! of the types are estimated from their protobuf descriptors, so a new method needs nothing here.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use tonic::Status;

use crate::call_table::declaration;
use crate::declaration::{Forwarding, Mark};
use crate::refusals::Exceeded;

const DEPTH_MAX: usize = 32;
/// Maximum number of messages, strings and byte strings in all lists of a request.
const ELEMENTS_MAX: usize = 1 << 20;
const NUMBER_BYTES: usize = 8;
/// The size of a `Bytes`; a `String` or `Vec` is smaller.
const HANDLE_BYTES: usize = 32;
/// The boxed field (`proto/build.rs`) that matters: every pair of a batch put has it.
const BOXED: (&str, &str) = ("KvPair", "error");

// The wire types of protobuf.
const VARINT: usize = 0;
const FIXED_64: usize = 1;
const DELIMITED: usize = 2;
const GROUP_START: usize = 3;
const GROUP_END: usize = 4;
const FIXED_32: usize = 5;

/// The services of stores and schedulers.
pub static CLUSTER_SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::decode(proto::FILE_DESCRIPTOR_SET));

/// What the body of a request consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    Unary,
    Stream,
    /// `BatchCommands`: a stream whose messages bypass tonic, unless it is forwarded.
    Batches,
    /// The path is no gRPC method that a server has.
    Opaque,
}

#[derive(Clone, Copy)]
pub(crate) struct Method {
    pub(crate) framing: Framing,
    /// Whether it carries Raft messages or snapshots.
    pub(crate) is_raft: bool,
    /// Whether it reads or writes the data of a store.
    pub(crate) is_for_data: bool,
    /// Whether it belongs to the API for transactional keys.
    pub(crate) is_for_keys: bool,
    /// Whether each message has many requests.
    pub(crate) has_batches: bool,
    /// See [`Mark::MayPause`].
    pub(crate) may_pause: bool,
    /// See [`Mark::Bursts`].
    pub(crate) has_bursts: bool,
    /// Whether it is a call in JSON, of etcd's API or of that for transactional keys.
    pub(crate) is_json: bool,
    /// Index of the request's type.
    input: Option<usize>,
    /// The types of the method's schema.
    types: &'static [Vec<Field>],
}

/// Whether a path belongs to a service of etcd's API.
pub fn is_etcd_path(path: &str) -> bool {
    ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."].iter().any(|start| path.starts_with(start))
}

/// If a path belongs to etcd's API in JSON, returns what follows its version.
pub fn etcd_json_route(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

impl Method {
    /// A method whose type of request is unknown.
    fn declared(path: &str, framing: Framing) -> Method {
        let declared = declaration(path);
        let has = |mark| declared.is_some_and(|declared| declared.has(mark));
        let forwarding = declared.map(|declared| declared.forwarding);
        let has_batches = forwarding == Some(Forwarding::ByCommand);
        let is_for_keys = forwarding == Some(Forwarding::ByLibrary);
        Method {
            framing: if has_batches { Framing::Batches } else { framing },
            is_raft: has(Mark::Link),
            is_for_data: has_batches || is_for_keys || forwarding == Some(Forwarding::ByContext),
            is_for_keys,
            has_batches,
            may_pause: has(Mark::MayPause),
            has_bursts: has(Mark::Bursts),
            is_json: etcd_json_route(path).is_some() || (is_for_keys && framing == Framing::Opaque),
            input: None,
            types: &[],
        }
    }

    pub(crate) fn of(schema: &'static Schema, path: &str) -> Method {
        let method = schema.methods.get(path).copied().unwrap_or_else(|| {
            // A server that lacks a method of etcd passes its requests on without decoding them.
            // The requests for health and reflection have no lists.
            let is_stream = is_etcd_path(path) || path.starts_with("/grpc.");
            Method::declared(path, if is_stream { Framing::Stream } else { Framing::Opaque })
        });
        Method { types: &schema.types, ..method }
    }

    pub(crate) fn measure(self, mut message: &[u8]) -> Result<Decoded, Rejected> {
        let mut decoded = Decoded::default();
        let fields = self.input.map_or(&[][..], |input| &self.types[input]);
        decoded.add(self.types, fields, &mut message, 1)?;
        Ok(decoded)
    }
}

#[derive(Clone, Copy, Default)]
enum Content {
    #[default]
    Shared,
    Copied,
    Numbers,
    Message(usize),
}

#[derive(Clone, Copy, Default)]
struct Field {
    content: Content,
    /// The bytes that are allocated each time the field occurs: 0 unless it is repeated or boxed.
    bytes: usize,
}

/// The methods and messages of a server.
pub struct Schema {
    methods: BTreeMap<String, Method>,
    /// The fields of each type, indexed by their numbers.
    types: Vec<Vec<Field>>,
}

/// Message types by their full names.
#[derive(Default)]
struct Descriptors<'a>(BTreeMap<String, &'a DescriptorProto>);

impl<'a> Descriptors<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.0.insert(name, message);
        }
    }

    fn index(&self, name: &str) -> Option<usize> {
        self.0.keys().position(|known| known == name)
    }

    fn value_bytes(&self, field: &FieldDescriptorProto) -> usize {
        let message = match field.r#type() {
            Type::Message => self.0[field.type_name()],
            Type::Bytes | Type::String => return HANDLE_BYTES,
            _ => return NUMBER_BYTES,
        };
        let mut bytes = NUMBER_BYTES;
        let mut oneofs = vec![0; message.oneof_decl.len()];
        for field in &message.field {
            let own =
                if is_on_heap(message, field) { HANDLE_BYTES } else { self.value_bytes(field) };
            match field.oneof_index.map(|oneof| &mut oneofs[oneof as usize]) {
                Some(largest) => *largest = own.max(*largest),
                None => bytes += own,
            }
        }
        bytes + oneofs.iter().sum::<usize>()
    }

    fn fields(&self, message: &DescriptorProto) -> Vec<Field> {
        let last = message.field.iter().map(|field| field.number() as usize).max();
        let mut fields = vec![Field::default(); last.unwrap_or(0) + 1];
        for field in &message.field {
            let content = match field.r#type() {
                Type::Message if is_flat(self.0[field.type_name()]) => None,
                Type::Message => self.index(field.type_name()).map(Content::Message),
                Type::Bytes => None,
                Type::String => Some(Content::Copied),
                _ => Some(Content::Numbers),
            };
            let bytes = if is_on_heap(message, field) { self.value_bytes(field) } else { 0 };
            fields[field.number() as usize] = Field { content: content.unwrap_or_default(), bytes };
        }
        fields
    }
}

/// Whether decoding allocates nothing, so that the content need not be examined.
fn is_flat(message: &DescriptorProto) -> bool {
    message.field.iter().all(|field| {
        field.label() != Label::Repeated && !matches!(field.r#type(), Type::Message | Type::String)
    })
}

fn is_on_heap(message: &DescriptorProto, field: &FieldDescriptorProto) -> bool {
    field.label() == Label::Repeated || (message.name(), field.name()) == BOXED
}

impl Schema {
    /// Takes an encoded `FileDescriptorSet`.
    pub fn decode(descriptors: &[u8]) -> Schema {
        let files = FileDescriptorSet::decode(descriptors).expect("the build has written them");
        let mut descriptors = Descriptors::default();
        let mut methods = BTreeMap::new();
        for file in &files.file {
            descriptors.add(&format!(".{}", file.package()), &file.message_type);
        }
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let framing =
                        if method.client_streaming() { Framing::Stream } else { Framing::Unary };
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let input = descriptors.index(method.input_type());
                    let described = Method { input, ..Method::declared(&path, framing) };
                    methods.insert(path, described);
                }
            }
        }
        let types = descriptors.0.values().map(|message| descriptors.fields(message)).collect();
        Schema { methods, types }
    }

    /// The paths of all methods.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.methods.keys().map(String::as_str)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// The decoder must not see it: it may allocate much before it finds the fault.
    Malformed,
    Exceeded(Exceeded),
}

impl Rejected {
    pub(crate) fn status(self, refuse: impl FnOnce(Exceeded) -> Status) -> Status {
        match self {
            Rejected::Malformed => malformed(),
            Rejected::Exceeded(exceeded) => refuse(exceeded),
        }
    }
}

pub(crate) fn malformed() -> Status {
    Status::internal("the request is not valid protobuf")
}

/// Maximum size of a field's key together with its length or number.
pub(crate) const FIELD_START_BYTES: usize = 20;

/// The encoded size of the field that begins with `start`.
pub(crate) fn field_bytes(start: &[u8]) -> Option<usize> {
    let mut rest = start;
    let length = match varint(&mut rest).ok()? & 7 {
        VARINT => varint(&mut rest).ok().map(|_| 0)?,
        FIXED_64 => 8,
        FIXED_32 => 4,
        DELIMITED => varint(&mut rest).ok()?,
        _ => return None,
    };
    length.checked_add(start.len() - rest.len())
}

/// The size of a message after decoding.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// The size leaves out keys and values, which stay in the encoded message.
    pub(crate) bytes: usize,
    /// Elements of the lists of the outermost message.
    pub(crate) outer_elements: usize,
    elements: usize,
}

impl Decoded {
    /// Adds the fields up to the end of `rest`, or of a group. The decoder stops at the end of a
    /// group that has not begun.
    fn add(
        &mut self,
        types: &[Vec<Field>],
        fields: &[Field],
        rest: &mut &[u8],
        depth: usize,
    ) -> Result<(), Rejected> {
        if depth > DEPTH_MAX {
            return Err(Rejected::Exceeded(Exceeded::Nesting { max: DEPTH_MAX }));
        }
        while !rest.is_empty() {
            let key = varint(rest)?;
            let field = fields.get(key >> 3).copied().unwrap_or_default();
            self.bytes += field.bytes;
            let length = match key & 7 {
                VARINT => {
                    varint(rest)?;
                    continue;
                }
                FIXED_64 => 8,
                FIXED_32 => 4,
                DELIMITED => varint(rest)?,
                GROUP_START => {
                    self.add(types, &[], rest, depth + 1)?;
                    continue;
                }
                GROUP_END => break,
                _ => return Err(Rejected::Malformed),
            };
            let mut value = rest.split_off(..length).ok_or(Rejected::Malformed)?;
            match field.content {
                Content::Shared => {}
                Content::Copied => self.bytes += length,
                Content::Message(of) => self.add(types, &types[of], &mut value, depth + 1)?,
                Content::Numbers => {
                    self.bytes += length * field.bytes;
                    continue;
                }
            }
            if field.bytes > 0 {
                self.elements += 1;
                self.outer_elements += usize::from(depth == 1);
                if self.elements > ELEMENTS_MAX {
                    return Err(Rejected::Exceeded(Exceeded::Elements { max: ELEMENTS_MAX }));
                }
            }
        }
        Ok(())
    }
}

#[inline]
fn varint(rest: &mut &[u8]) -> Result<usize, Rejected> {
    if let [byte @ ..0x80, after @ ..] = *rest {
        *rest = after;
        return Ok((*byte).into());
    }
    let number = prost::encoding::decode_varint(rest).map_err(|_| Rejected::Malformed)?;
    Ok(number.try_into().unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{KeyError, KvPair, Mutation, RawPutRequest};
    use proto::tikvpb::BatchCommandsRequest;
    use proto::tikvpb::batch_commands_request::Request;
    use proto::tikvpb::batch_commands_request::request::Cmd;

    use super::*;

    fn measure(method: &str, message: &[u8]) -> Result<Decoded, Rejected> {
        Method::of(&CLUSTER_SCHEMA, &format!("/tikvpb.Tikv/{method}")).measure(message)
    }

    #[test]
    fn estimates_are_between_the_size_of_a_type_and_twice_that() {
        for (method, element, bytes) in [
            ("BatchCommands", &[0x0a, 0][..], size_of::<Request>()),
            ("BatchCommands", &[0x12, 3, 1, 1, 1], 3 * size_of::<u64>()),
            ("RawBatchGet", &[0x12, 0], size_of::<bytes::Bytes>()),
            ("RawBatchPut", &[0x12, 0], size_of::<KvPair>()),
            ("RawBatchPut", &[0x12, 2, 0x0a, 0], size_of::<(KvPair, KeyError)>()),
            ("KvPrewrite", &[0x12, 0], size_of::<Mutation>()),
        ] {
            let estimate = measure(method, element).unwrap().bytes;
            assert!((bytes..2 * bytes).contains(&estimate), "{method}: {estimate} for {bytes}");
        }
    }

    #[test]
    fn commands_are_counted_and_values_are_not_parsed() {
        let put = RawPutRequest { value: [0x0a, 0].repeat(9999).into(), ..Default::default() };
        let requests = vec![Request { cmd: Some(Cmd::RawPut(put)) }; 3];
        let batch = BatchCommandsRequest { requests, request_ids: vec![1, 2, u64::MAX] };
        let batch = batch.encode_to_vec();
        let decoded = measure("BatchCommands", &batch).unwrap();
        assert_eq!((decoded.outer_elements, decoded.elements), (3, 3));
        assert_eq!(measure("BatchCommands", &batch[..100]), Err(Rejected::Malformed));
    }

    #[test]
    fn the_size_of_a_field_is_known_from_its_start() {
        assert_eq!(field_bytes(&[0x0a, 0x80, 1, 7]), Some(131));
        assert_eq!(field_bytes(&[0x10, 0x80, 1, 7]), Some(3));
        assert_eq!(field_bytes(&[0x0a, 0x80]), None);
        assert_eq!(field_bytes(&[&[0x0a][..], &[0xff; 9], &[1]].concat()), None);
    }

    #[test]
    fn the_limits_are_exact() {
        let keys = |count| measure("RawBatchGet", &[0x12, 0].repeat(count));
        assert_eq!(keys(ELEMENTS_MAX).unwrap().elements, ELEMENTS_MAX);
        let too_many = Rejected::Exceeded(Exceeded::Elements { max: ELEMENTS_MAX });
        assert_eq!(keys(ELEMENTS_MAX + 1), Err(too_many));
        let groups = |count| measure("RawGet", &[vec![0x7b; count], vec![0x7c; count]].concat());
        assert_eq!(groups(DEPTH_MAX - 1), Ok(Decoded::default()));
        let too_deep = Rejected::Exceeded(Exceeded::Nesting { max: DEPTH_MAX });
        assert_eq!(groups(DEPTH_MAX), Err(too_deep));
    }
}

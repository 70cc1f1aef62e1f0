//! The messages and services that are generated from `src/etcd/proto`.
#![allow(unused_qualifications, unreachable_pub, clippy::all, clippy::too_many_lines)]
#![allow(rustdoc::all)]

include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));

// The other packages call this one by its protobuf name.
use crate::api as etcdserverpb;

pub mod election {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

pub mod link {
    include!(concat!(env!("OUT_DIR"), "/gatewaypb.rs"));
}

pub mod lock {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

pub use self::range_request::{SortOrder, SortTarget};
pub use self::request_op::Op;
pub use self::response_op::Answer;

/// The encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The release whose API is served. Kubernetes decides by it whether to use progress requests.
/// One of etcd's own tests requires that it is the release of those tests.
pub const ETCD_VERSION: &str = "3.7.5";
/// etcd names the version of its cluster and of its storage without the patch.
pub(crate) const ETCD_MINOR_VERSION: &str = "3.7.0";

impl RangeRequest {
    /// Reads all keys at a revision, or with 0 at the newest.
    pub fn of_all_keys(revision: i64) -> RangeRequest {
        let zero = bytes::Bytes::from_static(b"\0");
        RangeRequest { key: zero.clone(), range_end: zero, revision, ..RangeRequest::default() }
    }
}

impl Header {
    /// The header of a response before the server has added its identity.
    pub fn at(revision: i64) -> Option<Header> {
        Some(Header { revision, ..Header::default() })
    }
}

impl Event {
    pub fn key(&self) -> &[u8] {
        self.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    pub fn revision(&self) -> i64 {
        self.kv.as_ref().map_or(0, |kv| kv.mod_revision)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use admission::{METHOD_PATHS, Schema, is_etcd_path};

    #[test]
    fn the_table_of_calls_has_exactly_the_methods_of_the_gateway() {
        let schema = Schema::decode(super::DESCRIPTORS);
        let mounted: BTreeSet<&str> = schema.paths().collect();
        let is_own = |path: &&str| is_etcd_path(path) || path.starts_with("/gatewaypb.");
        let declared: BTreeSet<&str> = METHOD_PATHS.iter().copied().filter(is_own).collect();
        let differing: Vec<_> = mounted.symmetric_difference(&declared).collect();
        assert!(differing.is_empty(), "only mounted, or only declared: {differing:?}");
    }
}

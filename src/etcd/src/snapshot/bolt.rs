//! The layout of a file of bbolt. All numbers are little-endian.
//!
//! The first two pages each have a [`Meta`], and the one with the later transaction counts. It
//! names the root of a B+ tree whose keys are the names of *buckets*. Each bucket is such a tree
//! too.
//!
//! | part | content |
//! |---|---|
//! | node | id (8 bytes), kind (2), elements (2), further pages (4); the elements; their data |
//! | element of a branch | offset (4), length of the key (4), id of the child (8) |
//! | element of a leaf | flags (4), offset (4), length of the key (4), length of the value (4) |
//! | value of a bucket | id of its root (8), a counter (8); with the id 0 its only leaf follows |
//!
//! An offset counts from the start of its element.

use std::hash::Hasher;
use std::io;

use bytes::{Buf, BufMut};
use fnv::FnvHasher;

pub(super) const HEADER_BYTES: usize = 16;
pub(super) const ELEMENT_BYTES: usize = 16;
pub(super) const BUCKET_BYTES: usize = 16;
pub(super) const META_BYTES: usize = 64;
const CHECKED_META_BYTES: usize = META_BYTES - 8;

// The kinds of nodes.
pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(super) const META: u16 = 0x04;
pub(super) const FREE_LIST: u16 = 0x10;

/// The flag of an element whose value is a bucket.
pub(super) const IS_BUCKET: u32 = 1;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

pub(super) fn damaged(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it is damaged: {reason}"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) page_bytes: u32,
    pub(super) root: u64,
    pub(super) free_list: u64,
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in [MAGIC, VERSION, self.page_bytes, 0] {
            bytes.put_u32_le(number);
        }
        for number in [self.root, 0, self.free_list, self.pages, self.transaction] {
            bytes.put_u64_le(number);
        }
        bytes.put_u64_le(checksum(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8; META_BYTES]) -> Option<Meta> {
        let mut rest = &bytes[..];
        let magic = rest.get_u32_le();
        let version = rest.get_u32_le();
        let page_bytes = rest.get_u32_le();
        let _flags = rest.get_u32_le();
        let root = rest.get_u64_le();
        let _root_counter = rest.get_u64_le();
        let free_list = rest.get_u64_le();
        let pages = rest.get_u64_le();
        let transaction = rest.get_u64_le();
        let sum = rest.get_u64_le();
        let is_valid =
            magic == MAGIC && version == VERSION && sum == checksum(&bytes[..CHECKED_META_BYTES]);
        is_valid.then_some(Meta { page_bytes, root, free_list, pages, transaction })
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

//! Reads the buckets of a file of bbolt, and trusts nothing in it.
//!
//! # Invariants
//! 1. It holds one leaf and the ids of its ancestors' children.
//! 2. The walk of a bucket reads no more pages than the file has, and no byte twice as a pair.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::{Buf, Bytes};

use super::bolt::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, LEAF, META_BYTES, Meta, damaged,
};

/// bbolt takes the page size of its machine.
const PAGE_SIZES: [u32; 5] = [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// A leaf has up to four values of any size that etcd accepts.
const NODE_BYTES_MAX: u64 = 256 << 20;

pub(super) struct Element {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The place of the value in the file.
    pub(super) value_offset: u64,
}

struct Node {
    bytes: Bytes,
    /// Its place in the file.
    offset: u64,
}

enum Content {
    Children(Vec<u64>),
    Elements(Vec<Element>),
}

impl Node {
    fn decode(&self) -> Option<Content> {
        let mut header = self.bytes.get(8..HEADER_BYTES)?;
        let kind = header.get_u16_le();
        let elements = usize::from(header.get_u16_le());
        let table = self.bytes.get(HEADER_BYTES..HEADER_BYTES + ELEMENT_BYTES * elements)?;
        match kind {
            LEAF => self.decode_leaf(table),
            BRANCH if elements > 0 => {
                Some(Content::Children(table.chunks(ELEMENT_BYTES).map(child_id).collect()))
            }
            _ => None,
        }
    }

    /// `table` has the elements of the leaf, which say where its keys and values are.
    fn decode_leaf(&self, table: &[u8]) -> Option<Content> {
        let mut data_end = HEADER_BYTES + table.len();
        let mut elements = Vec::new();
        for (index, mut element) in table.chunks(ELEMENT_BYTES).enumerate() {
            let _flags = element.get_u32_le();
            let offset = element.get_u32_le() as usize;
            let key_bytes = element.get_u32_le() as usize;
            let value_bytes = element.get_u32_le() as usize;
            let key_start = HEADER_BYTES + ELEMENT_BYTES * index + offset;
            let value_start = key_start + key_bytes;
            // bbolt writes the data of a leaf without gaps.
            if key_start != data_end || value_start + value_bytes > self.bytes.len() {
                return None;
            }
            data_end = value_start + value_bytes;
            elements.push(Element {
                key: self.bytes.slice(key_start..value_start),
                value: self.bytes.slice(value_start..data_end),
                value_offset: self.offset + value_start as u64,
            });
        }
        Some(Content::Elements(elements))
    }
}

/// The node to which an element of a branch points.
fn child_id(mut element: &[u8]) -> u64 {
    let _offset = element.get_u32_le();
    let _key_bytes = element.get_u32_le();
    element.get_u64_le()
}

pub(super) struct BoltReader<F> {
    file: F,
    meta: Meta,
}

impl<F: Read + Seek> BoltReader<F> {
    pub(super) fn open(file: &mut F) -> io::Result<BoltReader<&mut F>> {
        let file_bytes = file.seek(SeekFrom::End(0))?;
        let first = read_meta(file, 0);
        let second = PAGE_SIZES.into_iter().find_map(|page_bytes| {
            read_meta(file, page_bytes.into()).filter(|meta| meta.page_bytes == page_bytes)
        });
        let meta = match (first, second) {
            (Some(first), Some(second)) if first.page_bytes == second.page_bytes => {
                std::cmp::max_by_key(first, second, |meta| meta.transaction)
            }
            (None, None) => return Err(io::Error::other("it is no snapshot or database of etcd")),
            // The valid one may be the older, whose pages have been used again.
            _ => return Err(damaged("one of its first two pages is invalid or missing")),
        };
        if meta.pages > file_bytes / u64::from(meta.page_bytes) {
            return Err(damaged(format!("it ends after {file_bytes} bytes, within its pages")));
        }
        Ok(BoltReader { file, meta })
    }

    /// Calls `visit` for the pairs of a bucket, in their order. Returns whether the bucket exists.
    pub(super) fn walk_bucket(
        &mut self,
        name: &str,
        visit: &mut dyn FnMut(Element) -> io::Result<()>,
    ) -> io::Result<bool> {
        let mut found = None;
        let root = self.read_node(self.meta.root)?;
        self.walk(root, &mut |element| {
            if element.key == name {
                found = Some(element);
            }
            Ok(())
        })?;
        let Some(Element { value, value_offset, .. }) = found else { return Ok(false) };
        let mut bucket =
            value.get(..BUCKET_BYTES).ok_or_else(|| damaged("a bucket is cut short"))?;
        let root = match bucket.get_u64_le() {
            0 => Node {
                bytes: value.slice(BUCKET_BYTES..),
                offset: value_offset + BUCKET_BYTES as u64,
            },
            id => self.read_node(id)?,
        };
        self.walk(root, visit).map(|()| true)
    }

    fn walk(
        &mut self,
        mut node: Node,
        visit: &mut dyn FnMut(Element) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut bytes_left = self.meta.pages * u64::from(self.meta.page_bytes);
        let mut unread = Vec::new();
        let mut last_key = Bytes::new();
        loop {
            let invalid = || damaged(format!("the page at byte {} is invalid", node.offset));
            bytes_left = bytes_left.checked_sub(node.bytes.len() as u64).ok_or_else(invalid)?;
            match node.decode().ok_or_else(invalid)? {
                Content::Children(ids) => unread.extend(ids.into_iter().rev()),
                Content::Elements(elements) => {
                    for element in elements {
                        if element.key <= last_key {
                            return Err(invalid());
                        }
                        last_key = element.key.clone();
                        visit(element)?;
                    }
                }
            }
            if unread.len() as u64 > self.meta.pages {
                return Err(invalid());
            }
            let Some(id) = unread.pop() else { return Ok(()) };
            node = self.read_node(id)?;
        }
    }

    fn read_node(&mut self, id: u64) -> io::Result<Node> {
        let invalid = || damaged(format!("the page {id} is invalid"));
        if id >= self.meta.pages {
            return Err(invalid());
        }
        let page_bytes = u64::from(self.meta.page_bytes);
        let offset = id * page_bytes;
        let mut header = read_at(&mut self.file, offset, HEADER_BYTES as u64)?;
        let pages = 1 + u64::from((&header[12..]).get_u32_le());
        let fits = id + pages <= self.meta.pages && pages * page_bytes <= NODE_BYTES_MAX;
        if header.get_u64_le() != id || !fits {
            return Err(invalid());
        }
        Ok(Node { bytes: read_at(&mut self.file, offset, pages * page_bytes)?, offset })
    }
}

fn read_meta(file: &mut (impl Read + Seek), page_offset: u64) -> Option<Meta> {
    let bytes = read_at(file, page_offset + HEADER_BYTES as u64, META_BYTES as u64).ok()?;
    Meta::decode(bytes.first_chunk()?)
}

pub(super) fn read_at(
    file: &mut (impl Read + Seek),
    offset: u64,
    length: u64,
) -> io::Result<Bytes> {
    let mut bytes = vec![0; length as usize];
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

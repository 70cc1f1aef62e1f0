//! Writes a file of bbolt from start to end, from pairs that are sorted.
//!
//! The first pages name the root, which is written last. So the pairs are written twice: once
//! nowhere, which gives the [`Meta`], and then behind it.

use std::io::{self, Write};

use bytes::BufMut;

use super::bolt::{BRANCH, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, IS_BUCKET, LEAF, META, Meta};
use super::sorter::Pair;

const PAGE_BYTES: usize = 4096;
const FREE_LIST_PAGE: u64 = 2;
/// A leaf takes several pages, so that little of its last one is wasted.
const LEAF_BYTES: usize = 8 * PAGE_BYTES;
/// This many revisions fill about one page of a branch.
const CHILDREN_MAX: usize = 120;
/// bbolt stops at a branch with fewer children.
const CHILDREN_MIN: usize = 2;

/// A node that has been written.
struct Child {
    first_key: Vec<u8>,
    page: u64,
}

pub(super) struct BoltWriter<'a> {
    out: &'a mut dyn Write,
    next_page: u64,
    /// The nodes of the present tree that have no parent yet, from the leaves upwards.
    levels: Vec<Vec<Child>>,
    buckets: Vec<Pair>,
}

impl BoltWriter<'_> {
    /// `meta` is the result of an earlier run with the same pairs, if there was one.
    pub(super) fn start(out: &mut dyn Write, meta: Option<Meta>) -> io::Result<BoltWriter<'_>> {
        let mut writer = BoltWriter { out, next_page: 0, levels: Vec::new(), buckets: Vec::new() };
        for transaction in 0..2 {
            let content = meta.map(|meta| Meta { transaction, ..meta }.encode());
            writer.write_node(META, 0, &[&content.unwrap_or_default()])?;
        }
        writer.write_node(FREE_LIST, 0, &[])?;
        Ok(writer)
    }

    pub(super) fn add_bucket(
        &mut self,
        name: &str,
        pairs: &mut dyn Iterator<Item = io::Result<Pair>>,
    ) -> io::Result<()> {
        let mut leaf = Vec::new();
        let mut leaf_bytes = HEADER_BYTES;
        for pair in pairs {
            let (key, value) = pair?;
            let bytes = ELEMENT_BYTES + key.len() + value.len();
            if !leaf.is_empty() && leaf_bytes + bytes > LEAF_BYTES {
                let child = self.write_leaf(&std::mem::take(&mut leaf), 0)?;
                self.add_child(0, child)?;
                leaf_bytes = HEADER_BYTES;
            }
            leaf.push((key, value));
            leaf_bytes += bytes;
        }
        let mut top = self.write_leaf(&leaf, 0)?;
        for mut children in std::mem::take(&mut self.levels) {
            children.push(top);
            top = self.write_branch(&children)?;
        }
        self.buckets.push((name.into(), [top.page.to_le_bytes(), [0; 8]].concat()));
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Meta> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort();
        let root = self.write_leaf(&buckets, IS_BUCKET)?.page;
        Ok(Meta {
            page_bytes: PAGE_BYTES as u32,
            root,
            free_list: FREE_LIST_PAGE,
            pages: self.next_page,
            transaction: 0,
        })
    }

    /// Adds a node to a level, after writing the level as a branch if it is full. So no level is
    /// left empty, and with the node that `add_bucket` adds last, each branch has several children.
    fn add_child(&mut self, level: usize, child: Child) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        if self.levels[level].len() == CHILDREN_MAX {
            let children = std::mem::take(&mut self.levels[level]);
            let branch = self.write_branch(&children)?;
            self.add_child(level + 1, branch)?;
        }
        self.levels[level].push(child);
        Ok(())
    }

    fn write_leaf(&mut self, pairs: &[Pair], flags: u32) -> io::Result<Child> {
        let mut elements = Vec::with_capacity(ELEMENT_BYTES * pairs.len());
        let mut data_start = ELEMENT_BYTES * pairs.len();
        for (key, value) in pairs {
            let offset = data_start - elements.len();
            for number in [flags, offset as u32, key.len() as u32, value.len() as u32] {
                elements.put_u32_le(number);
            }
            data_start += key.len() + value.len();
        }
        let mut content = vec![&elements[..]];
        content.extend(pairs.iter().flat_map(|(key, value)| [&key[..], &value[..]]));
        let first_key = pairs.first().map(|(key, _)| key.clone()).unwrap_or_default();
        Ok(Child { first_key, page: self.write_node(LEAF, pairs.len(), &content)? })
    }

    fn write_branch(&mut self, children: &[Child]) -> io::Result<Child> {
        assert!(children.len() >= CHILDREN_MIN, "a branch has several children");
        let mut content = vec![0; ELEMENT_BYTES * children.len()];
        for (index, Child { first_key, page }) in children.iter().enumerate() {
            let mut element = &mut content[ELEMENT_BYTES * index..];
            element.put_u32_le(element.len() as u32);
            element.put_u32_le(first_key.len() as u32);
            element.put_u64_le(*page);
            content.extend_from_slice(first_key);
        }
        let first_key = children[0].first_key.clone();
        Ok(Child { first_key, page: self.write_node(BRANCH, children.len(), &[&content])? })
    }

    /// Returns the id of the node, which is the number of its first page. The content is not
    /// copied, so a run that writes nowhere takes no time for the values.
    fn write_node(&mut self, kind: u16, elements: usize, content: &[&[u8]]) -> io::Result<u64> {
        let id = self.next_page;
        let bytes = HEADER_BYTES + content.iter().map(|piece| piece.len()).sum::<usize>();
        let pages = bytes.div_ceil(PAGE_BYTES);
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_u64_le(id);
        header.put_u16_le(kind);
        header.put_u16_le(elements.try_into().expect("the size of a node is limited"));
        header.put_u32_le(pages as u32 - 1);
        self.out.write_all(&header)?;
        content.iter().try_for_each(|piece| self.out.write_all(piece))?;
        self.out.write_all(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes])?;
        self.next_page += pages as u64;
        Ok(id)
    }
}

//! Sorts more pairs than fit into memory, by a merge of sorted *runs* in a temporary file.
//!
//! The file has no name, so it is gone with its process.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

const RUN_BYTES: usize = 32 << 20;
const BUFFER_BYTES: usize = 64 << 10;

pub(super) type Pair = (Vec<u8>, Vec<u8>);

pub(super) struct Sorter {
    dir: PathBuf,
    run_bytes: usize,
    unsorted: Vec<Pair>,
    unsorted_bytes: usize,
    stored: Vec<StoredRun>,
}

impl Sorter {
    /// Creates its file in `dir`, once it needs one.
    pub(super) fn new(dir: PathBuf) -> Sorter {
        Sorter {
            dir,
            run_bytes: RUN_BYTES,
            unsorted: Vec::new(),
            unsorted_bytes: 0,
            stored: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.unsorted_bytes += size_of::<Pair>() + key.len() + value.len();
        self.unsorted.push((key, value));
        if self.unsorted_bytes < self.run_bytes {
            return Ok(());
        }
        self.store_run().map_err(|error| {
            io::Error::other(format!("a temporary file in {}: {error}", self.dir.display()))
        })
    }

    fn store_run(&mut self) -> io::Result<()> {
        let mut file = match self.stored.first() {
            Some(earlier) => Arc::clone(&earlier.file),
            None => Arc::new(tempfile::tempfile_in(&self.dir)?),
        };
        let offset = file.stream_position()?;
        self.stored.push(StoredRun { file: Arc::clone(&file), offset, pairs: self.unsorted.len() });
        self.unsorted.sort_unstable();
        self.unsorted_bytes = 0;
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, file);
        for (key, value) in self.unsorted.drain(..) {
            write_bytes(&mut writer, &key)?;
            write_bytes(&mut writer, &value)?;
        }
        writer.flush()
    }

    pub(super) fn finish(mut self) -> Sorted {
        self.unsorted.sort_unstable();
        Sorted { last_run: Arc::new(self.unsorted), stored: self.stored }
    }
}

#[derive(Clone)]
struct StoredRun {
    file: Arc<File>,
    offset: u64,
    pairs: usize,
}

impl Read for StoredRun {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read_at(buffer, self.offset)?;
        self.offset += bytes as u64;
        Ok(bytes)
    }
}

fn write_bytes(writer: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(&bytes.len().to_ne_bytes())?;
    writer.write_all(bytes)
}

fn read_bytes(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; size_of::<usize>()];
    reader.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_ne_bytes(length)];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The pairs can be read any number of times.
pub(super) struct Sorted {
    last_run: Arc<Vec<Pair>>,
    stored: Vec<StoredRun>,
}

impl Sorted {
    pub(super) fn merge(&self) -> io::Result<Merge> {
        let last_run = Arc::clone(&self.last_run);
        let in_memory = (0..last_run.len()).map(move |index| Ok(last_run[index].clone()));
        let mut merge = Merge { runs: vec![Box::new(in_memory)], heads: BinaryHeap::new() };
        for run in &self.stored {
            let mut reader = BufReader::with_capacity(BUFFER_BYTES, run.clone());
            let read_pair = move |_| Ok((read_bytes(&mut reader)?, read_bytes(&mut reader)?));
            merge.runs.push(Box::new((0..run.pairs).map(read_pair)));
        }
        for run in 0..merge.runs.len() {
            merge.advance(run)?;
        }
        Ok(merge)
    }
}

/// Yields the pairs in the order of their keys, and then of their values.
pub(super) struct Merge {
    runs: Vec<Box<dyn Iterator<Item = io::Result<Pair>> + Send>>,
    /// The next pair of each run, with the number of the run.
    heads: BinaryHeap<Reverse<(Pair, usize)>>,
}

impl Merge {
    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.heads.peek().map(|Reverse(((key, _), _))| &key[..])
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        if let Some(pair) = self.runs[run].next().transpose()? {
            self.heads.push(Reverse((pair, run)));
        }
        Ok(())
    }
}

impl Iterator for Merge {
    type Item = io::Result<Pair>;

    fn next(&mut self) -> Option<io::Result<Pair>> {
        let Reverse((pair, run)) = self.heads.pop()?;
        Some(self.advance(run).map(|()| pair))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_runs_merge_into_one_order_each_time() {
        let mut sorter = Sorter { run_bytes: 1_000, ..Sorter::new(std::env::temp_dir()) };
        let mut pairs: Vec<Pair> =
            (0..1_000).map(|n| (vec![(n * 37) as u8], vec![7; n % 13])).collect();
        for (key, value) in pairs.clone() {
            sorter.push(key, value).unwrap();
        }
        assert!(sorter.stored.len() > 10);
        let sorted = sorter.finish();
        pairs.sort();
        for _ in 0..2 {
            assert_eq!(sorted.merge().unwrap().collect::<io::Result<Vec<_>>>().unwrap(), pairs);
        }
    }
}

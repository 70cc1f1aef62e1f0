//! Finds the last write in etcd's write-ahead log.
//!
//! etcd commits its database only now and then, and at a clean stop. After a crash, writes that it
//! has acknowledged may be only in this log.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use prost::Message;

/// Each record follows its length, in the low bits of 8 bytes, and is padded to a multiple of 8.
const LENGTH_MASK: u64 = (1 << 56) - 1;
const ALIGNMENT: u64 = 8;
const ENTRY_RECORD: i64 = 2;
/// Other entries change the members.
const NORMAL_ENTRY: i32 = 0;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = 1)]
    kind: i64,
    #[prost(bytes = "bytes", tag = 3)]
    data: Bytes,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(uint64, tag = 3)]
    index: u64,
    #[prost(bytes = "bytes", tag = 4)]
    data: Bytes,
}

/// Returns the index of the last entry that has a request, or 0.
pub(super) fn last_write(dir: &Path) -> io::Result<u64> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    paths.sort();
    for path in paths.iter().rev() {
        if let Some(index) = last_write_in(BufReader::new(File::open(path)?))? {
            return Ok(index);
        }
    }
    Ok(0)
}

fn last_write_in(mut file: impl Read) -> io::Result<Option<u64>> {
    let mut last = None;
    loop {
        let mut header = [0; 8];
        match file.read_exact(&mut header) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(last),
            outcome => outcome?,
        }
        let length = u64::from_le_bytes(header) & LENGTH_MASK;
        // The unused rest of a file has zeros.
        if length == 0 {
            return Ok(last);
        }
        let mut bytes = Vec::new();
        file.by_ref().take(length.next_multiple_of(ALIGNMENT)).read_to_end(&mut bytes)?;
        bytes.truncate(length as usize);
        let record = Record::decode(Bytes::from(bytes))?;
        if record.kind == ENTRY_RECORD {
            let entry = Entry::decode(record.data)?;
            if entry.kind == NORMAL_ENTRY && !entry.data.is_empty() {
                last = Some(entry.index);
            }
        }
    }
}

//! Places empty regions for a large load before it writes ([`admin::placement`]).
//!
//! The records may come in any order, so they are read once beforehand, for a sample of their keys.
//! A pipe can be read only once, and is loaded without placement.

use admin::Admin;
use admin::placement::{self, Divider, PARTS_PER_BATCH};
use bytes::Bytes;
use proto::boundary::boundary_between;
use proto::codec;
use tokio::sync::oneshot;

use super::RecordSource;
use super::records::RecordError;
use crate::space::Space;

/// The sampled keys of one part. With this many, a part rarely has twice its intended size.
const SAMPLES_PER_PART: usize = 32;

/// The records of a load, read a second time.
pub(super) struct Preview {
    /// About the size of the input.
    pub(super) bytes: u64,
    /// Opens the records. It may block, and returns `None` if that fails.
    pub(super) open: Box<dyn FnOnce() -> Option<RecordSource> + Send>,
}

/// Does nothing if the records fit into one region, or if every store gets all of them.
pub(super) async fn place(
    admin: &Admin,
    preview: Preview,
    prefix: Bytes,
    space: Space,
) -> Result<(), admin::Error> {
    let divider = Divider::for_cluster(admin).await?;
    let Some(divider) = divider.filter(|divider| preview.bytes > 2 * divider.part_bytes()) else {
        return Ok(());
    };
    let (result, sampled) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        let records = (preview.open)().into_iter().flatten();
        // An interrupted command does not wait for the rest of the file.
        let keys = sample_keys(records.take_while(|_| !result.is_closed()), divider);
        let _ = result.send(keys);
    });
    let position = |key: Bytes| {
        let key = [prefix.clone(), key].concat();
        if space == Space::Transactional { codec::encode(&key) } else { key.into() }
    };
    let positions = sampled.await.unwrap_or_default().into_iter().map(position).collect();
    for batch in boundaries_of(positions).chunks(PARTS_PER_BATCH) {
        placement::place(admin, divider, batch).await?;
    }
    Ok(())
}

/// Keys that each stand for the same amount of data. The load itself reports invalid records.
fn sample_keys(
    records: impl Iterator<Item = <RecordSource as Iterator>::Item>,
    divider: Divider,
) -> Vec<Bytes> {
    let mut divider = divider.finer(SAMPLES_PER_PART as u64);
    let readable =
        records.take_while(|record| matches!(record, Ok(_) | Err(RecordError::Bad { .. })));
    let mut keys = Vec::new();
    for record in readable.flatten().filter(|record| record.check().is_ok()) {
        if divider.add(1, (record.key.len() + record.value.len()) as u64) {
            keys.push(Bytes::copy_from_slice(&record.key));
        }
    }
    keys
}

/// The ascending boundaries between the parts of a sample.
fn boundaries_of(mut sample: Vec<Bytes>) -> Vec<Bytes> {
    sample.sort_unstable();
    let neighbours = sample.windows(2).skip(SAMPLES_PER_PART - 1).step_by(SAMPLES_PER_PART);
    neighbours.filter_map(|pair| boundary_between(&pair[0], &pair[1])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundaries_divide_an_unsorted_sample_equally() {
        let keys =
            Vec::from_iter((0..128).map(|number| Bytes::from(format!("{:03}", number * 37 % 128))));
        let below = |boundary: &Bytes| keys.iter().filter(|key| *key < boundary).count();
        assert_eq!(Vec::from_iter(boundaries_of(keys.clone()).iter().map(below)), [32, 64, 96]);
        assert!(boundaries_of(vec!["same".into(); 128]).is_empty());
    }
}

//! What a backup process saves so that its successor repeats little: the cursors of the raw data,
//! and the state of a bulk copy.
//!
//! No restorable moment depends on a checkpoint. Without one, the raw data are read again, and an
//! unfinished backlog counts as a lost file. An older one only repeats more.

use std::time::Duration;

use prost::Message;

use super::Follower;
use super::bulk::CopyState;
use crate::continuous::directory::Directory;
use crate::continuous::names::Part;
use crate::error::Result;
use crate::format::crc;
use crate::raw_feed::Span;

/// The format of the checkpoints that this release writes and reads.
const CHECKPOINT_FORMAT: u32 = 1;
/// A checkpoint follows when the backup has grown by this many times its size, or this much time
/// after the last one.
const GROWTH_RATIO: u64 = 16;
const INTERVAL: Duration = Duration::from_secs(60);
/// Less growth is repeated quickly enough.
const GROWTH_BYTES_MIN: u64 = 4 << 20;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Checkpoint {
    #[prost(uint64, tag = "1")]
    pub(super) chain: u64,
    /// The files up to this moment have all changes of raw keys up to the cursors of `spans`.
    #[prost(uint64, tag = "2")]
    pub(super) position: u64,
    #[prost(message, repeated, tag = "3")]
    pub(super) spans: Vec<Span>,
    #[prost(message, optional, tag = "4")]
    pub(super) copy: Option<CopyState>,
}

impl Checkpoint {
    /// The newest one of a directory; `None` if that is missing or damaged, or has another format.
    pub(super) fn read(directory: &Directory) -> Result<Option<Checkpoint>> {
        let decode = |file: Vec<u8>| {
            let message = file.get(first_line(b"").len()..)?;
            file.starts_with(first_line(message).as_bytes())
                .then(|| Checkpoint::decode(message).ok())?
        };
        Ok(directory.read_checkpoint()?.and_then(decode))
    }

    fn to_file(&self) -> Vec<u8> {
        let message = self.encode_to_vec();
        [first_line(&message).as_bytes(), &message].concat()
    }
}

fn first_line(message: &[u8]) -> String {
    format!("FLOTILLA CHECKPOINT {CHECKPOINT_FORMAT} {:08x}\n", crc(0, &[message]))
}

/// The last checkpoint of this process, and the growth of the raw data since.
#[derive(Default)]
pub(super) struct LastCheckpoint {
    at: Duration,
    file_bytes: u64,
    spans: Vec<Span>,
    pieces: usize,
    pub(super) raw_bytes_since: u64,
}

impl Follower<'_> {
    pub(super) fn write_checkpoint_if_due(&mut self) -> Result {
        let last = &self.last_checkpoint;
        let piece_bytes =
            self.copy.as_ref().map_or(0, |copy| copy.bytes_of_pieces_after(last.pieces));
        let has_grown = piece_bytes >= GROWTH_RATIO * last.file_bytes && piece_bytes > 0
            || last.raw_bytes_since >= GROWTH_BYTES_MIN.max(GROWTH_RATIO * last.file_bytes);
        if has_grown || self.host.clock.now() >= last.at + INTERVAL {
            self.write_checkpoint_if_changed()?;
        }
        Ok(())
    }

    pub(super) fn write_checkpoint_if_changed(&mut self) -> Result {
        let Some(chain) = &self.chain else { return Ok(()) };
        let checkpoint =
            Checkpoint { copy: self.copy.as_ref().map(|copy| copy.state()), ..chain.checkpoint() };
        let pieces = checkpoint.copy.as_ref().map_or(0, CopyState::piece_count);
        if checkpoint.spans == self.last_checkpoint.spans && pieces == self.last_checkpoint.pieces {
            return Ok(());
        }
        self.write_checkpoint(checkpoint, self.copy.as_ref().map(|copy| copy.period))
    }

    pub(super) fn write_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        copying: Option<Part>,
    ) -> Result {
        let file = checkpoint.to_file();
        self.directory.write_checkpoint(checkpoint.position, copying, &file)?;
        self.last_checkpoint = LastCheckpoint {
            at: self.host.clock.now(),
            file_bytes: file.len() as u64,
            pieces: checkpoint.copy.as_ref().map_or(0, CopyState::piece_count),
            spans: checkpoint.spans,
            raw_bytes_since: 0,
        };
        Ok(())
    }
}

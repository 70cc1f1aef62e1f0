//! Snapshots of a region: taken from a frozen engine, streamed in checked chunks, spooled to a
//! file, installed.
//!
//! # Vocabulary
//! The *content* of a snapshot is one stream of bytes (`records`): the apply state, the sessions,
//! the data. A *chunk* is a part of it with a sequence number and a checksum. A *spool file* holds
//! the chunks of one received snapshot (`files`). The *marker*
//! ([`Key::PendingSnapshot`](crate::keys::Key)) says that an installation has begun.
//!
//! # Invariants
//! 1. The content is exactly the state at the index that the snapshot claims: the applier freezes
//!    the engine right after it has written that state.
//! 2. A received snapshot is used only once all of it is on disk, synced and checked (`receive`).
//! 3. Once the marker is durable, the region must not act until the installation is complete. The
//!    installation can be repeated from any point (`install`). The spool file is deleted only after
//!    the result is durable.
//! 4. Bytes that changed on disk are detected by their checksum and never installed.
//!
//! # Life of a snapshot
//! Leader: Raft requests it → `ApplyTask::Snapshot` → `SnapshotReady` → `SnapshotSend` →
//! [`SnapshotSource`] yields chunks for the transport, at the rate that `limits` permits.
//!
//! Follower: [`SnapshotReceiver`] → spool file → `StoreMsg::SnapshotReceived` → Raft accepts it →
//! one log write contains the marker, the new Raft state and an empty log → once durable,
//! [`SnapshotInstall`] → [`install()`] → `StoreMsg::SnapshotInstalled` → the applier registers the
//! region again.
//!
//! # Not supported
//! Resuming an interrupted stream: it starts again. Several regions in one snapshot.

mod files;
mod install;
mod limits;
mod meta;
mod receive;
mod records;
mod source;
mod spool;
#[cfg(test)]
mod tests;

pub use files::{DirFiles, MemFiles, ReceivedSnapshot, SnapshotFileId, SnapshotFiles, SpoolWriter};
pub use install::{InstallError, MergedAway, SnapshotInstall, finish_pending, install, put_marker};
pub use limits::TokenBucket;
pub use meta::{MetaError, decode_meta, encode_meta};
pub use receive::{ReceiveError, ReceiveLimits, SnapshotReceiver, UnclaimedSnapshot};
pub use source::{SNAPSHOT_CHUNK_BYTES, SnapshotSource};

//! A peer: this store's replica of one region.
//!
//! # Vocabulary
//! *Leading* means being the Raft leader of a term; *serving* means leading and having applied
//! everything of earlier terms.
//! *Handed over*: given to the applier. *Applied*: reported back by it.
//!
//! # Structure
//! [`state`] holds the struct [`Peer`] and its parts, each with its own invariants. [`storage`] is
//! the Raft log. The files here do what needs several parts, one task each:
//!
//! | file | task |
//! |---|---|
//! | `open` | creation, restart |
//! | `step` | inputs: messages, results of the applier; the end of a peer |
//! | `tick` | time, and how often the peer is visited |
//! | `leadership` | gaining, keeping and losing it; the lease |
//! | `transfer` | leader transfers |
//! | `failover` | the election after the leader's store has failed |
//! | `propose`, `read` | client requests |
//! | `ready`, `send` | outputs: log writes, messages, tasks |
//! | `conf_change`, `propose_split`, `merge` | changes of the region |
//! | `accept_snapshot`, `log_gc` | snapshots from the leader, log compaction |
//! | `hibernate` | idle regions |
//! | `removal_notices` | removed peers |
//! | `lost_entries` | a disk that was put back from an older copy |
//! | `full_disks` | peers on stores without space |
//! | `region_stats` | size and load |
//! | `consistency` | comparing the data of the peers; damaged peers |
//! | `report` | reports to the scheduler and to operators |
//!
//! # Invariants
//! 1. truncated ≤ applied ≤ handed over ≤ commit, as the store loop sees them; entries are handed
//!    over once, in order.
//! 2. The read delegate is published only while serving, and withdrawn before anything else is done
//!    about a lost leadership.
//! 3. Every request is answered: with the applier's result, or at once when leadership is lost, the
//!    peer ends, or the store is poisoned.
//! 4. While a snapshot is installed, no entries are handed over.

mod accept_snapshot;
mod conf_change;
mod consistency;
mod failover;
mod full_disks;
mod hibernate;
mod leadership;
mod log_gc;
mod lost_entries;
mod merge;
mod open;
mod propose;
mod propose_split;
mod read;
mod ready;
mod region_stats;
mod removal_notices;
mod report;
mod send;
mod state;
mod step;
mod storage;
mod tick;
mod transfer;

pub(crate) use self::consistency::SharedDamage;
pub(crate) use self::hibernate::HibernateInfo;
pub use self::open::PeerOpenError;
pub(crate) use self::propose::refused;
pub(crate) use self::send::is_first_message;
pub(crate) use self::state::{Context, Peer, entry_bytes};

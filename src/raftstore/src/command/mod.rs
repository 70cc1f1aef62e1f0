//! The commands in a region's log, and their encoding as `flotillapb` messages.
//!
//! # Vocabulary
//! A *command* is the content of one log entry. A *write* command holds requests of several clients
//! that arrived together. A *request* is the unit of atomicity and gets one reply. A *mutation* is
//! one change of one key or range inside a request. A *session* identifies a client and its
//! request, so that a retried request is applied once.
//!
//! # Invariants
//! 1. `decode(encode(c)) == c` (property test).
//! 2. An entry that this version does not understand *completely* is refused: an unknown kind, an
//!    unknown column family, and also an unknown field, which a protobuf decoder would ignore. A
//!    peer that skipped part of an entry would diverge from the others, so the store stops instead.
//!
//! Tests: `command/tests.rs`.

mod admin;
mod region_write;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use engine::{KeyRange, Op};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint, message};
use proto::flotillapb;
use proto::ids::{PeerId, RegionId};
use proto::limits::{BATCH_OPS_MAX, WRITE_BYTES_MAX};
use proto::metapb::{self, RegionEpoch};
use raft::{LogIndex, Term};

use crate::error::RegionError;
use crate::keys::Family;
pub use crate::session::{ClientId, Session};
pub use region_write::RegionWrite;

/// The version of a region's description. Both numbers only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epoch {
    /// Grows with each change of the membership.
    pub conf_ver: u64,
    /// Grows with each change of the range.
    pub version: u64,
}

impl Epoch {
    /// Whether counting from 1 can reach it. Later changes cannot overflow such an epoch.
    pub(crate) fn is_possible(self) -> bool {
        self.conf_ver.max(self.version) < 1 << 63
    }
}

impl From<&RegionEpoch> for Epoch {
    fn from(epoch: &RegionEpoch) -> Epoch {
        Epoch { conf_ver: epoch.conf_ver, version: epoch.version }
    }
}

/// The ids that the scheduler allocates for one new region of a split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRegion {
    pub region: RegionId,
    /// One id for each peer of the region that is split, in the order of its peer list.
    pub peers: Vec<PeerId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Mutations that take effect together or, if refused, not at all.
    Mutate {
        /// Later mutations see the effect of earlier ones.
        mutations: Vec<RegionWrite>,
        /// The session of a request that must be applied exactly once.
        session: Option<Session>,
    },
    /// Opens a session for a client. If it is open already, nothing changes.
    OpenSession { client: ClientId },
}

#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Write {
        /// The region's epoch when the command was proposed. If the version differs at apply,
        /// nothing is applied: the keys may belong to another region by then.
        epoch: Epoch,
        requests: Vec<Request>,
    },
    /// The log up to and including `index` may be deleted.
    CompactLog { index: LogIndex, term: Term },
    /// Splits the region; the left-most part keeps the id. Has no effect unless the epoch is still
    /// current.
    Split {
        /// The region's epoch when the command was proposed.
        epoch: Epoch,
        /// The start keys of the new regions: ascending, at least one, as many as `regions`.
        keys: Vec<Bytes>,
        regions: Vec<NewRegion>,
    },
    /// Prepares to merge the region into its neighbour; it serves no requests until the merge is
    /// decided. Has no effect unless the epoch is still current.
    PrepareMerge {
        /// The region's epoch when the command was proposed.
        epoch: Epoch,
        /// The neighbour in the epoch that the merge requires.
        target: metapb::Region,
    },
    /// In the target's log: merges `source` into the target. Has no effect unless the target's
    /// epoch is still current.
    CommitMerge {
        /// The target's epoch that the source expects.
        epoch: Epoch,
        /// The source after its `PrepareMerge`.
        source: metapb::Region,
        /// Index of the source's `PrepareMerge`. The source's later entries have no effect.
        index: LogIndex,
        term: Term,
    },
    /// In the source's log: the merge is off and the region serves again.
    RollbackMerge {
        /// Index of the `PrepareMerge`.
        index: LogIndex,
    },
    /// In the target's log: only changes the version, so that no `CommitMerge` for the old epoch
    /// can take effect any more. Has no effect unless the epoch is still current.
    AbandonMerge {
        /// The target's epoch that the source expects.
        epoch: Epoch,
        /// The region whose merge is abandoned.
        source: RegionId,
    },
    /// Removes the sessions that were not used after the entry at `index`. Needs log format 1.
    ExpireSessions { index: LogIndex },
    /// Every peer computes a hash of the region's data at this entry.
    ComputeHash,
    /// Every peer compares its hash with this one. In an entry with the context [`BY_MAJORITY`] it
    /// is the hash of a majority. Leaders of earlier versions propose their own, without a context.
    VerifyHash {
        /// Index of the `ComputeHash`.
        index: LogIndex,
        hash: u64,
        /// The peers that have sent another hash. Needs log format 1.
        outvoted: Vec<flotillapb::admin::OutvotedPeer>,
    },
}

/// The newest format of entries that this version applies, as the changelog names it. No entry
/// carries it: a leader proposes a new form only if the cluster's version allows that.
pub const LOG_FORMAT: u32 = 1;

/// The context of an entry with a `Split` whose new regions get the sessions with indexes of their
/// own logs. Needs log format 1.
pub(crate) const RENUMBER_SESSIONS: &[u8] = b"renumber";

/// The context of an entry with a `CommitMerge` that closes the sessions which one of its regions
/// may have evicted. Logs of earlier releases have such entries without it.
pub(crate) const CLOSE_SESSIONS: &[u8] = b"close";

/// The context of an entry with a `VerifyHash` whose hash a majority of the voters has. Earlier
/// versions ignore it.
pub(crate) const BY_MAJORITY: &[u8] = b"majority";

/// The result of a request. It depends on the replicated state alone, so it is the same on every
/// peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The request was applied, or the session is open. A retry gets the result of the first
    /// attempt.
    Applied,
    /// The request was applied, and contained an append.
    Appended {
        /// Length of the last appended value after the append, in bytes.
        value_bytes: u64,
    },
    /// Result of a compare-and-swap. Unless it swapped, nothing of the request is applied.
    Swapped {
        /// Whether the new value was written.
        swapped: bool,
        /// The value before; `None` if there was none.
        previous: Option<Bytes>,
    },
    /// The request was not applied: the client has no session in this region, or it was evicted.
    /// Whether an *earlier* attempt of the same request was applied is unknown.
    SessionExpired { client: ClientId },
    /// The request was not applied: the client has sent a later one since, and the result of this
    /// one is no longer stored.
    StaleSequence {
        /// The sequence number of the client's last request.
        last: u64,
    },
    /// The request was not applied, and a retry gets the same result.
    Refused {
        /// A short text for people.
        reason: String,
    },
}

impl WriteResult {
    /// The size of a value that the request did not contain: a failed compare-and-swap returns the
    /// stored one, however small its request is.
    pub fn returned_bytes(&self) -> usize {
        match self {
            WriteResult::Swapped { swapped: false, previous: Some(value) } => value.len(),
            _ => 0,
        }
    }

    /// Converts the result of a [`Request::transactional`].
    pub fn into_transactional(self) -> Result<(), RegionError> {
        match self {
            WriteResult::Applied => Ok(()),
            WriteResult::Refused { reason } => Err(RegionError::Refused { reason }),
            other => unreachable!("{other:?} for a request without a session, append or swap"),
        }
    }
}

impl Request {
    /// The write of a transactional command. It deletes a range in all transactional families,
    /// applies `ops`, and raises the GC safe point unless that is zero.
    pub fn transactional(deleted: Option<KeyRange>, ops: Vec<Op>, safe_point: u64) -> Request {
        let deletions = deleted.into_iter().flat_map(|KeyRange { lower, upper }| {
            let end = upper.unwrap_or_default();
            let delete =
                |cf| RegionWrite::DeleteRange { cf, start: lower.clone(), end: end.clone() };
            [Family::Lock, Family::Write, Family::Default].map(delete)
        });
        let family = |cf| Family::transactional(cf).expect("commands change no other family");
        let changes = ops.into_iter().map(|op| match op {
            Op::Put { cf, key, value } => RegionWrite::Put { cf: family(cf), key, value },
            Op::Delete { cf, key } => RegionWrite::Delete { cf: family(cf), key },
            Op::DeleteRange { cf, start, end } => {
                RegionWrite::DeleteRange { cf: family(cf), start, end }
            }
        });
        let raise = (safe_point != 0).then_some(RegionWrite::RaiseSafePoint { safe_point });
        Request::Mutate {
            mutations: deletions.chain(changes).chain(raise).collect(),
            session: None,
        }
    }

    /// The bytes of its mutations in a log entry. The epoch and the session add less than 100.
    pub(crate) fn encoded_len(&self) -> usize {
        /// Number of the field `mutations` in `flotillapb.Request`.
        const MUTATIONS: u32 = 2;
        let Request::Mutate { mutations, .. } = self else { return 0 };
        let encoded = mutations.iter().cloned().map(flotillapb::Mutation::from);
        encoded.map(|mutation| message::encoded_len(MUTATIONS, &mutation)).sum()
    }
}

impl Command {
    /// Encodes the command as the data of a log entry.
    pub fn encode(self) -> Bytes {
        Bytes::from(flotillapb::Command::from(self).encode_to_vec())
    }

    /// Decodes the data of a log entry. Keys and values share its memory.
    pub fn decode(data: Bytes) -> Result<Command, CommandDecodeError> {
        let encoded = data.len();
        let command = flotillapb::Command::decode(data)?;
        // Commands are only written by `encode`, so a fully understood command has the same length
        // when encoded again.
        let understood = command.encoded_len();
        if understood != encoded {
            return Err(CommandDecodeError::UnknownFields { encoded, understood });
        }
        Ok(Command::try_from(command)?)
    }
}

/// Whether the data of a log entry are a write command, or empty. Does not decode the requests.
pub(crate) fn is_write(mut data: &[u8]) -> bool {
    /// Number of the field `requests` in `flotillapb.Command`. The fields before it are the epoch.
    const REQUESTS: u32 = 3;
    while !data.is_empty() {
        match decode_key(&mut data) {
            Ok((REQUESTS, _)) => return true,
            Ok((1 | 2, WireType::Varint)) if decode_varint(&mut data).is_ok() => {}
            _ => return false,
        }
    }
    true
}

/// Checks the mutations of one request against the limits of the protocol.
pub fn validate(mutations: &[RegionWrite]) -> Result<(), LimitExceeded> {
    check("number of mutations in a request", mutations.len(), BATCH_OPS_MAX)?;
    mutations.iter().try_for_each(RegionWrite::validate)?;
    let total = mutations.iter().map(RegionWrite::payload_bytes).sum();
    check("size of a request in bytes", total, WRITE_BYTES_MAX)
}

// ---- conversion to and from flotillapb ----------------------------------------------------

impl From<Command> for flotillapb::Command {
    fn from(command: Command) -> flotillapb::Command {
        match command {
            Command::Write { epoch, requests } => flotillapb::Command {
                conf_ver: epoch.conf_ver,
                version: epoch.version,
                requests: requests.into_iter().map(Into::into).collect(),
                admin: None,
            },
            other => admin::to_wire(other),
        }
    }
}

impl TryFrom<flotillapb::Command> for Command {
    type Error = UnknownPart;

    fn try_from(command: flotillapb::Command) -> Result<Command, UnknownPart> {
        let flotillapb::Command { conf_ver, version, requests, admin } = command;
        let epoch = Epoch { conf_ver, version };
        match admin {
            None if !requests.is_empty() => Ok(Command::Write {
                epoch,
                requests: requests.into_iter().map(Request::try_from).collect::<Result<_, _>>()?,
            }),
            Some(flotillapb::Admin { cmd: Some(cmd) }) if requests.is_empty() => {
                admin::from_wire(epoch, cmd)
            }
            _ => Err(UnknownPart::Kind),
        }
    }
}

impl From<Request> for flotillapb::Request {
    fn from(request: Request) -> flotillapb::Request {
        match request {
            Request::Mutate { mutations, session } => flotillapb::Request {
                session: session.map(Into::into),
                mutations: mutations.into_iter().map(Into::into).collect(),
                open_session: false,
            },
            Request::OpenSession { client } => flotillapb::Request {
                session: Some(Session { client, sequence: 0 }.into()),
                mutations: Vec::new(),
                open_session: true,
            },
        }
    }
}

impl TryFrom<flotillapb::Request> for Request {
    type Error = UnknownPart;

    fn try_from(request: flotillapb::Request) -> Result<Request, UnknownPart> {
        let flotillapb::Request { session, mutations, open_session } = request;
        let session = session.map(Session::from);
        match session {
            Some(Session { client, sequence: 0 }) if open_session && mutations.is_empty() => {
                Ok(Request::OpenSession { client })
            }
            _ if open_session => Err(UnknownPart::OpenSession),
            _ => {
                let mutations =
                    mutations.into_iter().map(RegionWrite::try_from).collect::<Result<_, _>>()?;
                Ok(Request::Mutate { mutations, session })
            }
        }
    }
}

impl From<Session> for flotillapb::Session {
    fn from(session: Session) -> flotillapb::Session {
        flotillapb::Session { client_id: session.client.0, sequence: session.sequence }
    }
}

impl From<flotillapb::Session> for Session {
    fn from(session: flotillapb::Session) -> Session {
        Session { client: ClientId(session.client_id), sequence: session.sequence }
    }
}

impl From<WriteResult> for flotillapb::WriteResult {
    fn from(result: WriteResult) -> flotillapb::WriteResult {
        use flotillapb::write_result::{Ok, Result, SessionExpired, StaleSequence, Swapped};
        let result = match result {
            WriteResult::Applied => Result::Ok(Ok {}),
            WriteResult::Appended { value_bytes } => Result::AppendLength(value_bytes),
            WriteResult::SessionExpired { client } => {
                Result::SessionExpired(SessionExpired { client_id: client.0 })
            }
            WriteResult::StaleSequence { last } => {
                Result::StaleSequence(StaleSequence { last_sequence: last })
            }
            WriteResult::Refused { reason } => Result::Error(reason),
            WriteResult::Swapped { swapped, previous } => {
                Result::Swapped(Swapped { swapped, previous })
            }
        };
        flotillapb::WriteResult { result: Some(result) }
    }
}

impl TryFrom<flotillapb::WriteResult> for WriteResult {
    type Error = UnknownPart;

    fn try_from(result: flotillapb::WriteResult) -> Result<WriteResult, UnknownPart> {
        use flotillapb::write_result::Result as Wire;
        Ok(match result.result.ok_or(UnknownPart::Result)? {
            Wire::Ok(_) => WriteResult::Applied,
            Wire::AppendLength(value_bytes) => WriteResult::Appended { value_bytes },
            Wire::SessionExpired(expired) => {
                WriteResult::SessionExpired { client: ClientId(expired.client_id) }
            }
            Wire::StaleSequence(stale) => WriteResult::StaleSequence { last: stale.last_sequence },
            Wire::Error(reason) => WriteResult::Refused { reason },
            Wire::Swapped(swap) => {
                WriteResult::Swapped { swapped: swap.swapped, previous: swap.previous }
            }
        })
    }
}

/// A log entry that this version does not understand. The store must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandDecodeError {
    #[error("command is malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// It contains fields of a newer version.
    #[error(
        "command holds fields unknown to this version ({encoded} bytes, {understood} understood)"
    )]
    UnknownFields {
        encoded: usize,
        /// How many of these bytes belong to known fields.
        understood: usize,
    },
    /// A part has an unknown kind, or lacks a field that its kind requires.
    #[error("command has {0}")]
    Unknown(#[from] UnknownPart),
}

/// The unknown or missing part of a command or request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownPart {
    #[error("a mutation of unknown kind")]
    Mutation,
    #[error("an unknown column family, number {0}")]
    ColumnFamily(i32),
    /// A request to open a session that names no client, or contains mutations.
    #[error("a malformed request to open a session")]
    OpenSession,
    /// Neither requests nor a known admin command, or both.
    #[error("neither requests nor a known administrative command")]
    Kind,
    /// An admin command without a field that its kind requires.
    #[error("an administrative command without a usable `{0}`")]
    Admin(&'static str),
    #[error("a result of unknown kind")]
    Result,
}

/// A request exceeds a limit of [`proto::limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {actual}; the limit is {max}")]
pub struct LimitExceeded {
    /// Name of the limited quantity, with its unit.
    pub field: &'static str,
    pub actual: usize,
    pub max: usize,
}

pub(super) fn check(field: &'static str, actual: usize, max: usize) -> Result<(), LimitExceeded> {
    if actual > max { Err(LimitExceeded { field, actual, max }) } else { Ok(()) }
}

//! Adds a column family to raw requests, times of expiry to scans and to a compare-and-swap, and a
//! query for changes to a scan.
//!
//! None matters for routing or retries, so they are not part of a [`super::Request`]: they are
//! set on the encoded command.

use proto::flotillapb::mutation::{CompareAndSwap, Op};
use proto::flotillapb::{CompareAndSwapRequest, Mutation, RawCf, WriteRequest};
use proto::kvrpcpb::{RawChangesPage, RawChangesQuery};
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;

/// The times of a compare-and-swap, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwapTimes {
    /// The existing value counts as missing if it has expired by then.
    pub(crate) compared_at_ms: u64,
    /// When the new value expires; `None` means never.
    pub(crate) expires_at_ms: Option<u64>,
}

impl SwapTimes {
    /// Only a `Write` has fields for the times.
    fn request(self, swap: CompareAndSwapRequest) -> WriteRequest {
        let CompareAndSwapRequest { context, session, cf, key, expected, value, ttl: _ } = swap;
        let SwapTimes { compared_at_ms: now_ms, expires_at_ms } = self;
        let swap = CompareAndSwap { cf, key, expected, value, expires_at_ms, now_ms };
        let mutations = vec![Mutation { op: Some(Op::CompareAndSwap(swap)) }];
        WriteRequest { context, session, mutations, ttls: Vec::new() }
    }
}

/// The additions to one raw call.
#[derive(Clone, Debug)]
pub struct RawExtension {
    /// The column family.
    pub cf: RawCf,
    /// Whether a scan asks the store not to cache what it reads.
    pub(crate) is_bulk: bool,
    swap_times: Option<SwapTimes>,
    /// The times of expiry in the last response to a scan.
    pub expiries: Vec<u64>,
    /// The query that makes a scan return only changes.
    pub query: Option<Box<RawChangesQuery>>,
    /// The answer to the query in the last response.
    pub changes: Option<Box<RawChangesPage>>,
}

impl RawExtension {
    pub(crate) fn new(cf: RawCf) -> RawExtension {
        RawExtension {
            cf,
            is_bulk: false,
            swap_times: None,
            expiries: Vec::new(),
            query: None,
            changes: None,
        }
    }

    pub(crate) fn for_changes(cf: RawCf, query: RawChangesQuery) -> RawExtension {
        RawExtension { query: Some(Box::new(query)), ..RawExtension::new(cf) }
    }

    pub(crate) fn for_swap(cf: RawCf, times: SwapTimes) -> RawExtension {
        RawExtension { swap_times: Some(times), ..RawExtension::new(cf) }
    }

    pub(crate) fn on_request(&self, command: &mut RequestCmd) {
        let name = match self.cf {
            RawCf::Default => "default",
            RawCf::Lock => "lock",
            RawCf::Write => "write",
        };
        match command {
            RequestCmd::RawScan(scan) => {
                scan.cf = name.to_owned();
                scan.with_expiry = true;
                scan.context.get_or_insert_default().not_fill_cache = self.is_bulk;
                scan.changes.clone_from(&self.query);
            }
            RequestCmd::RawGet(get) => get.cf = name.to_owned(),
            RequestCmd::RawBatchGet(get) => get.cf = name.to_owned(),
            RequestCmd::RawGetKeyTtl(get) => get.cf = name.to_owned(),
            RequestCmd::Write(write) => {
                for mutation in &mut write.mutations {
                    match &mut mutation.op {
                        Some(Op::Put(put)) => put.cf = self.cf as i32,
                        Some(Op::Delete(delete)) => delete.cf = self.cf as i32,
                        Some(Op::DeleteRange(range)) => range.cf = self.cf as i32,
                        _ => {}
                    }
                }
            }
            RequestCmd::CompareAndSwap(swap) => {
                swap.cf = self.cf as i32;
                if let Some(times) = self.swap_times {
                    *command = RequestCmd::Write(times.request(std::mem::take(swap)));
                }
            }
            _ => {}
        }
    }

    pub(crate) fn on_response(&mut self, response: &mut ResponseCmd) {
        if let ResponseCmd::RawScan(scan) = response {
            self.expiries = std::mem::take(&mut scan.expires_at_ms);
            self.changes = scan.changes.take();
        }
    }
}

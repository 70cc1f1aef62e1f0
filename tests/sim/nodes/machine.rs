//! A machine: its command line, its disk, and the process of its node.

use admin::nodes::founding::Contacts;

pub(super) struct Machine {
    pub(super) address: String,
    pub(super) zone: u64,
    pub(super) command: Command,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    /// When the process is started next.
    pub(super) start_ms: Option<u64>,
    /// The machine's own disk while it is not mounted, and the time from which it may be.
    pub(super) late_volume: Option<(Disk, u64)>,
    /// Until this time the machine can call others, but nobody can call it.
    pub(super) firewall_until_ms: u64,
    /// Until this time an emptied machine has no network at all.
    pub(super) offline_until_ms: u64,
    /// Whether the operator has removed or replaced it.
    pub(super) is_told_to_leave: bool,
    /// Whether an answer has ever settled its `--replace`.
    pub(super) has_replaced: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) contacts: Contacts,
    pub(super) list: Vec<String>,
    /// The address of `--replace`, or nothing.
    pub(super) replaces: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) name: String,
    /// The position of its cluster among those that were founded.
    pub(super) cluster: Option<usize>,
    /// Each id is 0 if the disk lacks that role.
    pub(super) store_id: u64,
    pub(super) member_id: u64,
    /// The address that is still to be reported as replaced.
    pub(super) replaces: String,
    pub(super) is_told_to_found: bool,
    /// The address and the member with which the node has founded a cluster unasked.
    pub(super) founded_unasked: Option<(String, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) started_ms: u64,
    /// When `flotilla init` takes its next step, if that command runs.
    pub(super) init_ms: Option<u64>,
    /// Whether Raft messages have come from another cluster that is not a later one.
    pub(super) is_called: bool,
    /// The position of the earliest cluster that has claimed the address.
    pub(super) claimant: Option<usize>,
    /// Whether the first cluster has made a call that the node must heed. Only checks read this.
    pub(super) is_called_by_first: bool,
    /// For how long it has answered from a second cluster at an address that the first one lists.
    pub(super) stray_ms: u64,
    pub(super) is_registered: bool,
    pub(super) is_ready: bool,
    pub(super) heartbeat_ms: u64,
    pub(super) report_ms: u64,
    pub(super) joining: Option<Joining>,
}

/// A scheduler that has no id yet.
#[derive(Clone, Debug)]
pub(super) struct Joining {
    pub(super) name: String,
    pub(super) token: u64,
    pub(super) until_ms: u64,
}

/// The name that an empty node takes at an address.
pub(super) fn name_at(address: &str) -> String {
    address.replace(':', "-")
}

impl Machine {
    /// Whether it runs, and others can call it.
    pub(super) fn answers(&self, now_ms: u64) -> bool {
        self.process.is_some() && now_ms >= self.firewall_until_ms.max(self.offline_until_ms)
    }

    pub(super) fn runs_store(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_registered)
    }

    /// Whether it runs, or will again.
    pub(super) fn exists(&self) -> bool {
        self.process.is_some() || self.start_ms.is_some()
    }

    /// Its disk, and the volume that is not mounted.
    pub(super) fn disks(&self) -> impl Iterator<Item = &Disk> {
        std::iter::once(&self.disk).chain(self.late_volume.iter().map(|(disk, _)| disk))
    }
}

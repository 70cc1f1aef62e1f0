//! Servers of two versions: their reports, their directories, and what the old ones can read.
//!
//! An old server is the current code with the previous version. What it could not read is stated
//! here, apart from the product's gate. `tests/upgrade` runs the real previous release.

use super::Cluster;
use crate::faults::Keep;
use crate::invariants::Failure;
use crate::layout::store_id;
use crate::scheduler::{AdminCall, Requester, SchedulerCall, SchedulerRequest};
use engine::Engine;
use proto::cluster_version::{ClusterVersion, PREVIOUS_RELEASE, VersionReport};
use proto::flotillapb::SchedulerMember;
use proto::version::Version;
use scheduler::core::{Change, Error, Record, Scheduler, ServerId};
use scheduler::journal;

/// The newest format of the scheduler's records that the previous release loads.
const PREVIOUS_SCHEDULER_FORMAT: u64 = 3;

impl Cluster {
    /// Restarts a process with another binary. Returns false, and changes nothing, if its directory
    /// refuses that binary.
    pub(crate) fn replace_binary(
        &mut self,
        place: usize,
        version: Version,
    ) -> Result<bool, Failure> {
        if self.directory_version(place) > Some(version) {
            return Ok(false);
        }
        let text = format!("s{} GETS VERSION {version}", place + 1);
        self.trace.line(self.queue.now(), |line| line.push_str(&text));
        self.crash(place, Keep::Prefix);
        self.processes[place].version = Some(version);
        self.start(place).map(|()| true)
    }

    fn directory_version(&self, place: usize) -> Option<Version> {
        self.processes[place].engine.required_version().map(Version::new)
    }

    /// The cluster's version as a process has last saved it.
    pub(crate) fn known_version(&self, place: usize) -> Option<ClusterVersion> {
        if self.is_scheduler_node(place) {
            let settings = journal::settings(self.processes[place].engine.as_ref()).ok()?;
            return Some(ClusterVersion::recorded_in(&settings));
        }
        let checkpoint = self.inventory(place)?.report?.checkpoint?;
        Some(ClusterVersion::recorded_in(&checkpoint.settings?))
    }

    /// Reports the version of a process, and records in its directory what the cluster requires.
    pub(super) fn exchange_versions(&mut self, place: usize) {
        let Some(version) = self.processes[place].version else { return };
        let report = VersionReport { version, directory: self.directory_version(place) };
        if let Some(due) = self.known_version(place).and_then(|own| own.due_in_directory(report)) {
            // Only a poisoned engine fails, and its process is about to stop.
            let _ = self.processes[place].engine.require_version(due.numbers());
        }
        let server = match self.is_scheduler_node(place) {
            true => ServerId::Scheduler(store_id(place).get()),
            false => ServerId::Store(store_id(place)),
        };
        let member = |node| SchedulerMember { id: store_id(node).get(), ..Default::default() };
        let members: Vec<_> = self.scheduler_nodes().map(member).collect();
        self.tell_schedulers(place, move |core, now_ms| {
            core.note_schedulers(members.clone());
            core.note_version(server.clone(), report, now_ms);
            Ok(Change::default())
        });
    }

    /// Sends a request from a process to all scheduler nodes, and waits for no answer.
    pub(crate) fn tell_schedulers(
        &mut self,
        from: usize,
        decide: impl Fn(&mut Scheduler, u64) -> Result<Change, Error> + 'static,
    ) {
        let (caller, _) = std::sync::mpsc::channel();
        let call = AdminCall::new(move |core, now_ms| Ok((decide(core, now_ms)?, ())), caller);
        let request =
            SchedulerRequest { from: Requester::Internal, call: SchedulerCall::Admin(call) };
        for node in self.scheduler_nodes() {
            self.send_to_scheduler_node(from, node, &request);
        }
    }

    /// Fails if something new is in use although a server can still get the previous release.
    pub(crate) fn check_gate(&self) -> Result<(), Failure> {
        let mut places = 0..self.processes.len();
        let may_go_back = |place: &usize| self.directory_version(*place) <= Some(PREVIOUS_RELEASE);
        let Some(old) = places.clone().find(may_go_back) else { return Ok(()) };
        let Some(new) = places.find(|place| self.uses_new_version(*place)) else { return Ok(()) };
        let what = format!("s{} uses the new version, but s{} can go back", new + 1, old + 1);
        Err(Failure::new("the previous release reads all that is written", what))
    }

    fn uses_new_version(&self, place: usize) -> bool {
        if self.known_version(place).is_some_and(|own| own.active > PREVIOUS_RELEASE) {
            return true;
        }
        let is_unreadable = |record: &Record| matches!(record, Record::Format(format) if *format > PREVIOUS_SCHEDULER_FORMAT);
        let records = || journal::load(self.processes[place].engine.as_ref()).unwrap_or_default();
        self.is_scheduler_node(place) && records().iter().any(is_unreadable)
    }
}

//! Lines of the timeline that show a region's peers side by side.

use super::Cluster;
use crate::trace::COLUMNS;

impl Cluster {
    /// Adds a line for each region whose peers have changed: role, term, commit and applied index,
    /// one column per store. A focused timeline shows only changes of role and term.
    pub(super) fn add_timeline_columns(&mut self) {
        for region in self.regions() {
            let nodes: Vec<_> = (0..self.processes.len())
                .map(|store| self.status(store, region.id).map(|status| status.raft))
                .collect();
            let column = |node: &Option<raft::Status>| match node {
                None => format!("{:22}", "-"),
                Some(node) => {
                    let role = match node.role {
                        raft::Role::Leader => "leader",
                        raft::Role::Follower => "",
                        raft::Role::Candidate => "candidate",
                        raft::Role::PreCandidate => "pre-cand.",
                    };
                    let raft::Status { term, commit, applied, .. } = node;
                    format!("{:22}", format!("{role} t{term} c{commit} a{applied}"))
                }
            };
            let line: Vec<String> = nodes.iter().map(column).collect();
            let line = line.join("| ");
            let lead = |node: &Option<raft::Status>| node.as_ref().map(|n| (n.role, n.term));
            let seen = match self.trace.is_focused() {
                true => format!("{:?}", nodes.iter().map(lead).collect::<Vec<_>>()),
                false => line.clone(),
            };
            if self.columns.get(&region.id) != Some(&seen) {
                let now = self.now();
                self.trace.line(now, |text| {
                    text.push_str(&format!("{COLUMNS}r{} | {line}", region.id));
                });
                self.columns.insert(region.id, seen);
            }
        }
    }
}

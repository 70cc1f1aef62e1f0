//! The result of an examination, as rows of text or as one JSON object.

use admin::text;
use serde_json::{Value, json};

use crate::facts::Facts;
use crate::finding::{Finding, joined};
use crate::gateways::gateways;
use crate::rules::notes;

/// The findings, notes and gaps of one collection of facts.
pub struct Report {
    pub(crate) time_ms: u64,
    pub(crate) findings: Vec<Finding>,
    /// What is worth knowing, but leaves the cluster healthy.
    pub notes: Vec<String>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
    /// What was examined; `None` if no leading scheduler has listed it.
    pub size: Option<ClusterSize>,
    /// Whether none of the schedulers has answered.
    pub reaches_no_scheduler: bool,
}

/// The size of an examined cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSize {
    /// The number of schedulers.
    pub schedulers: usize,
    /// The number of stores.
    pub stores: usize,
    /// The number of running gateways.
    pub gateways: usize,
    /// The number of regions.
    pub regions: usize,
}

/// The remedy and the next command, with flags that name the cluster. Without them, a command would
/// change whichever cluster is the default.
fn commands(finding: &Finding, flags: &str) -> (String, String) {
    let complete = |command: &str| match command.strip_prefix("flotilla ") {
        Some(verb) if is_client_command(verb) => {
            format!("{command}{flags}")
        }
        _ => command.to_owned(),
    };
    let remedy = joined(finding.remedy.split('`').map(complete), "`");
    (remedy, complete(&format!("flotilla {}", finding.next)))
}

fn is_client_command(verb: &str) -> bool {
    !verb.starts_with("cert ") && !verb.starts_with("node --") && !verb.ends_with("--help")
}

impl Report {
    /// The names of the cells in [`Report::rows`].
    pub const COLUMNS: [&str; 6] = ["rule", "what", "since", "why", "remedy", "next"];

    pub(crate) fn new(facts: &Facts, findings: Vec<Finding>) -> Report {
        Report {
            time_ms: facts.now_ms,
            findings,
            notes: notes(facts),
            unchecked: facts.unchecked(),
            size: facts.cluster.as_ref().ok().map(|cluster| ClusterSize {
                schedulers: facts.schedulers.len(),
                stores: cluster.summary.stores_in_use().count(),
                gateways: gateways(cluster).iter().filter(|gateway| !gateway.is_silent).count(),
                regions: cluster.summary.status.regions.len(),
            }),
            reaches_no_scheduler: facts.reaches_no_scheduler(),
        }
    }

    /// The number of findings, which is zero for a healthy cluster.
    pub fn finding_count(&self) -> usize {
        self.findings.len()
    }

    fn since_ms(&self, finding: &Finding) -> Option<u64> {
        Some(self.time_ms.saturating_sub(finding.age_ms?))
    }

    /// The whole report as one object. `flags` are appended to commands.
    pub fn json(&self, flags: &str) -> Value {
        let finding = |finding: &Finding| {
            let (remedy, next) = commands(finding, flags);
            json!({
                "rule": finding.rule.name(),
                "what": finding.what,
                "since": self.since_ms(finding).map(text::unix_time),
                "age_ms": finding.age_ms.map(|ms| ms.to_string()),
                "why": finding.why,
                "remedy": remedy,
                "next": next,
                "title": finding.title(),
                "store": finding.store.map(|id| id.to_string()),
                "is_outage": finding.rule.is_outage(),
            })
        };
        json!({
            "healthy": self.findings.is_empty(),
            "findings": self.findings.iter().map(finding).collect::<Value>(),
            "notes": self.notes,
            "not_checked": self.unchecked,
        })
    }

    /// A row of [`Report::COLUMNS`] for each finding, the most urgent first. `flags` are appended
    /// to commands.
    pub fn rows(&self, flags: &str) -> Vec<Vec<String>> {
        let cells = |finding: &Finding| {
            let Finding { rule, what, why, .. } = finding;
            let (remedy, next) = commands(finding, flags);
            let since = self.since_ms(finding).map(|ms| text::time_ago(ms, self.time_ms));
            let since = since.as_deref().unwrap_or("unknown");
            [rule.name(), what, since, why, &remedy, &next].map(text::line).to_vec()
        };
        self.findings.iter().map(cells).collect()
    }
}

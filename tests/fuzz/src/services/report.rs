//! What a run has sent, and how much of it was served.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) requests: u64,
    /// The requests that got past validation.
    pub(super) served: u64,
}

#[derive(Debug, Default)]
pub struct Report {
    pub(super) calls: u64,
    pub(super) methods: BTreeMap<&'static str, Counts>,
    pub(super) peak_mib: Option<u64>,
}

impl Report {
    pub(super) fn add(&mut self, path: &'static str, counts: Counts) {
        let sum = self.methods.entry(path).or_default();
        sum.requests += counts.requests;
        sum.served += counts.served;
    }

    /// The sum of the methods whose path starts with `prefix`.
    pub(super) fn total(&self, prefix: &str) -> Counts {
        let methods = self.methods.iter().filter(|(path, _)| path.starts_with(prefix));
        methods.fold(Counts::default(), |sum, (_, counts)| Counts {
            requests: sum.requests + counts.requests,
            served: sum.served + counts.served,
        })
    }

    pub(super) fn assert_served(&self, prefix: &str, percent: u64) {
        let Counts { requests, served } = self.total(prefix);
        assert!(served * 100 > requests * percent, "too few served by {prefix}\n{self}");
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (path, Counts { requests, served }) in &self.methods {
            writeln!(f, "{requests:>9} sent {served:>9} served  {path}")?;
        }
        let Counts { requests, served } = self.total("");
        write!(f, "total: {requests} requests in {} calls, {served} served", self.calls)?;
        self.peak_mib.map_or(Ok(()), |mib| write!(f, ", peak memory {mib} MiB"))
    }
}

//! Writes metrics in Prometheus's text format.

use std::fmt::{Display, Write as _};

use crate::histogram::{BOUNDS, Histogram};
use crate::process;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The name and value of a label. Neither is escaped: both come from the program, never from users.
type Label<'a> = Option<(&'a str, &'a str)>;

/// A counter or a gauge, with its present value.
#[derive(Clone, Debug)]
pub struct Metric {
    /// The name without the prefix of the process and without `_total`.
    pub name: String,
    pub value: u64,
    help: &'static str,
    is_counter: bool,
}

impl Metric {
    pub fn counter(name: &str, help: &'static str, value: u64) -> Metric {
        Metric { name: name.to_owned(), value, help, is_counter: true }
    }

    pub fn gauge(name: &str, help: &'static str, value: u64) -> Metric {
        Metric { name: name.to_owned(), value, help, is_counter: false }
    }
}

/// A page of metrics. The series of one name must be added one after the other.
pub struct Exposition {
    prefix: &'static str,
    /// The full name that was declared last.
    family: String,
    text: String,
}

impl Exposition {
    pub fn new(prefix: &'static str) -> Exposition {
        Exposition { prefix, family: String::new(), text: String::new() }
    }

    /// Adds metrics. A counter appears as `NAME_total`, and as `NAME` for queries that use that.
    /// The latter has no type, because Prometheus wants the names of counters to end in `_total`.
    pub fn extend(&mut self, metrics: impl IntoIterator<Item = Metric>) {
        for Metric { name, value, help, is_counter } in metrics {
            if is_counter {
                self.declare(&format!("{name}_total"), "counter", help);
                self.sample("", &[], value);
                self.declare(&name, "untyped", &format!("The same as {}.", self.family));
                self.sample("", &[], value);
            } else {
                self.gauge(&name, help, value);
            }
        }
    }

    /// The metrics that follow have this prefix.
    pub fn set_prefix(&mut self, prefix: &'static str) {
        self.prefix = prefix;
    }

    /// Adds a series of a counter whose name ends in `_total`.
    pub fn labelled_counter(&mut self, name: &str, help: &str, labels: &[Label<'_>], value: u64) {
        self.declare(name, "counter", help);
        self.sample("", labels, value);
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.labelled_gauge(name, help, None, value);
    }

    pub fn labelled_gauge(&mut self, name: &str, help: &str, label: Label<'_>, value: u64) {
        self.declare(name, "gauge", help);
        self.sample("", &[label], value);
    }

    /// Adds the durations of one kind of request to a store or scheduler.
    pub fn request_durations(&mut self, request: &str, durations: &Histogram) {
        let help = "Time from receiving a request until its response is ready.";
        self.histogram("request_duration_seconds", help, Some(("request", request)), durations);
    }

    /// Adds the lengths of one thread's queue.
    pub fn queue_lengths(&mut self, queue: &str, lengths: &Histogram) {
        let help = "Items that a thread found in its queue, each time it took work.";
        self.histogram("queue_length", help, Some(("queue", queue)), lengths);
    }

    /// If the name ends in `_seconds`, the recorded values are microseconds.
    pub fn histogram(&mut self, name: &str, help: &str, label: Label<'_>, histogram: &Histogram) {
        self.labelled_histogram(name, help, &[label], histogram);
    }

    /// Like [`Exposition::histogram`], with any number of labels.
    pub fn labelled_histogram(
        &mut self,
        name: &str,
        help: &str,
        labels: &[Label<'_>],
        histogram: &Histogram,
    ) {
        let (unit, lowest) = if name.ends_with("_seconds") { (1e6, 10) } else { (1.0, 0) };
        let values = histogram.distribution();
        let mut below = 0;
        self.declare(name, "histogram", help);
        for (bound, count) in BOUNDS.into_iter().zip(values.counts) {
            below += count;
            if bound >= lowest {
                let bound = (bound as f64 / unit).to_string();
                self.sample("_bucket", &[labels, &[Some(("le", &bound))]].concat(), below);
            }
        }
        self.sample("_bucket", &[labels, &[Some(("le", "+Inf"))]].concat(), values.count());
        self.sample("_sum", labels, values.sum as f64 / unit);
        self.sample("_count", labels, values.count());
    }

    /// Adds the metrics of the process, under their customary names.
    pub fn finish(mut self) -> String {
        self.prefix = "process_";
        let resident = process::resident_bytes(std::process::id());
        self.gauge("resident_memory_bytes", "Resident memory.", resident);
        self.declare("cpu_seconds_total", "counter", "User and system processor time.");
        self.sample("", &[], process::cpu_seconds(std::process::id()));
        self.text
    }

    fn declare(&mut self, name: &str, kind: &str, help: &str) {
        let family = format!("{}{name}", self.prefix);
        if family != self.family {
            // Writing to a string does not fail.
            let _ = writeln!(self.text, "# HELP {family} {help}\n# TYPE {family} {kind}");
            self.family = family;
        }
    }

    fn sample(&mut self, suffix: &str, labels: &[Label<'_>], value: impl Display) {
        let pairs = labels.iter().flatten().map(|(name, value)| format!("{name}=\"{value}\""));
        let pairs = pairs.collect::<Vec<_>>().join(",");
        let labels = if pairs.is_empty() { pairs } else { format!("{{{pairs}}}") };
        let _ = writeln!(self.text, "{}{suffix}{labels} {value}", self.family);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_in_seconds() {
        let histogram = Histogram::default();
        [3, 1_000, 60_000_000].into_iter().for_each(|us| histogram.record(us));
        let mut page = Exposition::new("f_");
        page.histogram("t_seconds", "Time.", Some(("a", "b")), &histogram);
        page.histogram("t_seconds", "Time.", Some(("a", "c")), &histogram);
        page.extend([Metric::counter("writes", "Writes.", 7)]);
        let text = page.finish();
        for line in [
            "# TYPE f_t_seconds histogram",
            r#"f_t_seconds_bucket{a="b",le="0.00001"} 1"#,
            r#"f_t_seconds_bucket{a="b",le="0.001"} 2"#,
            r#"f_t_seconds_bucket{a="b",le="10"} 2"#,
            r#"f_t_seconds_bucket{a="b",le="+Inf"} 3"#,
            r#"f_t_seconds_sum{a="c"} 60.001003"#,
            "# HELP f_writes_total Writes.",
            "f_writes_total 7",
            "f_writes 7",
        ] {
            assert_eq!(text.lines().filter(|found| *found == line).count(), 1, "{line}\n{text}");
        }
    }
}

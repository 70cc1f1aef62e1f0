//! Collects the metrics of a page, which the crate `prometheus` writes as text.

use std::collections::BTreeMap;

use prometheus::TextEncoder;
use prometheus::proto::{self, MetricFamily, MetricType};

use crate::histogram::{BOUNDS, Histogram};
use crate::process;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The name and value of a label.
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

/// A page of metrics.
#[derive(Clone, Default)]
pub struct Exposition {
    prefix: &'static str,
    /// The series of each full name.
    families: BTreeMap<String, MetricFamily>,
}

impl Exposition {
    pub fn new(prefix: &'static str) -> Exposition {
        Exposition { prefix, families: BTreeMap::new() }
    }

    /// Adds metrics. A counter appears as `NAME_total`.
    pub fn extend(&mut self, metrics: impl IntoIterator<Item = Metric>) {
        for Metric { name, value, help, is_counter } in metrics {
            if is_counter {
                self.labelled_counter(&format!("{name}_total"), help, &[], value);
            } else {
                self.gauge(&name, help, value);
            }
        }
    }

    /// Adds the metrics of another page. They replace those with the same name.
    pub fn merge(&mut self, other: Exposition) {
        self.families.extend(other.families);
    }

    /// Shows a metric under a second name too, if the page has it. Both are full names.
    pub fn copy(&mut self, name: &str, second_name: &str) {
        if let Some(mut family) = self.families.get(name).cloned() {
            family.set_name(second_name.to_owned());
            self.families.insert(second_name.to_owned(), family);
        }
    }

    /// The metrics that follow have this prefix.
    pub fn set_prefix(&mut self, prefix: &'static str) {
        self.prefix = prefix;
    }

    /// Adds a series of a counter whose name ends in `_total`.
    pub fn labelled_counter(&mut self, name: &str, help: &str, labels: &[Label<'_>], value: u64) {
        self.add_counter(name, help, labels, value as f64);
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.labelled_gauge(name, help, None, value);
    }

    pub fn labelled_gauge(&mut self, name: &str, help: &str, label: Label<'_>, value: u64) {
        let mut gauge = proto::Gauge::default();
        gauge.set_value(value as f64);
        self.add_series(name, MetricType::GAUGE, help, &[label]).set_gauge(gauge);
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
        let mut buckets = Vec::new();
        for (bound, count) in BOUNDS.into_iter().zip(values.counts) {
            below += count;
            if bound >= lowest {
                let mut bucket = proto::Bucket::default();
                bucket.set_upper_bound(bound as f64 / unit);
                bucket.set_cumulative_count(below);
                buckets.push(bucket);
            }
        }
        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets);
        histogram.set_sample_count(values.count());
        histogram.set_sample_sum(values.sum as f64 / unit);
        self.add_series(name, MetricType::HISTOGRAM, help, labels).set_histogram(histogram);
    }

    /// Returns the text, with the metrics of the process under their customary names.
    pub fn finish(mut self) -> String {
        self.prefix = "process_";
        let pid = std::process::id();
        self.gauge("resident_memory_bytes", "Resident memory.", process::resident_bytes(pid));
        let help = "User and system processor time.";
        self.add_counter("cpu_seconds_total", help, &[], process::cpu_seconds(pid));
        let families: Vec<MetricFamily> = self.families.into_values().collect();
        TextEncoder.encode_to_string(&families).expect("each family has a name and a series")
    }

    fn add_counter(&mut self, name: &str, help: &str, labels: &[Label<'_>], value: f64) {
        let mut counter = proto::Counter::default();
        counter.set_value(value);
        self.add_series(name, MetricType::COUNTER, help, labels).set_counter(counter);
    }

    /// Returns the new series, which has no value yet.
    fn add_series(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        labels: &[Label<'_>],
    ) -> &mut proto::Metric {
        let family =
            self.families.entry(format!("{}{name}", self.prefix)).or_insert_with_key(|name| {
                let mut family = MetricFamily::default();
                family.set_name(name.clone());
                family.set_help(help.to_owned());
                family.set_field_type(kind);
                family
            });
        let pairs = labels.iter().flatten().map(|&(name, value)| {
            let mut pair = proto::LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value.to_owned());
            pair
        });
        family.mut_metric().push_mut(proto::Metric::from_label(pairs.collect()))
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
        ] {
            assert_eq!(text.lines().filter(|found| *found == line).count(), 1, "{line}\n{text}");
        }
        assert!(!text.contains("f_writes "), "{text}");
    }

    #[test]
    fn a_merged_page_has_each_name_once() {
        let mut page = Exposition::new("a_");
        page.gauge("up", "Up.", 0);
        let mut other = Exposition::new("a_");
        other.gauge("up", "Up.", 1);
        other.copy("a_up", "b_up");
        other.copy("a_missing", "b_missing");
        page.merge(other);
        let text = page.finish();
        let own =
            text.lines().filter(|line| !line.starts_with('#') && !line.starts_with("process_"));
        assert_eq!(own.collect::<Vec<_>>(), ["a_up 1", "b_up 1"]);
    }
}

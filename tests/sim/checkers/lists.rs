//! Checks isolation without trusting the store's timestamps: transactions read and append to lists,
//! whose order alone shows which transaction saw which (Kingsbury and Alvaro, *Elle*, VLDB 2020).
//! [`super::replay`] does trust the timestamps.
//!
//! The analysis is done by the crate `adya`, for *strong* snapshot isolation: the plain model
//! allows reads of old snapshots and therefore the loss of an acknowledged append. The tests below
//! check that the crate, which is young, finds each anomaly.

use super::Moment;
use adya::{History, Opts, Valid, Workload};
use std::fmt::Write;

/// The isolation level to check.
const MODEL: &str = "strong-snapshot-isolation";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The transaction read a list.
    Read(String, Vec<u64>),
    /// The transaction appended a unique number to a list.
    Append(String, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Committed,
    /// The transaction had no effect.
    Failed,
    /// The client got no response.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The process number of the client. It is not used again after an unknown outcome.
    pub process: u64,
    pub began: Moment,
    /// When the client learned the outcome; any later moment if it did not.
    pub ended: Moment,
    pub end: End,
    pub steps: Vec<Step>,
}

/// Whether the history satisfies strong snapshot isolation.
pub fn check(transactions: &[Transaction]) -> Result<(), String> {
    let lines = json_lines(transactions);
    let history =
        History::from_json(&lines).map_err(|error| format!("invalid history: {error}"))?;
    let options = Opts { models: vec![MODEL.to_owned()], ..Opts::default() };
    let report = adya::check(&history, Workload::ListAppend, &options);
    match report.valid {
        Valid::True => Ok(()),
        // No transaction has seen another one: there is nothing to check, which `adya` reports as
        // an error.
        _ if report.anomaly_types == ["empty-transaction-graph"] => Ok(()),
        _ => Err(format!("the history of the lists has anomalies: {:?}", report.anomaly_types)),
    }
}

/// The history in the input format of `adya`: a line for each start and end, ordered by time.
fn json_lines(transactions: &[Transaction]) -> String {
    let mut events = Vec::new();
    for transaction in transactions {
        let end = match transaction.end {
            End::Committed => "ok",
            End::Failed => "fail",
            End::Unknown => "info",
        };
        events.push((transaction.began, "invoke", transaction));
        events.push((transaction.ended, end, transaction));
    }
    events.sort_by_key(|(at, ..)| *at);
    let mut text = String::new();
    for (_, kind, Transaction { process, steps, .. }) in events {
        let steps: Vec<String> = steps.iter().map(|step| step_json(step, kind == "ok")).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            r#"{{"type":"{kind}","process":{process},"value":[{}]}}"#,
            steps.join(",")
        );
    }
    text
}

fn step_json(step: &Step, is_committed: bool) -> String {
    match step {
        Step::Read(key, list) if is_committed => format!(r#"["r","{key}",{list:?}]"#),
        Step::Read(key, _) => format!(r#"["r","{key}",null]"#),
        Step::Append(key, number) => format!(r#"["append","{key}",{number}]"#),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    fn read(key: &str, list: &[u64]) -> Step {
        Step::Read(key.to_owned(), list.to_vec())
    }

    fn append(key: &str, number: u64) -> Step {
        Step::Append(key.to_owned(), number)
    }

    /// A committed transaction from one moment to another.
    fn committed(process: u64, (began, ended): (u64, u64), steps: Vec<Step>) -> Transaction {
        let began = Moment(began);
        let ended = Moment(ended);
        Transaction { process, began, ended, end: End::Committed, steps }
    }

    #[test]
    fn legal_histories_pass() {
        let sequential = [
            committed(0, (1, 2), vec![read("x", &[]), append("x", 1)]),
            committed(1, (3, 4), vec![read("x", &[1]), append("x", 2)]),
            committed(0, (5, 6), vec![read("x", &[1, 2])]),
        ];
        assert_eq!(check(&sequential), Ok(()));
        let write_skew = [
            committed(0, (1, 3), vec![read("x", &[]), read("y", &[]), append("x", 1)]),
            committed(1, (2, 4), vec![read("x", &[]), read("y", &[]), append("y", 2)]),
        ];
        assert_eq!(check(&write_skew), Ok(()));
    }

    #[test]
    fn append_with_unknown_outcome_may_be_visible_or_not() {
        let mut lost = committed(0, (1, 9), vec![append("x", 1)]);
        lost.end = End::Unknown;
        for seen in [&[][..], &[1]] {
            assert_eq!(check(&[lost.clone(), committed(1, (3, 4), vec![read("x", seen)])]), Ok(()));
        }
    }

    #[test]
    fn anomalies_are_found() {
        let mut failed = committed(0, (1, 2), vec![append("x", 1)]);
        failed.end = End::Failed;
        let both = |x: &[u64], y: &[u64]| vec![read("x", x), read("y", y)];
        let anomalies = [
            // An aborted read.
            ("G1a", vec![failed, committed(1, (3, 4), vec![read("x", &[1])])]),
            // A lost update.
            (
                "lost-update",
                vec![
                    committed(0, (1, 3), vec![read("x", &[]), append("x", 1)]),
                    committed(1, (2, 4), vec![read("x", &[]), append("x", 2)]),
                    committed(2, (5, 6), vec![read("x", &[1, 2])]),
                ],
            ),
            // A fractured read.
            (
                "G-single",
                vec![
                    committed(0, (1, 4), vec![append("x", 1), append("y", 2)]),
                    committed(1, (2, 3), both(&[1], &[])),
                    committed(2, (5, 6), both(&[1], &[2])),
                ],
            ),
            // A long fork.
            (
                "G-nonadjacent",
                vec![
                    committed(0, (1, 7), vec![append("x", 1)]),
                    committed(1, (2, 8), vec![append("y", 2)]),
                    committed(2, (3, 5), both(&[1], &[])),
                    committed(3, (4, 6), both(&[], &[2])),
                    committed(4, (9, 10), both(&[1], &[2])),
                ],
            ),
            // A read of an old snapshot.
            (
                "G-single-item-realtime",
                vec![
                    committed(0, (1, 2), vec![append("x", 1)]),
                    committed(1, (3, 4), vec![read("x", &[])]),
                    committed(1, (5, 6), vec![read("x", &[1])]),
                ],
            ),
            // A lost acknowledged append.
            (
                "G0-realtime",
                vec![
                    committed(0, (1, 2), vec![append("x", 1)]),
                    committed(1, (3, 4), vec![append("x", 2)]),
                    committed(1, (5, 6), vec![read("x", &[2])]),
                ],
            ),
        ];
        for (anomaly, history) in anomalies {
            assert_fails(check(&history), anomaly);
        }
    }
}

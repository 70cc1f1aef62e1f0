//! `mvcc KEY`: the stored versions, lock and rollback records of a key. Answers who wrote a value
//! and when, and why a key is locked.

use bytes::Bytes;
use client::Client;
use client::timestamp::physical_ms;
use proto::kvrpcpb::{MvccInfo, MvccLock, MvccValue, MvccWrite, Op};
use serde_json::{Map, Value, json};

use crate::context::Context;
use crate::escape::show;
use crate::failure::Failure;
use crate::output::{Record, insert_bytes, note};
use crate::space::Wanted;
use crate::timestamp_arg::{self, TimestampArg, show_after};

/// Records printed without `--all`.
const RECORDS_SHOWN: usize = 10;

/// Bytes of a value that are shown in a cell.
const CELL_BYTES: usize = 48;

pub(super) const COLUMNS: [&str; 6] =
    ["what", "when", "timestamp", "transaction", "value", "remark"];

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The column `transaction` is the start timestamp, which identifies a transaction \
                  in error messages; `when` and `timestamp` say when it was committed or rolled \
                  back. `get --at TIMESTAMP` reads the value of that time. Garbage collection \
                  removes old versions."
)]
pub(crate) struct Args {
    /// Key
    key: String,
    /// Print all records, not only the newest 10
    #[arg(long, short)]
    all: bool,
}

/// Prints the lock first, then the records from the newest to the oldest; exit code 3 if there are
/// none.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let client = context.client().await?;
    let limit = if args.all { usize::MAX } else { RECORDS_SHOWN };
    let (lock, records, more) = read(&client, &key, limit).await?;
    let records: Vec<_> = lock.into_iter().chain(records).collect();
    if records.is_empty() {
        context.note_other_space(Some(TimestampArg::Now), Wanted::Keys(vec![key.clone()])).await;
        return Err(Failure::NotFound(format!(
            "no transaction has written the key '{}'",
            show(&key)
        )));
    }
    context.output.records(&COLUMNS, records)?;
    if more {
        note("only the newest records are shown: see --all");
    }
    Ok(())
}

/// The lock, the newest `limit` records, and whether there are more.
pub(super) async fn read(
    client: &Client,
    key: &Bytes,
    limit: usize,
) -> client::Result<(Option<Record>, Vec<Record>, bool)> {
    let mut info = client.mvcc(key.clone(), None).await?;
    let now = client.timestamp().await?;
    let lock = info.lock.take().map(|lock| lock_record(&lock, &info.values, now));
    let mut records = Vec::new();
    while let Some(last) = info.writes.last() {
        let room = limit - records.len();
        records.extend(info.writes.iter().take(room).map(|write| write_record(write, &info)));
        if info.writes.len() > room {
            return Ok((lock, records, true));
        }
        info = client.mvcc(key.clone(), Some(last.commit_ts)).await?;
    }
    Ok((lock, records, false))
}

fn write_record(write: &MvccWrite, info: &MvccInfo) -> Record {
    let what = match write.r#type() {
        Op::Put => "put",
        Op::Del => "delete",
        Op::Lock => "lock",
        Op::Rollback => "rollback",
        Op::Insert | Op::PessimisticLock | Op::CheckNotExists | Op::Add => "unknown",
    };
    let value = (write.r#type() == Op::Put)
        .then(|| value(&write.short_value, write.start_ts, &info.values));
    let remark = match write.has_overlapped_rollback {
        true => "also a rollback record of the transaction that started at this timestamp",
        false => "",
    };
    let mut json = json!({
        "what": what,
        "when": timestamp_arg::show(write.commit_ts),
        "timestamp": write.commit_ts.to_string(),
        "transaction": write.start_ts.to_string(),
    });
    let when = (timestamp_arg::show(write.commit_ts), write.commit_ts.to_string());
    record(&mut json, what, when, write.start_ts, value, remark)
}

fn lock_record(lock: &MvccLock, values: &[MvccValue], now: u64) -> Record {
    let what = match lock.r#type() {
        Op::Put => "locked: put",
        Op::Del => "locked: delete",
        Op::PessimisticLock => "locked: pessimistic",
        Op::Lock | Op::Rollback | Op::Insert | Op::CheckNotExists | Op::Add => "locked",
    };
    let value = (lock.r#type() == Op::Put).then(|| value(&lock.short_value, lock.start_ts, values));
    let until = show_after(lock.start_ts, lock.ttl);
    let is_expired = physical_ms(lock.start_ts).saturating_add(lock.ttl) < physical_ms(now);
    let mut remark = match is_expired {
        // A restricted client is not told a primary key outside its prefix.
        false if lock.primary.is_empty() => format!("expires {until} unless its owner renews it"),
        false => {
            format!("expires {until} unless its owner renews it; primary '{}'", show(&lock.primary))
        }
        true => format!("expired {until}; the next access to the key removes it"),
    };
    let holder = Some(&lock.holder).filter(|holder| !holder.is_empty());
    if let Some(holder) = holder {
        remark = format!("held by '{}'; {remark}", admin::text::line(holder));
    }
    let mut json = json!({
        "what": what,
        "transaction": lock.start_ts.to_string(),
        "holder": holder,
        "begun": timestamp_arg::show(lock.start_ts),
        "until": until,
        "is_expired": is_expired,
    });
    insert_bytes(object(&mut json), "primary", &lock.primary);
    record(&mut json, what, ("-".to_owned(), "-".to_owned()), lock.start_ts, value, &remark)
}

fn record(
    json: &mut Value,
    what: &str,
    (when, timestamp): (String, String),
    start_ts: u64,
    value: Option<Bytes>,
    remark: &str,
) -> Record {
    let shown = value.as_deref().map(cell).unwrap_or_default();
    if let Some(value) = value {
        insert_bytes(object(json), "value", &value);
    }
    let cells =
        vec![what.to_owned(), when, timestamp, start_ts.to_string(), shown, remark.to_owned()];
    Record { cells, json: json.take() }
}

fn object(json: &mut Value) -> &mut Map<String, Value> {
    json.as_object_mut().expect("created as an object")
}

/// The value of a record: short values are stored in it, long ones separately.
fn value(short: &Bytes, start_ts: u64, values: &[MvccValue]) -> Bytes {
    let long = values.iter().find(|value| value.start_ts == start_ts);
    long.map_or_else(|| short.clone(), |long| long.value.clone())
}

/// A value, truncated to fit into a cell.
pub(super) fn cell(value: &[u8]) -> String {
    if value.len() <= CELL_BYTES {
        return show(value);
    }
    let is_inside = |at: &usize| value[*at] & 0b1100_0000 == 0b1000_0000;
    let end = (CELL_BYTES - 3..=CELL_BYTES).rev().find(|at| !is_inside(at)).unwrap_or(CELL_BYTES);
    format!("{}… ({} bytes)", show(&value[..end]), value.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: u64 = 1_797_537_798_123 << 18;

    #[test]
    fn a_long_value_is_truncated_between_characters() {
        assert_eq!(cell(b"short"), "short");
        let long = "ü".repeat(40);
        assert_eq!(cell(long.as_bytes()), format!("{}… (80 bytes)", "ü".repeat(24)));
        let shifted = format!("a{long}");
        assert_eq!(cell(shifted.as_bytes()), format!("a{}… (81 bytes)", "ü".repeat(23)));
    }

    #[test]
    fn a_lock_shows_whether_it_has_expired() {
        let lock = MvccLock { start_ts: AT, ttl: 3_000, primary: "p".into(), ..Default::default() };
        let shown_after = |ms: u64| lock_record(&lock, &[], AT + (ms << 18));
        let alive = shown_after(2_000);
        let expired = shown_after(3_001);
        let until = "2026-12-17T20:03:21.123Z";
        let remark = format!("expires {until} unless its owner renews it; primary 'p'");
        assert_eq!(alive.cells[5], remark);
        let remark = format!("expired {until}; the next access to the key removes it");
        assert_eq!(expired.cells[5], remark);
        assert_eq!(
            (&alive.json["is_expired"], &expired.json["is_expired"]),
            (&json!(false), &json!(true))
        );
        assert_eq!((alive.cells.len(), &alive.json["primary"]), (COLUMNS.len(), &json!("p")));
    }

    #[test]
    fn short_and_long_values_are_found() {
        let values = vec![MvccValue { start_ts: AT, value: "long".into() }];
        let info = MvccInfo { values, ..MvccInfo::default() };
        let write = |start_ts, short_value: &'static str| MvccWrite {
            start_ts,
            commit_ts: AT + 9,
            short_value: short_value.into(),
            ..MvccWrite::default()
        };
        assert_eq!(write_record(&write(AT, ""), &info).json["value"], "long");
        assert_eq!(write_record(&write(AT + 1, "short"), &info).cells[4], "short");
        assert_eq!(write_record(&write(AT + 2, ""), &info).json["value"], "");
    }
}

//! `scan`, `rscan`, `count` and `export`: read a range of keys, page by page.

use std::io::Write;

use bytes::Bytes;
use client::{Client, Entry, RawCf, ScanOptions};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::context::Context;
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::{Columns, Pairs, note};
use crate::progress;
use crate::space::{Space, Wanted};
use crate::verbs::get::ReadTime;
use crate::write_target::refuse_ttl;

/// Pairs printed as a table if `--limit` is not given.
const TABLE_LIMIT: u64 = 1_000;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Scan {
    #[command(flatten)]
    pub(crate) range: Range,
    /// Maximum number of pairs [default: all; 1000 in a table]
    #[arg(long, short)]
    limit: Option<u64>,
    /// Print only the keys
    #[arg(long, short)]
    keys_only: bool,
    /// Scan from the last key to the first
    #[arg(long, short)]
    reverse: bool,
    #[command(flatten)]
    at: ReadTime,
}

/// A range of keys.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Range {
    /// First key [default: the first key that exists]
    #[arg(conflicts_with = "prefix")]
    pub(crate) start: Option<String>,
    /// End of the range, not included [default: after the last key]
    #[arg(conflicts_with = "prefix")]
    pub(crate) end: Option<String>,
    /// Only keys with this prefix
    #[arg(long, short)]
    prefix: Option<String>,
}

impl Range {
    pub(crate) fn options(&self, context: &Context) -> Result<ScanOptions, Failure> {
        let bound = |typed: &Option<String>| match typed {
            Some(typed) => context.key(typed),
            None => Ok(Bytes::new()),
        };
        match &self.prefix {
            Some(prefix) => Ok(ScanOptions::prefix(context.key(prefix)?)),
            None => Ok(ScanOptions::range(bound(&self.start)?, bound(&self.end)?)),
        }
    }
}

/// Prints the pairs page by page.
pub(crate) async fn scan(context: &mut Context, args: Scan, reverse: bool) -> Result<(), Failure> {
    let mut options = args.range.options(context)?;
    let uses_table_limit = args.limit.is_none() && context.output.format == OutputFormat::Table;
    // One more than is printed, to know whether there are more.
    options.limit = if uses_table_limit { Some(TABLE_LIMIT + 1) } else { args.limit };
    options.reverse = args.reverse || reverse;
    options.keys_only = args.keys_only;
    let columns = if args.keys_only { Columns::Key } else { Columns::Pair };
    let mut pairs = context.output.pairs(columns);
    let source = context.read_source(args.at.at).await?;
    let mut pages = source.scan(options.clone());
    let mut left = if uses_table_limit { TABLE_LIMIT } else { u64::MAX };
    let mut gateway_key = None;
    while let Some(page) = pages.try_next().await? {
        for (key, value) in &page {
            if left == 0 {
                note(&format!("only the first {TABLE_LIMIT} pairs are shown: see --limit"));
                break;
            }
            pairs.push(key, value)?;
            left -= 1;
            if gateway_key.is_none() && key.starts_with(etcd::DEFAULT_PREFIX.as_bytes()) {
                gateway_key = Some(key.clone());
            }
        }
    }
    drop(pages);
    if pairs.finish()? == 0 && args.limit != Some(0) {
        context.note_other_space(args.at.at, Wanted::Range(options)).await;
    }
    if let Some(key) = gateway_key {
        context.note_gateway_data(args.at.at, &key).await;
    }
    Ok(())
}

#[derive(Debug, clap::Args)]
pub(crate) struct Count {
    #[command(flatten)]
    range: Range,
    #[command(flatten)]
    at: ReadTime,
}

/// Scans the keys without their values, and prints their number.
pub(crate) async fn count(context: &mut Context, args: Count) -> Result<(), Failure> {
    let options = ScanOptions { keys_only: true, ..args.range.options(context)? };
    let source = context.read_source(args.at.at).await?;
    let mut pages = source.scan(options.clone());
    let mut count = 0;
    while let Some(page) = pages.try_next().await? {
        count += page.len();
        progress::report_count(count as u64, "keys counted");
    }
    drop(pages);
    context.output.value(&serde_json::json!({ "count": count }), &count.to_string())?;
    if count == 0 {
        context.note_other_space(args.at.at, Wanted::Range(options)).await;
    }
    Ok(())
}

/// Concurrent reads of times to live.
const TTL_READS: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Export {
    #[command(flatten)]
    range: Range,
    /// Keep the remaining time to live of values that expire, as is done without this option
    #[arg(long)]
    ttl: bool,
    #[command(flatten)]
    at: ReadTime,
}

/// Prints the pairs page by page, as JSON lines unless another format is requested. Each page of
/// raw data is linearizable; together they are not a snapshot. Transactional data is one.
pub(crate) async fn export(context: &mut Context, args: Export) -> Result<(), Failure> {
    let options = args.range.options(context)?;
    let output = context.output.with_format(context.options.output.unwrap_or(OutputFormat::Jsonl));
    progress::keep_beside_pipe();
    let (count, summary) = match context.space(args.at.at) {
        Space::Raw => {
            let mut pairs = output.pairs(Columns::PairWithTtl);
            let expiring = export_raw(&context.client().await?, &options, &mut pairs).await?;
            let count = pairs.finish()?;
            let summary =
                format!(", {expiring} of them expire; without transactional data (--txn)");
            (count, summary)
        }
        Space::Transactional => {
            refuse_ttl(args.ttl)?;
            let source = context.read_source(args.at.at).await?;
            let mut pages = source.scan(options.clone());
            // The header with three columns tells `load` that the cells have escapes.
            let is_csv = output.format == OutputFormat::Csv;
            let mut pairs = output.pairs(if is_csv { Columns::PairWithTtl } else { Columns::Pair });
            while let Some(page) = pages.try_next().await? {
                page.iter().try_for_each(|(key, value)| pairs.push(key, value))?;
            }
            (pairs.finish()?, " of one snapshot, without raw data".to_owned())
        }
    };
    note(&format!("{count} pairs{summary}"));
    if count == 0 {
        context.note_other_space(args.at.at, Wanted::Range(options)).await;
    }
    Ok(())
}

/// Prints raw data with their times to live, and returns the number of values that expire.
async fn export_raw(
    client: &Client,
    options: &ScanOptions,
    pairs: &mut Pairs<impl Write>,
) -> Result<u64, Failure> {
    let mut scanner = client.scan_entries(RawCf::Default, options.clone());
    let mut expiring = 0;
    while let Some(page) = scanner.next_page().await? {
        let reads = page.iter().map(|entry| remaining_seconds(client, entry));
        let ttls: Vec<_> = stream::iter(reads).buffered(TTL_READS).try_collect().await?;
        for (entry, ttl_seconds) in page.iter().zip(ttls) {
            // The key has no time to live if it was deleted or has expired since the page was read.
            let Some(ttl_seconds) = ttl_seconds else { continue };
            expiring += u64::from(ttl_seconds > 0);
            pairs.push_with_ttl(&entry.key, &entry.value, ttl_seconds)?;
        }
    }
    Ok(expiring)
}

/// The time to live of an entry; 0 if it does not expire. The store computes it, because the clock
/// of this machine may differ from the one that decides the expiry.
async fn remaining_seconds(client: &Client, entry: &Entry) -> Result<Option<u64>, Failure> {
    match entry.expires_at_ms {
        0 => Ok(Some(0)),
        _ => Ok(client.ttl(entry.key.clone()).await?),
    }
}

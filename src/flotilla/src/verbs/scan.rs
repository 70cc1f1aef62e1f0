//! `scan`, `rscan`, `count` and `export`: read a range of keys, page by page.

use bytes::Bytes;
use client::ScanOptions;
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::context::Context;
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::{Columns, note};
use crate::read_source::ReadSource;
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
    /// Add the remaining time to live of values that expire, which `load` sets again. Slower: it is
    /// read key by key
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
    if args.ttl && !output.is_json() {
        let reason = "--ttl needs -o jsonl or -o json: the other formats have no field for it";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let space = context.space(args.at.at);
    if space == Space::Transactional {
        refuse_ttl(args.ttl)?;
    }
    let source = context.read_source(args.at.at).await?;
    let mut pages = source.scan(options.clone());
    let mut pairs = output.pairs(Columns::Pair);
    let mut expiring = 0_u64;
    while let Some(page) = pages.try_next().await? {
        let ttls = if args.ttl { ttls(&source, &page).await? } else { vec![Some(0); page.len()] };
        for ((key, value), ttl_seconds) in page.iter().zip(ttls) {
            // The key has no time to live if it was deleted or has expired since the page was read.
            let Some(ttl_seconds) = ttl_seconds else { continue };
            expiring += u64::from(ttl_seconds > 0);
            pairs.push_with_ttl(key, value, ttl_seconds)?;
        }
    }
    drop(pages);
    let count = pairs.finish()?;
    note(&match (space, args.ttl) {
        (Space::Transactional, _) => format!("{count} pairs of one snapshot, without raw data"),
        (_, true) => {
            format!("{count} pairs, {expiring} of them expire; without transactional data (--txn)")
        }
        (_, false) => {
            format!("{count} pairs, without times to live (--ttl) and transactional data (--txn)")
        }
    });
    if count == 0 {
        context.note_other_space(args.at.at, Wanted::Range(options)).await;
    }
    Ok(())
}

/// The remaining seconds of each key's value; 0 if it does not expire.
async fn ttls(
    source: &ReadSource<'_>,
    page: &[(Bytes, Bytes)],
) -> Result<Vec<Option<u64>>, Failure> {
    let reads = page.iter().map(|(key, _)| source.ttl(key.clone()));
    Ok(stream::iter(reads).buffered(TTL_READS).try_collect().await?)
}

//! `get` and `mget`: read the values of keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::Map;

use crate::context::Context;
use crate::escape::show;
use crate::failure::Failure;
use crate::output::{insert_bytes, note};
use crate::read_source::ReadSource;
use crate::space::Wanted;
use crate::timestamp_arg::{self, TimestampArg};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Get {
    /// Key
    key: String,
    #[command(flatten)]
    at: ReadTime,
    /// Read transactional data, and print the version and a tab before the value
    #[arg(long)]
    with_version: bool,
}

/// The option `--at` of verbs that read.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ReadTime {
    /// Read transactional data as of this time: 'now', '5m ago', 2026-12-17T20:03:18Z, a
    /// timestamp, or TIMESTAMP@CLUSTER. Raw data has no history
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse)]
    pub(crate) at: Option<TimestampArg>,
}

/// Prints the value, as its bytes unless a terminal or `--output` asks for another form; exit
/// code 3 if the key does not exist.
pub(crate) async fn get(context: &mut Context, args: Get) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    if args.with_version {
        return get_with_version(context, key, args.at.at.or(Some(TimestampArg::Now))).await;
    }
    let value = context.read_source(args.at.at).await?.get(key.clone()).await?;
    let Some(value) = value else { return Err(context.not_found(args.at.at, key).await) };
    if context.output.is_default_for_pipe() {
        let is_shell = context.editor.is_some();
        context.output.stored_value(&value, is_shell)?;
    } else {
        context.output.pair(&key, &value)?;
    }
    context.note_gateway_data(args.at.at, &key).await;
    Ok(())
}

async fn get_with_version(
    context: &mut Context,
    key: Bytes,
    at: Option<TimestampArg>,
) -> Result<(), Failure> {
    context.refuse_with_etcd("--with-version", true)?;
    if context.txn.is_some() {
        return Err(Failure::Usage("--with-version cannot be used in a transaction".to_owned()));
    }
    let ReadSource::Snapshot(snapshot) = context.read_source(at).await? else {
        unreachable!("a read at a time has a snapshot")
    };
    let Some(row) = snapshot.get_row(&key).await? else {
        return Err(context.not_found(at, key).await);
    };
    let mut object = Map::new();
    insert_bytes(&mut object, "key", &row.key);
    insert_bytes(&mut object, "value", &row.value);
    object.insert("version".to_owned(), row.version.to_string().into());
    context.output.value(&object.into(), &format!("{}\t{}", row.version, show(&row.value)))
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Mget {
    /// Keys
    #[arg(required = true)]
    keys: Vec<String>,
    #[command(flatten)]
    at: ReadTime,
}

/// Prints the pairs that exist, in the order of the arguments; exit code 3 if a key does not exist.
pub(crate) async fn mget(context: &mut Context, args: Mget) -> Result<(), Failure> {
    let keys = context.keys(&args.keys)?;
    let requested = keys.len();
    let found = context.read_source(args.at.at).await?.batch_get(keys.clone()).await?;
    context.output.all_pairs(&found)?;
    if found.len() == requested {
        return Ok(());
    }
    note(&format!("{} of {requested} keys found", found.len()));
    let found_keys: BTreeSet<_> = found.iter().map(|(key, _)| key).collect();
    let missing = keys.into_iter().filter(|key| !found_keys.contains(key)).collect();
    context.note_other_space(args.at.at, Wanted::Keys(missing)).await;
    Err(Failure::NotFound(format!("{} keys", requested - found.len())))
}

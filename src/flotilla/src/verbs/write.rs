//! `put`, `mput`, `del`, `append`, `incr` and `cas`: write single keys. Each parses its arguments
//! and calls a [`WriteTarget`](crate::write_target::WriteTarget).

use std::time::Duration;

use bytes::Bytes;
use client::database::Writes;
use serde_json::json;

use super::ttl;
use crate::context::Context;
use crate::failure::Failure;
use crate::options::ValueForm;
use crate::space::Wanted;
use crate::write_target;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Put {
    /// Key
    pub(super) key: String,
    /// Value; outside the shell, a bare - needs --file (stdin) or --literal (a dash)
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    form: ValueForm,
    /// Time to live: 30s, 10m, 2h; then the key is deleted. Only for raw data
    #[arg(long, value_parser = crate::parse::duration, conflicts_with = "if_version")]
    ttl: Option<Duration>,
    #[command(flatten)]
    condition: Condition,
}

#[derive(Clone, Debug, clap::Args)]
struct Condition {
    /// Write transactional data, if the key has this version (see `get --with-version`), or with 0
    /// if it is absent. Prints the new version; exit code 6 if the key has another one
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

/// Commits `writes` if each of their `keys` has a version, and prints the new one.
async fn write_if_version(
    context: &mut Context,
    keys: &[Bytes],
    version: u64,
    writes: &mut Writes,
) -> Result<(), Failure> {
    for key in keys {
        writes.if_version(key, version);
    }
    let version = context.conditional_target().await?.commit(keys, writes).await?.to_string();
    context.output.value(&json!({ "version": version }), &version)
}

pub(crate) async fn put(context: &mut Context, args: Put) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let value = context.value(&args.value, args.form)?;
    if let Some(version) = args.condition.if_version {
        let mut writes = Writes::new();
        writes.put(&key, value);
        return write_if_version(context, &[key], version, &mut writes).await;
    }
    context.refuse_with_etcd("--ttl", args.ttl.is_some())?;
    if context.options.etcd {
        return Ok(context.etcd_keys().await?.put(key, value).await?);
    }
    context.write_target().await?.put(key, value, ttl::seconds(args.ttl)).await
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Mput {
    /// Keys and values alternating, values as for `put`. Atomic within each region; atomic as a
    /// whole only in a transaction or with --txn
    #[arg(required = true, value_name = "KEY VALUE", allow_negative_numbers = true)]
    pub(super) pairs: Vec<String>,
    #[command(flatten)]
    form: ValueForm,
}

pub(crate) async fn mput(context: &mut Context, args: Mput) -> Result<(), Failure> {
    let mut puts = Vec::with_capacity(args.pairs.len() / 2);
    for pair in args.pairs.chunks(2) {
        let [key, value] = pair else {
            return Err(Failure::Usage(format!("the key '{}' has no value", pair[0])));
        };
        let key = context.key(key)?;
        let value = context.value(value, args.form)?;
        puts.push(write_target::Put { key, value, ttl_seconds: 0 });
    }
    context.write_target().await?.put_many(&puts).await
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Del {
    /// Keys; it is no error if one does not exist
    #[arg(required = true)]
    pub(super) keys: Vec<String>,
    #[command(flatten)]
    condition: Condition,
}

pub(crate) async fn del(context: &mut Context, args: Del) -> Result<(), Failure> {
    let keys = context.keys(&args.keys)?;
    if let Some(version) = args.condition.if_version {
        let mut writes = Writes::new();
        for key in &keys {
            writes.delete(key);
        }
        return write_if_version(context, &keys, version, &mut writes).await;
    }
    if context.options.etcd {
        context.etcd_keys().await?.delete(&keys).await?;
    } else {
        context.write_target().await?.delete_many(&keys).await?;
    }
    // A deletion does not tell whether it has missed. In a transaction it costs no request.
    if context.txn.is_none() {
        context.note_other_space(None, Wanted::Keys(keys)).await;
    }
    Ok(())
}

#[derive(Debug, clap::Args)]
pub(crate) struct Append {
    /// Key; if it does not exist, the suffix becomes its value
    key: String,
    /// Value to append, as for `put`
    #[arg(allow_negative_numbers = true)]
    suffix: String,
    #[command(flatten)]
    form: ValueForm,
}

/// Appends, and prints the new length of the value.
pub(crate) async fn append(context: &mut Context, args: Append) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let suffix = context.value(&args.suffix, args.form)?;
    let length = context.write_target().await?.append(key, suffix).await?.to_string();
    context.output.value(&json!({ "length": length }), &length)
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Incr {
    /// Key; its value is a decimal integer of 64 bits, and 0 if it does not exist
    pub(super) key: String,
    /// Number to add; may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    step: i64,
    /// New time to live: 30s, 10m, 2h [default: the value expires when it would have]
    #[arg(long, value_parser = crate::parse::duration)]
    ttl: Option<Duration>,
}

/// Adds the step, and prints the new value as `get` does.
pub(crate) async fn incr(context: &mut Context, args: Incr) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let target = context.write_target().await?;
    let sum = target.increment(key.clone(), args.step, ttl::seconds(args.ttl)).await?;
    context.output.pair(&key, &sum)
}

#[derive(Debug, clap::Args)]
pub(crate) struct Cas {
    /// Key
    key: String,
    /// Expected current value, and the new value; with --absent only the new value, with --delete
    /// only the expected one
    #[arg(
        required = true,
        num_args = 1..=2,
        allow_negative_numbers = true,
        value_names = ["OLD", "NEW"]
    )]
    values: Vec<String>,
    #[command(flatten)]
    form: ValueForm,
    /// Set the value only if the key does not exist
    #[arg(long)]
    absent: bool,
    /// Delete the key if it has the expected value
    #[arg(long, conflicts_with_all = ["absent", "ttl"])]
    delete: bool,
    /// Time to live of the new value: 30s, 10m, 2h
    #[arg(long, value_parser = crate::parse::duration)]
    ttl: Option<Duration>,
}

/// Swaps the value. Exit code 6 if the current value is another one; the message shows it.
pub(crate) async fn cas(context: &mut Context, args: Cas) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let usage = |reason: &str| Err(Failure::Usage(reason.to_owned()));
    let (old, new) = match &args.values[..] {
        [new] if args.absent => (None, Some(new)),
        [old] if args.delete => (Some(old), None),
        _ if args.absent => return usage("cas --absent takes only the new value"),
        _ if args.delete => return usage("cas --delete takes only the expected value"),
        [old, new] => (Some(old), Some(new)),
        _ => return usage("cas needs the expected value and the new one, or --absent or --delete"),
    };
    let old = old.map(|old| context.value(old, args.form)).transpose()?;
    let new = new.map(|new| context.value(new, args.form)).transpose()?;
    let target = context.write_target().await?;
    let outcome = target.swap(key.clone(), old, new, ttl::seconds(args.ttl)).await;
    if let Err(Failure::NotSwapped(None)) = outcome {
        context.note_other_space(None, Wanted::Keys(vec![key])).await;
    }
    outcome
}

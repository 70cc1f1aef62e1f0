//! `ttl`, `expire`, and the option `--ttl` of writes: the time to live of raw values.

use std::time::Duration;

use crate::context::Context;
use crate::failure::Failure;

/// The time to live of a value that does not expire.
const NEVER: &str = "never";

#[derive(Debug, clap::Args)]
pub(crate) struct Ttl {
    /// Key
    key: String,
}

/// Prints the remaining seconds, or `never`; exit code 3 if the key does not exist.
pub(crate) async fn ttl(context: &mut Context, args: Ttl) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let ttl = context.read_source(None).await?.ttl(key.clone()).await?;
    let Some(ttl) = ttl else { return Err(context.not_found(None, key).await) };
    let seconds = (ttl > 0).then_some(ttl);
    let text = seconds.map_or(NEVER.to_owned(), |seconds| seconds.to_string());
    context.output.value(&serde_json::json!({ "ttl_seconds": seconds }), &text)
}

/// The value of `--ttl` in whole seconds, rounded up; 0 (no expiry) if the option was not given.
pub(super) fn seconds(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0))
}

#[derive(Debug, clap::Args)]
pub(crate) struct Expire {
    /// Key of raw data
    key: String,
    /// Time to live from now on: 30s, 10m, 2h, or `never`
    #[arg(value_name = "TTL", value_parser = parse_seconds)]
    ttl_seconds: u64,
}

fn parse_seconds(typed: &str) -> Result<u64, String> {
    let ttl = (typed != NEVER).then(|| crate::parse::duration(typed));
    ttl.transpose().map(seconds)
}

/// Sets the time to live; exit code 3 if the key does not exist.
pub(crate) async fn expire(context: &mut Context, args: Expire) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    match context.write_target().await?.expire(key.clone(), args.ttl_seconds).await? {
        true => Ok(()),
        false => Err(context.not_found(None, key).await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_rounded_up_to_whole_seconds() {
        assert_eq!(seconds(None), 0);
        assert_eq!(seconds(Some(Duration::from_millis(1))), 1);
        assert_eq!(seconds(Some(Duration::from_millis(2000))), 2);
    }
}

//! `begin`.

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg;
use crate::transaction::{OpenTxn, TxnArgs};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The transaction reads the data that was committed before it started, and its own \
                  writes. It does not see raw data. --timeout applies to each of its operations."
)]
pub(crate) struct Args {
    #[command(flatten)]
    txn: TxnArgs,
}

pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    // One whose `begin` has failed is replaced.
    if let Some(txn) = &context.txn
        && !matches!(txn, OpenTxn::Failed { start_ts: 0, .. })
    {
        let start_ts = txn.timestamp();
        let reason = format!("the transaction {start_ts} is open: `commit` or `rollback` first");
        return Err(Failure::Usage(reason));
    }
    let client = context.client().await?;
    let txn = OpenTxn::begin(&client, &args.txn).await?;
    let (timestamp, time) = (txn.timestamp(), timestamp_arg::show(txn.timestamp()));
    note(&match txn {
        OpenTxn::ReadWrite(_) => format!("transaction {timestamp}, started at {time}"),
        OpenTxn::ReadOnly(_) | OpenTxn::Failed { .. } => {
            format!("reading as of {time} ({timestamp})")
        }
    });
    context.txn = Some(txn);
    Ok(())
}

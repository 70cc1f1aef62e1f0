//! `op ls`, `op cancel`, `op history`: the scheduler's operators, each a plan that changes one
//! region in steps.

use proto::flotillapb::CancelOperatorRequest;

use super::format;
use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List running operators
    Ls,
    /// List finished operators with their outcome, newest first
    History {
        /// Maximum number of operators
        #[arg(long, short, default_value_t = 50)]
        limit: u32,
    },
    /// Cancel the operator of a region; steps already done are not undone
    Cancel {
        /// Region id
        region: u64,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let operators = match verb {
        Verb::Ls => admin.operators(false, 0).await?.operators,
        Verb::History { limit } => admin.operators(true, limit).await?.operators,
        Verb::Cancel { region: region_id } => {
            let request = CancelOperatorRequest { region_id, ..Default::default() };
            vec![admin.call(request).await?.operator.unwrap_or_default()]
        }
    };
    context
        .output
        .records(&format::OPERATOR_COLUMNS, operators.iter().map(format::operator).collect())
}

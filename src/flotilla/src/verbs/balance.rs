//! `balance show`, `balance pause`, `balance resume`: the scheduler's balancers, which move regions
//! and leaders automatically.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::{BalanceRequest, Balancer};
use serde_json::json;

use super::format;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::Record;
use crate::parse::duration;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List the balancers, their state and what they have done
    Show,
    /// Pause one balancer, or all
    Pause {
        /// Name from `balance show` [default: all]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        balancer: Option<String>,
        /// Resume automatically after this time: 10m
        #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
        time: Option<Duration>,
    },
    /// Resume one balancer, or all
    Resume {
        /// Name from `balance show` [default: all]
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        balancer: Option<String>,
    },
}

/// Runs the verb, and prints the state of the balancers afterwards.
pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let (action, balancer, time) = match verb {
        Verb::Show => (Action::Show, None, None),
        Verb::Pause { balancer, time } => (Action::Pause, balancer, time),
        Verb::Resume { balancer } => (Action::Resume, balancer, None),
    };
    let admin = context.admin().await?;
    let request = BalanceRequest {
        action: action as i32,
        balancer: balancer.unwrap_or_default(),
        pause_ms: time.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        ..Default::default()
    };
    let balancers = admin.call(request).await?.balancers;
    let header = ["balancer", "state", "running", "made", "sees"];
    context.output.records(&header, balancers.iter().map(record).collect())
}

fn record(balancer: &Balancer) -> Record {
    let state = match (balancer.paused, balancer.paused_ms_left) {
        (false, _) => "on".to_owned(),
        (true, 0) => "paused".to_owned(),
        (true, left) => format!("paused for {}", format::duration(left)),
    };
    let cells = vec![
        balancer.name.clone(),
        state,
        balancer.operators_running.to_string(),
        balancer.operators_made.to_string(),
        balancer.view.clone(),
    ];
    let json = json!({
        "name": balancer.name,
        "paused": balancer.paused,
        "paused_ms_left": balancer.paused_ms_left.to_string(),
        "operators_running": balancer.operators_running.to_string(),
        "operators_made": balancer.operators_made.to_string(),
        "view": balancer.view,
    });
    Record { cells, json }
}

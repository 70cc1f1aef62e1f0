//! `members` and `scheduler remove|recover`: list and change the group of schedulers.

mod recover;

use admin::Deadline;
use clap::builder::NonEmptyStringValueParser;
use client::MemberStatus;
use proto::pdpb::{Member, MemberState};
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Record, note};
use crate::progress::ReportingClock;
use crate::verbs::wait;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SchedulerCommand {
    /// Build the records of lost schedulers from the stores; a dry run without --yes
    Recover(recover::Args),
    /// Remove a scheduler from its group permanently; one is added by starting it with --join
    Remove(Remove),
}

pub(crate) async fn run(context: &mut Context, command: SchedulerCommand) -> Result<(), Failure> {
    match command {
        SchedulerCommand::Recover(args) => recover::run(context, args).await,
        SchedulerCommand::Remove(args) => remove(context, args).await,
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Name of the scheduler, as `members` shows it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    wait: wait::Args,
}

async fn remove(context: &mut Context, args: Remove) -> Result<(), Failure> {
    let Remove { name, yes, wait } = args;
    let admin = context.admin().await?;
    let members = admin.members().await?.members;
    // An earlier member of the same name is leaving already.
    let Some(member) = members.iter().rfind(|member| member.name == name) else {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        return Err(Failure::NotFound(format!("scheduler {name}; there are {}", names.join(", "))));
    };
    let question = format!("This ends scheduler {name}; its data directory cannot be used again.");
    context.confirm(yes, &question)?;
    let member_id = member.member_id;
    admin.remove_member(member_id).await?;
    let mut state = "leaving";
    if let Some(timeout) = wait.timeout() {
        admin.await_member_removal(member_id, &Deadline::after(&ReportingClock, timeout)).await?;
        state = "removed";
    }
    if members.len() == 3 {
        note("two schedulers survive no failure: add one with `flotilla scheduler --join`");
    }
    let json = json!({ "id": member_id.to_string(), "name": name, "state": state });
    context.output.value(&json, &format!("scheduler {name} is {state}"))
}

/// Prints the schedulers with their roles, unreachable ones included.
pub(crate) async fn members(context: &mut Context) -> Result<(), Failure> {
    let members = context.client().await?.members().await?;
    let listed = context.admin().await?.members().await?.members;
    let record = |member: MemberStatus| Record {
        cells: member_cells(&member, &listed),
        json: member_json(&member, &listed),
    };
    let records = members.into_iter().map(record).collect();
    context.output.records(&MEMBER_COLUMNS, records)
}

/// The columns of [`member_cells`].
pub(super) const MEMBER_COLUMNS: [&str; 4] = ["scheduler", "name", "address", "role"];

/// `joining` or `leaving`, if the scheduler's list says so.
fn change(member: &MemberStatus, listed: &[Member]) -> Option<&'static str> {
    match listed.iter().find(|listed| listed.member_id == member.id)?.state() {
        MemberState::Voter => None,
        MemberState::Joining => Some("joining"),
        MemberState::Leaving => Some("leaving"),
    }
}

pub(super) fn member_cells(member: &MemberStatus, listed: &[Member]) -> Vec<String> {
    let urls = member.client_urls.join(" ");
    let role = match change(member, listed) {
        Some(change) => format!("{}, {change}", member.role()),
        None => member.role().to_owned(),
    };
    vec![member.id.to_string(), member.name.clone(), urls, role]
}

pub(super) fn member_json(member: &MemberStatus, listed: &[Member]) -> Value {
    json!({
        "id": member.id.to_string(),
        "name": member.name,
        "client_urls": member.client_urls,
        "leads": member.leads,
        "state": change(member, listed).unwrap_or("voter"),
        "reachable": member.silence.is_none(),
    })
}

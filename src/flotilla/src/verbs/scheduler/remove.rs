//! `scheduler remove`: takes a member out of the group of schedulers.

use clap::builder::NonEmptyStringValueParser;
use proto::flotillapb::RemoveMemberRequest;
use serde_json::json;

use crate::admin::Operations;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::verbs::wait::{self, Deadline};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// Name of the scheduler, as `members` shows it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    wait: wait::Args,
}

pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let Args { name, yes, wait } = args;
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
    let request = RemoveMemberRequest { header: admin.header(), member_id };
    admin.call(|mut client: Operations| async move { client.remove_member(request).await }).await?;
    let mut state = "leaving";
    if let Some(deadline) = wait.timeout().map(Deadline::after) {
        loop {
            // No member answers while the leadership moves.
            if let Ok(now) = admin.members().await
                && now.members.iter().all(|member| member.member_id != member_id)
            {
                break;
            }
            deadline.next_poll(|| format!("scheduler {name} is still leaving")).await?;
        }
        state = "removed";
    }
    if members.len() == 3 {
        note("two schedulers survive no failure: add one with `flotilla scheduler --join`");
    }
    let json = json!({ "id": member_id.to_string(), "name": name, "state": state });
    context.output.value(&json, &format!("scheduler {name} is {state}"))
}

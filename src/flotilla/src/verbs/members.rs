//! `members`: the schedulers of the cluster.

use client::MemberStatus;
use proto::pdpb::{Member, MemberState};
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::Record;

/// Prints the schedulers with their roles, unreachable ones included.
pub(crate) async fn run(context: &mut Context) -> Result<(), Failure> {
    let members = context.client().await?.members().await?;
    let listed = context.admin().await?.members().await?.members;
    let record = |member: MemberStatus| Record {
        cells: cells(&member, &listed),
        json: json_of(&member, &listed),
    };
    let records = members.into_iter().map(record).collect();
    context.output.records(&HEADER, records)
}

/// The columns of [`cells`].
pub(super) const HEADER: [&str; 4] = ["scheduler", "name", "address", "role"];

/// `joining` or `leaving`, if the scheduler's list says so.
fn change(member: &MemberStatus, listed: &[Member]) -> Option<&'static str> {
    match listed.iter().find(|listed| listed.member_id == member.id)?.state() {
        MemberState::Voter => None,
        MemberState::Joining => Some("joining"),
        MemberState::Leaving => Some("leaving"),
    }
}

pub(super) fn cells(member: &MemberStatus, listed: &[Member]) -> Vec<String> {
    let urls = member.client_urls.join(" ");
    let role = match change(member, listed) {
        Some(change) => format!("{}, {change}", member.role()),
        None => member.role().to_owned(),
    };
    vec![member.id.to_string(), member.name.clone(), urls, role]
}

pub(super) fn json_of(member: &MemberStatus, listed: &[Member]) -> Value {
    json!({
        "id": member.id.to_string(),
        "name": member.name,
        "client_urls": member.client_urls,
        "leads": member.leads,
        "state": change(member, listed).unwrap_or("voter"),
        "reachable": member.silence.is_none(),
    })
}

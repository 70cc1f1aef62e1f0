//! `node ls` and `node remove`: the machines of a cluster.

use std::time::Duration;

use admin::Deadline;
use admin::nodes::machines::{absences, find};
use proto::internalpb::{DomainView, MachineView, Machines};
use serde_json::{Value, json};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::parse::duration;
use crate::progress::ReportingClock;

/// With fewer stores, a cluster survives no failure.
const SAFE_STORES_MIN: usize = 3;
const COLUMNS: [&str; 9] =
    ["name", "address", "state", "store", "scheduler", "regions", "version", "labels", "may fail"];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List the machines of the cluster, and whether each may fail now
    #[command(visible_alias = "list")]
    Ls,
    /// Move the data and the scheduler of a node to the others, and remove it, whether it runs or
    /// not
    Remove {
        /// The name of the node, or its address
        #[arg(value_name = "NODE")]
        node: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Wait no longer than this; the removal goes on without the command
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
        wait: Duration,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Ls => list(context).await,
        Verb::Remove { node, yes, wait } => remove(context, &node, yes, wait).await,
    }
}

async fn machines(context: &mut Context) -> Result<Machines, Failure> {
    let status = context.client().await?.status().await?;
    Ok(context.admin().await?.machines(absences(&status)).await?)
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let listed = machines(context).await?;
    if context.output.is_json() {
        return context.output.value(&json_of(&listed), "");
    }
    context.output.rows(&COLUMNS, &listed.machines.iter().map(cells).collect::<Vec<_>>())?;
    tolerance(&listed).iter().for_each(|line| note(line));
    Ok(())
}

fn cells(machine: &MachineView) -> Vec<String> {
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let of_store = |number: u64| (machine.store_id != 0).then(|| number.to_string());
    let labels: Vec<_> =
        machine.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    vec![
        machine.name.clone(),
        or_dash(machine.address.clone()),
        machine.state.clone(),
        or_dash(of_store(machine.store_id).unwrap_or_default()),
        or_dash(machine.scheduler.clone()),
        or_dash(of_store(machine.regions).unwrap_or_default()),
        or_dash(machine.version.clone()),
        or_dash(labels.join(",")),
        if machine.needed_for.is_empty() { "yes" } else { "no" }.to_owned(),
    ]
}

/// Ids are strings, because JSON numbers lose the low bits of a u64.
pub(super) fn json_of(listed: &Machines) -> Value {
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let machine = |machine: &MachineView| {
        json!({
            "name": machine.name,
            "address": machine.address,
            "is_node": machine.is_node,
            "state": machine.state,
            "store": (machine.store_id != 0).then(|| machine.store_id.to_string()),
            "scheduler": text(&machine.scheduler),
            "regions": machine.regions,
            "version": text(&machine.version),
            "labels": machine.labels,
            "may_fail": machine.needed_for.is_empty(),
            "needed_for": text(&machine.needed_for),
        })
    };
    let domain = |domain: &DomainView| {
        json!({
            "label": domain.label,
            "value": domain.value,
            "may_fail": domain.needed_for.is_empty(),
            "needed_for": text(&domain.needed_for),
        })
    };
    json!({
        "machines": listed.machines.iter().map(machine).collect::<Value>(),
        "domains": listed.domains.iter().map(domain).collect::<Value>(),
    })
}

/// Says which machines may fail, and which values of each location label.
pub(super) fn tolerance(listed: &Machines) -> Vec<String> {
    let machines = listed.machines.iter().map(|one| (&one.name[..], &one.needed_for[..]));
    let mut lines = vec![tolerance_of("machine", machines.collect())];
    for domains in listed.domains.chunk_by(|one, next| one.label == next.label) {
        let needs = domains.iter().map(|one| (&one.value[..], &one.needed_for[..]));
        lines.push(tolerance_of(&domains[0].label, needs.collect()));
    }
    lines
}

/// `needs` has each name with what would stop without it.
fn tolerance_of(kind: &str, mut needs: Vec<(&str, &str)>) -> String {
    let count = needs.len();
    needs.retain(|(_, need)| !need.is_empty());
    let Some(&(first, need)) = needs.first() else { return format!("any one {kind} may fail") };
    let names: Vec<&str> = needs.iter().map(|(name, _)| *name).collect();
    match needs.len() == count {
        true => format!("no {kind} may fail: without {first}, {need}"),
        false => {
            format!("any one {kind} may fail, except {}: without {first}, {need}", names.join(", "))
        }
    }
}

async fn remove(
    context: &mut Context,
    typed: &str,
    yes: bool,
    wait: Duration,
) -> Result<(), Failure> {
    let listed = machines(context).await?.machines;
    let leaving = find(&listed, typed)?;
    let address = &leaving[0].address;
    let shown = if address.is_empty() { &leaving[0].name } else { address };
    let is_left =
        |one: &&MachineView| one.store_id != 0 && one.state == "up" && !leaving.contains(one);
    let leaves_too_few = listed.iter().filter(is_left).count() < SAFE_STORES_MIN;
    let risk = if leaves_too_few { " The cluster then survives no failure." } else { "" };
    let action =
        format!("This ends the node at {shown}; its data directory cannot be used again.{risk}");
    context.confirm(yes, &action)?;

    // The user may have taken long to confirm.
    let status = context.client().await?.status().await?;
    let admin = context.admin().await?;
    let deadline = Deadline::after(&ReportingClock, wait);
    for machine in &leaving {
        if machine.store_id == 0 {
            admin.remove_member(machine.member_id).await?;
            admin.await_member_removal(machine.member_id, &deadline).await?;
        } else {
            admin.remove_node(machine.store_id, absences(&status)).await?;
            admin.await_node_removal(machine.store_id, &deadline).await?;
        }
    }
    if leaves_too_few {
        note("the cluster now survives no failure: add a node with `flotilla node --join`");
    }
    let json = json!({ "address": address, "state": "removed" });
    context.output.value(&json, &format!("node {shown} is removed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_says_which_machines_may_fail() {
        let line = |needs: &[(&str, &str)]| tolerance_of("zone", needs.to_vec());
        assert_eq!(line(&[("a", ""), ("b", "")]), "any one zone may fail");
        assert_eq!(line(&[("a", "x"), ("b", "y")]), "no zone may fail: without a, x");
        assert_eq!(
            line(&[("a", ""), ("b", "x"), ("c", "y")]),
            "any one zone may fail, except b, c: without b, x"
        );
    }
}

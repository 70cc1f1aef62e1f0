//! `recover` without a subcommand: the command line of [`recovery::nodes`].

use proto::metapb::Store;
use recovery::majority;
use recovery::nodes::{Loss, Schedulers};

use super::print;
use crate::context::Context;
use crate::endpoints;
use crate::failure::Failure;
use crate::output::note;
use crate::progress::ReportingClock;

pub(super) async fn run(context: &Context, yes: bool) -> Result<(), Failure> {
    let endpoints = endpoints::discover(&context.options.endpoints);
    let security = endpoints::security(&context.options)?;
    let mut loss = Box::pin(Loss::survey(&endpoints, &security, &ReportingClock)).await?;
    if !loss.is_disaster() {
        note(
            "The schedulers and all regions have their majorities: nothing to recover. `flotilla \
             node remove` removes a node that is gone for good.",
        );
        return Ok(());
    }
    note(&format!("These answer: {}.", names(&loss.survivors)));
    if !yes && !majority::is_empty(&loss.plan) {
        print::plan(context, &loss.plan)?;
    }
    let action = describe(&loss);
    context.confirm(yes, &action)?;
    if yes {
        note(&action);
    } else {
        // The user may have taken long to confirm.
        let confirmed = (loss.schedulers, loss.lost_ids());
        loss = Box::pin(Loss::survey(&endpoints, &security, &ReportingClock)).await?;
        if (loss.schedulers, loss.lost_ids()) != confirmed {
            let reason = "other nodes answer now, and nothing was changed: repeat the command";
            return Err(Failure::refused(reason));
        }
    }

    let recovery = async {
        loss.replace_schedulers(&ReportingClock).await?;
        note("the schedulers serve");
        let note_executed = |store| note(&format!("store {store} has executed the plan"));
        Ok::<_, Failure>(loss.recover_regions(&ReportingClock, &note_executed).await?)
    };
    print::plan(context, &Box::pin(recovery).await?)?;
    note("All regions serve. Add new nodes with --join; the lost ones must return empty.");
    Ok(())
}

fn names(stores: &[Store]) -> String {
    let name = |store: &Store| format!("store {} at {}", store.id, store.address);
    stores.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// What the user agrees to.
fn describe(loss: &Loss) -> String {
    let mut sentences = Vec::new();
    // A store without an address has been replaced by an empty node, and was lost before.
    let mut silent = loss.lost.clone();
    silent.retain(|store| !store.address.is_empty());
    if !silent.is_empty() {
        sentences.push(format!(
            "These do not answer, and must never start with their data again: {}.",
            names(&silent)
        ));
    }
    if loss.schedulers == Schedulers::Lost {
        let sentence = "The schedulers have no leader. The surviving nodes restart with new ones, \
                        and no earlier scheduler must start again.";
        sentences.push(sentence.to_owned());
    } else if loss.schedulers == Schedulers::Replaced {
        sentences.push("The new schedulers get their records from the stores.".to_owned());
    }
    sentences.push(match majority::is_empty(&loss.plan) {
        true => "Every region has a majority, so no data are lost.".to_owned(),
        false => print::summary(&loss.plan),
    });
    sentences.join(" ")
}

//! `recover plan|apply|show`: the command line of [`recovery::majority`]. Without a
//! subcommand, the module `nodes` runs the whole recovery.

mod nodes;
mod print;

use admin::{Admin, text};
use recovery::majority::{self, ApplyError, Recovery, Survey};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::progress::ReportingClock;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Show which peer would be kept for each range without a majority, and what would be lost
    Plan(Lost),
    /// Carry a plan out; if it is interrupted, repeat the command
    Apply {
        #[command(flatten)]
        lost: Lost,
        /// The id that `recover plan` has printed
        #[arg(long, value_name = "ID", value_parser = plan_id)]
        plan: u32,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Show the records of earlier recoveries
    Show,
}

#[derive(Debug, clap::Args)]
struct Lost {
    /// Ids of the stores that will never return, separated by commas
    #[arg(long, value_name = "STORE", value_delimiter = ',', required = true)]
    lost: Vec<u64>,
}

fn plan_id(typed: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(typed, 16).map_err(|_| "a plan id has eight hex digits")
}

impl From<ApplyError> for Failure {
    fn from(error: ApplyError) -> Failure {
        match error {
            ApplyError::Outdated { .. } => Failure::refused(error.to_string()),
            ApplyError::Failed(error) => error.into(),
        }
    }
}

pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let Some(verb) = args.verb else { return nodes::run(context, args.yes).await };
    let admin = context.admin().await?;
    let recovery = |lost| Recovery { cluster: &admin, clock: &ReportingClock, lost };
    match &verb {
        Verb::Plan(Lost { lost }) => plan(context, recovery(lost)).await,
        Verb::Apply { lost, plan, yes } => {
            apply(context, recovery(&lost.lost), *plan, *yes || args.yes).await
        }
        Verb::Show => show(context, &admin).await,
    }
}

async fn plan(context: &Context, recovery: Recovery<'_>) -> Result<(), Failure> {
    let survey = recovery.survey().await?;
    note_unfinished(&survey);
    let plan = recovery.plan(&survey)?;
    print::plan(context, &plan)?;
    if majority::is_empty(&plan) {
        note(
            "Every region has a majority: nothing to recover. `flotilla store remove N --lost` \
              replaces the peers of a lost store.",
        );
    } else {
        let summary = print::summary(&plan);
        let command = apply_command(recovery.lost, plan.id);
        note(&format!("{summary}\nNothing was changed. To carry it out: {command}"));
    }
    Ok(())
}

async fn apply(
    context: &Context,
    recovery: Recovery<'_>,
    id: u32,
    yes: bool,
) -> Result<(), Failure> {
    let prepared = recovery.prepare(id).await?;
    let action = match prepared.is_begun {
        true => format!("This completes the recovery {id:08x}."),
        false => print::summary(&prepared.plan),
    };
    context.confirm(yes, &action)?;
    let note_executed = |store| note(&format!("store {store} has executed the plan"));
    let plan = recovery.apply(prepared, &note_executed).await?;
    print::plan(context, &plan)?;
    recovery.wait_until_served(&plan).await?;
    note("All regions serve. The scheduler adds copies as far as there are stores.");
    Ok(())
}

async fn show(context: &Context, admin: &Admin) -> Result<(), Failure> {
    let note_failure = |error| note(&format!("! its records are not shown: {error}"));
    let survey = Survey::of_reachable(admin, &note_failure).await?;
    note_unfinished(&survey);
    print::records(context, &survey.executed())
}

fn note_unfinished(survey: &Survey) {
    for (store, fence) in survey.unfinished() {
        let command = apply_command(&fence.lost_store_ids, fence.plan_id);
        note(&format!("! a recovery is unfinished on store {store}: repeat `{command}`"));
    }
}

fn apply_command(lost: &[u64], id: u32) -> String {
    format!("flotilla recover apply --lost {} --plan {id:08x}", text::ids(lost))
}

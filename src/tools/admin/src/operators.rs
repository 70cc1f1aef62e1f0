//! Waits for operators of the scheduler.
//!
//! All operators of a request are polled together until they have ended. If the scheduler no longer
//! knows one, the scheduler's leader has changed and the operator is lost; the new leader's
//! checkers complete or undo a partial change.

use std::collections::BTreeMap;

use proto::flotillapb::{Operator, OperatorState};

use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::Admin;

/// Polls without a trace of an operator before it counts as lost.
const MISSING_POLLS_MAX: u32 = 10;

/// What happens during a wait.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// Some operators still run.
    Progress {
        /// The finished steps of all operators.
        steps_done: u64,
        /// The region of the first operator that runs.
        region_id: u64,
        /// The current step of that operator.
        step: &'a str,
    },
    /// The scheduler no longer knows the operator with this id.
    Lost(u64),
}

/// Returns the operators once all have ended, successfully or not.
pub async fn wait_for_end(
    admin: &Admin,
    mut operators: Vec<Operator>,
    deadline: Deadline<'_>,
    on_event: &dyn Fn(Event<'_>),
) -> Result<Vec<Operator>, Error> {
    let mut missing_polls = vec![0; operators.len()];
    while let Some(first) = operators.iter().find(|operator| is_running(operator)) {
        let id = first.operator_id;
        let step = first.steps.get(first.step as usize).unwrap_or(&first.description);
        let steps_done = operators.iter().map(|operator| u64::from(operator.step)).sum();
        on_event(Event::Progress { steps_done, region_id: first.region_id, step });
        let state = || format!("operator {id} is at step '{step}' and continues in the background");
        deadline.next_poll(state).await?;

        let mut known = list(admin, false).await?;
        if operators.iter().any(|own| is_running(own) && !known.contains_key(&own.operator_id)) {
            known.extend(list(admin, true).await?);
        }
        let polled = operators.iter_mut().zip(&mut missing_polls);
        for (operator, missing_polls) in polled.filter(|(operator, _)| is_running(operator)) {
            match known.remove(&operator.operator_id) {
                Some(found) => {
                    *operator = found;
                    *missing_polls = 0;
                }
                None if *missing_polls < MISSING_POLLS_MAX => *missing_polls += 1,
                None => {
                    on_event(Event::Lost(operator.operator_id));
                    operator.set_state(OperatorState::Overtaken);
                    "its outcome is unknown, see `region show`".clone_into(&mut operator.reason);
                }
            }
        }
    }
    Ok(operators)
}

fn is_running(operator: &Operator) -> bool {
    operator.state() == OperatorState::Running
}

/// The running or the finished operators, by id.
async fn list(admin: &Admin, history: bool) -> Result<BTreeMap<u64, Operator>, Error> {
    let operators = admin.operators(history, 0).await?.operators;
    Ok(operators.into_iter().map(|found| (found.operator_id, found)).collect())
}

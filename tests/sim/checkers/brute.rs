//! Linearizability by brute force, to test the other checkers: tries every order of the operations,
//! with and without each unknown one.

use super::history::Operation;
use super::wgl::Model;

/// Whether some order of `history` respects real time and `model`. Takes exponential time.
///
/// # Panics
/// If there are more than 12 operations.
pub fn is_linearizable<M: Model>(model: &M, history: &[Operation<M::Action>]) -> bool {
    assert!(history.len() <= 12, "{} operations are too many for brute force", history.len());
    let mut placed = vec![false; history.len()];
    place_next(model, history, &mut placed, &model.initial())
}

fn place_next<M: Model>(
    model: &M,
    history: &[Operation<M::Action>],
    placed: &mut [bool],
    state: &M::State,
) -> bool {
    if history.iter().zip(placed.iter()).all(|(op, done)| *done || op.is_unknown()) {
        return true;
    }
    for index in 0..history.len() {
        let may_come_next = !placed[index]
            && history
                .iter()
                .zip(placed.iter())
                .all(|(other, done)| *done || other.responded >= history[index].invoked);
        if !may_come_next {
            continue;
        }
        if let Some(after) = model.step(state, &history[index].action) {
            placed[index] = true;
            if place_next(model, history, placed, &after) {
                return true;
            }
            placed[index] = false;
        }
    }
    false
}

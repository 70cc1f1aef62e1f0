//! The note about a store that would be faster with a larger memory budget.

use admin::text;

use crate::facts::Server;

/// A burst of writes causes shorter stalls with any budget.
const STALLED_PERCENT_MIN: u64 = 10;
/// Fewer reads of files take only a small part of a core.
const CACHE_MISSES_PER_SECOND_MIN: u64 = 2000;

pub(super) fn budget_note(store: &Server) -> Option<String> {
    let stalled_percent = store.metric("engine_stalled_percent")?;
    let misses = store.metric("engine_cache_misses_per_second")?;
    let mut signs = Vec::new();
    if stalled_percent >= STALLED_PERCENT_MIN {
        signs.push(format!(
            "writes waited for flushes and compactions {stalled_percent} % of the time"
        ));
    }
    if misses >= CACHE_MISSES_PER_SECOND_MIN {
        signs.push(format!("{misses} reads a second missed the cache"));
    }
    if signs.is_empty() {
        return None;
    }

    let name = &store.name;
    let signs = signs.join(", and ");
    let memory = text::size(store.metric("engine_budget_bytes")?);
    let remedy = match store.metric("engine_budget_capped") {
        Some(1) => {
            "Enlarge its disk and restart it: they get at most a fiftieth of its share of the disk"
        }
        _ => "Raise `memory_budget_bytes` if the machine has memory to spare",
    };
    Some(format!(
        "memory limits {name}: in the last minute, {signs}. Its cache and memtables have \
         {memory}. {remedy}"
    ))
}

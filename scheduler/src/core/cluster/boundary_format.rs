//! Decides when regions may get boundaries that are not memcomparable encodings.
//!
//! Stores of earlier releases ignore a split at such a boundary, and their schedulers reject the
//! regions that result. So the first one is allowed only when every store and every scheduler has
//! said that it knows them. From then on the records have a format that earlier schedulers refuse
//! to load, and earlier stores cannot register. A cluster that needs no such boundary stays as it
//! is.

use proto::boundary::FORMAT_ANY_BYTES;
use proto::metapb;

use super::store::StoreInfo;
use crate::core::record::{Change, FORMAT_ANY_BOUNDARY, Record};
use crate::core::{Error, Scheduler};

/// A scheduler of an earlier release drops the format from a store's record, but a store also
/// reports it in its heartbeats.
fn knows_any_boundary(store: &StoreInfo) -> bool {
    let reported = store.stats.as_ref().map_or(0, |stats| stats.boundary_format);
    store.meta.boundary_format.max(reported) >= FORMAT_ANY_BYTES
}

impl Scheduler {
    /// Allows any boundary once the change is applied, or names the servers that prevent it.
    /// `unknown_members` names the schedulers that have not said that they know such boundaries.
    pub fn allow_any_boundary(&self, unknown_members: &[String]) -> Result<Change, Error> {
        let mut change = Change::default();
        if self.allows_any_boundary {
            return Ok(change);
        }
        let stores = self.stores.iter().filter(|store| !store.is_tombstone());
        let stores = stores.filter(|store| !knows_any_boundary(store));
        let stores = stores.map(|store| format!("store {}", store.id()));
        let members = unknown_members.iter().map(|name| format!("scheduler {name}"));
        let in_the_way = stores.chain(members).collect::<Vec<_>>().join(", ");
        if !in_the_way.is_empty() {
            return Err(Error::Refused(format!(
                "a split between these keys needs the current release on all servers; upgrade, \
                 start or remove {in_the_way}"
            )));
        }
        change.put(Record::Format(FORMAT_ANY_BOUNDARY));
        Ok(change)
    }

    /// Refuses a store that would not understand the regions.
    pub(super) fn check_boundary_format(&self, store: &metapb::Store) -> Result<(), Error> {
        if self.allows_any_boundary && store.boundary_format < FORMAT_ANY_BYTES {
            return Err(Error::Refused(format!(
                "store {} runs a release that does not know the region boundaries of this \
                 cluster: upgrade it",
                store.id
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proto::pdpb::StoreStats;

    use super::*;
    use crate::core::Config;

    const NOW_MS: u64 = 1_000;

    fn register(core: &mut Scheduler, id: u64, boundary_format: u32) -> Result<(), Error> {
        let address = format!("store{id}:1");
        let store = metapb::Store { id, address, boundary_format, ..Default::default() };
        core.put_store(store, NOW_MS).map(|change| core.apply(change, NOW_MS))
    }

    fn core() -> Scheduler {
        let (mut core, opening) = Scheduler::open(Config::default(), vec![], 7, NOW_MS).unwrap();
        core.apply(opening, NOW_MS);
        register(&mut core, 1, FORMAT_ANY_BYTES).unwrap();
        core
    }

    #[test]
    fn every_server_that_is_in_the_way_is_named() {
        let mut core = core();
        register(&mut core, 2, 0).unwrap();
        let refusal = core.allow_any_boundary(&["b".to_owned()]).unwrap_err().to_string();
        assert!(refusal.ends_with("remove store 2, scheduler b"), "{refusal}");
        let stats =
            StoreStats { store_id: 2, boundary_format: FORMAT_ANY_BYTES, ..Default::default() };
        core.store_heartbeat(stats, NOW_MS).unwrap();
        assert!(core.allow_any_boundary(&["b".to_owned()]).is_err());
        assert!(core.allow_any_boundary(&[]).is_ok());
    }

    #[test]
    fn afterwards_earlier_stores_are_refused_and_absent_schedulers_do_not_matter() {
        let mut core = core();
        let change = core.allow_any_boundary(&[]).unwrap();
        let mut records = change.puts.clone();
        records.push(Record::ClusterId(7));
        core.apply(change, NOW_MS);
        let (restarted, _) = Scheduler::open(Config::default(), records, 0, NOW_MS).unwrap();
        for mut core in [core, restarted] {
            assert_eq!(core.allow_any_boundary(&["b".to_owned()]), Ok(Change::default()));
            assert!(matches!(register(&mut core, 2, 0), Err(Error::Refused(_))));
            assert_eq!(register(&mut core, 2, FORMAT_ANY_BYTES), Ok(()));
        }
    }
}

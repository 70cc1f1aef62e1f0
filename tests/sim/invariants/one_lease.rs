//! I8 (Raft thesis §6.4.1): no store can read a key by its lease once a later leader exists.
//!
//! A lease may lapse and come back, so the later leaders are remembered even after their end. A
//! leader is later if it has a higher term in the same region, or serves a later version of any
//! region with some of the same keys.

use super::Failure;
use super::disks::overlap;
use proto::metapb::Region;
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Debug, Default)]
pub struct OneLease {
    /// The highest term in which each region has had a leader.
    terms: BTreeMap<u64, u64>,
    /// The latest version of each region that a leader has served.
    versions: BTreeMap<u64, u64>,
    /// All those versions, in the order in which they were first served.
    served: Vec<Rc<Region>>,
    /// With how many of them a lease has been compared, by its region and version.
    compared: BTreeMap<(u64, u64), usize>,
}

fn version(region: &Region) -> u64 {
    region.region_epoch.unwrap_or_default().version
}

impl OneLease {
    /// Notes a leader. Returns whether it is later than all before.
    pub fn elected(&mut self, region: u64, term: u64) -> bool {
        let highest = self.terms.entry(region).or_default();
        std::mem::replace(highest, term.max(*highest)) < term
    }

    /// Notes that a leader serves `region`. Returns whether that version is later than all before.
    pub fn serves(&mut self, region: &Rc<Region>) -> bool {
        let is_later = self.versions.get(&region.id).is_none_or(|last| *last < version(region));
        if is_later {
            self.versions.insert(region.id, version(region));
            self.served.push(region.clone());
        }
        is_later
    }

    /// The number of regions that have had a leader.
    pub fn region_count(&self) -> usize {
        self.terms.len()
    }

    /// Checks the term in which `store` holds a lease of a region.
    pub fn check_term(&self, store: usize, region: u64, term: u64) -> Result<(), Failure> {
        match self.terms.get(&region).filter(|highest| **highest > term) {
            None => Ok(()),
            Some(later) => Err(failure(store, region, &format!("term {later} has a leader"))),
        }
    }

    /// Checks the keys of a region of which `store` holds a lease.
    pub fn check_keys(&mut self, store: usize, held: &Region) -> Result<(), Failure> {
        let has_taken_over = |other: &&Rc<Region>| {
            other.id != held.id && version(other) > version(held) && overlap(other, held)
        };
        let compared = self.compared.insert((held.id, version(held)), self.served.len());
        match self.served[compared.unwrap_or(0)..].iter().find(has_taken_over) {
            None => Ok(()),
            Some(later) => {
                Err(failure(store, held.id, &format!("region {} serves its keys", later.id)))
            }
        }
    }
}

pub fn failure(store: usize, region: u64, objection: &str) -> Failure {
    let what = format!("store {} holds a lease of region {region}, though {objection}", store + 1);
    Failure::new("I8 one lease holder", what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use proto::metapb::RegionEpoch;

    fn region(id: u64, version: u64, start: &'static str, end: &'static str) -> Rc<Region> {
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version });
        let start_key = start.into();
        Rc::new(Region { id, region_epoch, start_key, end_key: end.into(), peers: Vec::new() })
    }

    #[test]
    fn a_lease_of_an_earlier_term_or_of_the_undivided_region_is_detected() {
        let mut checker = OneLease::default();
        assert!(checker.elected(2, 7) && !checker.elected(2, 6));
        assert_fails(checker.check_term(0, 2, 6), "I8 one lease holder");
        assert_eq!(checker.check_term(0, 2, 7), Ok(()));
        assert!(checker.serves(&region(3, 3, "m", "")));
        assert_fails(checker.check_keys(0, &region(2, 1, "", "")), "I8 one lease holder");
        assert_eq!(checker.check_keys(0, &region(2, 2, "", "m")), Ok(()));
    }
}

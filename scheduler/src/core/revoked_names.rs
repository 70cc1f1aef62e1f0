//! The names whose certificates no server admits. They are a part of the record of the settings, so
//! they survive the loss of the schedulers.

use std::collections::BTreeSet;

use proto::flotillapb::Settings;
use proto::internalpb::RevokeResponse;
use security::IRREVOCABLE_NAMES;

use super::error::{check_length, refused};
use super::{Change, Error, Record, Scheduler};

/// Every heartbeat of a store or gateway carries all names.
const NAMES_MAX: usize = 1000;
/// X.509 limits a common name to 64 characters.
const NAME_BYTES_MAX: usize = 64;

impl Scheduler {
    /// Revokes all of these names or none, and returns all that are revoked.
    pub fn revoke(&self, names: &[String]) -> Result<(Change, RevokeResponse), Error> {
        for name in names {
            check_length("name", name, 1..=NAME_BYTES_MAX)?;
            if IRREVOCABLE_NAMES.contains(&name.as_str()) {
                return refused(format!(
                    "{name:?} is a name of the servers or their operator: change the token instead"
                ));
            }
        }
        let known = &self.settings_record.revoked_names;
        let all = Vec::from_iter(BTreeSet::from_iter(known.iter().chain(names).cloned()));
        let mut change = Change::default();
        if all != *known {
            if all.len() > NAMES_MAX {
                return refused(format!(
                    "at most {NAMES_MAX} names can be revoked: change the token instead"
                ));
            }
            let record = Settings { revoked_names: all.clone(), ..self.record_of(&self.settings) };
            change.put(Record::Settings(record));
        }
        Ok((change, RevokeResponse { header: None, names: all }))
    }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::CheckpointReport;

    use super::*;
    use crate::core::test_leader::{Leader, NOW};

    fn revoke(leader: &mut Leader, names: &[&str]) -> Vec<String> {
        let names = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        leader.decide(|core, _| core.revoke(&names)).names
    }

    #[test]
    fn names_outlast_other_changes_and_an_older_copy_of_the_records() {
        let mut leader = Leader::of_current_version();
        leader.merge(&CheckpointReport { store_id: 1, ..Default::default() });
        let older_copy = leader.records.clone();
        assert_eq!(revoke(&mut leader, &["b"]), ["b"]);
        leader.set_gc_life(5000);
        assert_eq!(revoke(&mut leader, &["b", "a"]), ["a", "b"]);

        let mut restored = Leader::start(&older_copy, 2, NOW);
        restored.merge(&leader.report(1));
        assert_eq!(revoke(&mut restored, &[]), ["a", "b"]);
    }

    #[test]
    fn what_would_shut_out_the_operator_or_be_ignored_is_refused() {
        let refusal = |leader: &Leader, names: Vec<String>| {
            leader.core.revoke(&names).unwrap_err().to_string()
        };
        let leader = Leader::of_current_version();
        for (names, expected) in [
            (vec!["a".to_owned(), "admin".to_owned()], "change the token"),
            (vec![String::new()], "0 bytes"),
            ((0..=NAMES_MAX).map(|number| number.to_string()).collect(), "at most 1000"),
        ] {
            let refusal = refusal(&leader, names);
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}

//! Declares this gateway's format in the roster, for the gateways of version 0.1.4.
//!
//! Those write no first blob until all gateways that run, or may come back, have declared that they
//! can read it. Gateways before version 0.1.4 declare nothing.

use super::heartbeat::{Known, Registration};
use crate::core::{Result, id_of};

const FORMAT_WITH_BLOBS: u32 = 3;

impl Registration {
    pub(super) async fn declare_format(&self) -> Result {
        let declare = |known: &mut Known| {
            known.declare_format(self.name());
            Ok(())
        };
        self.change(self.known(), &declare).await.map(drop)
    }

    /// After a refused start, the gateway of an earlier release may return to this address.
    pub(super) async fn withdraw_format(&self) -> Result {
        let withdraw = |known: &mut Known| Ok(known.roster.formats.remove(&id_of(self.name())));
        self.change(self.known(), &withdraw).await.map(drop)
    }
}

impl Known {
    /// Also forgets the declarations of the gateways that are gone.
    pub(super) fn declare_format(&mut self, name: &str) {
        if self.has_declared_format(name) {
            return;
        }
        let nodes = self.roster.nodes();
        let expected = self.running.iter().chain(&self.silent).chain(&nodes);
        let expected_ids: Vec<u64> = expected.map(|name| id_of(name)).collect();
        self.roster.formats.retain(|id, _| expected_ids.contains(id));
        self.roster.formats.insert(id_of(name), FORMAT_WITH_BLOBS);
    }

    /// The running gateways that could have declared a format, and have not.
    pub(super) fn running_without_format(&self) -> Vec<String> {
        // Version 0.1.4 declares nothing while it cannot enter the roster.
        let has_room = |name| !self.roster.is_full() || self.roster.at(name).is_some();
        let undeclared = self.running.iter().filter(|name| !self.has_declared_format(name));
        undeclared.filter(|name| has_room(name.as_str())).cloned().collect()
    }

    fn has_declared_format(&self, name: &str) -> bool {
        self.roster.formats.get(&id_of(name)).is_some_and(|format| *format >= FORMAT_WITH_BLOBS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declaration_stays_while_its_gateway_may_come_back() {
        let names = ["running:1", "silent:1", "gone:1", "new:1"];
        let mut known = Known::default();
        known.running.push(names[0].to_owned());
        known.silent.push(names[1].to_owned());
        for name in names {
            assert!(!known.has_declared_format(name));
            known.declare_format(name);
        }
        assert_eq!(names.map(|name| known.has_declared_format(name)), [true, true, false, true]);
    }
}

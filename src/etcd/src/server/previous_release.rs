//! Declares this gateway's format in the roster, for the gateways of version 0.1.4.
//!
//! Those write no first blob until all gateways that run, or may come back, have declared that they
//! can read it. Gateways before version 0.1.4 declare nothing.

use super::heartbeat::Known;
use crate::core::id_of;

const FORMAT_WITH_BLOBS: u32 = 3;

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

    pub(super) fn has_declared_format(&self, name: &str) -> bool {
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

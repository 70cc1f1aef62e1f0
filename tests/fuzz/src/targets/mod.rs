//! The fuzz targets. Each has a function that checks properties for any bytes, and one that
//! generates inputs that are valid or nearly so.

mod commands;
mod config;
mod etcd_file;
mod fixture;
mod keys;
mod load;
mod raft_batches;
mod records;
mod snapshots;

use crate::random::Random;

/// Heap memory that a target may use for any input.
const BASE_BYTES: u64 = 2 << 20;
/// Further heap memory for each byte of input. Two bytes of protobuf can decode to a structure of
/// some hundred, and targets keep copies.
const BYTES_PER_INPUT_BYTE: u64 = 1 << 10;

pub struct Target {
    name: &'static str,
    /// Returns whether the input got past validation.
    check: fn(&[u8]) -> bool,
    generate: fn(&mut Random) -> Vec<u8>,
}

static TARGETS: [Target; 8] = [
    Target { name: "commands", check: commands::check, generate: commands::generate },
    Target { name: "config", check: config::check, generate: config::generate },
    Target { name: "etcd_file", check: etcd_file::check, generate: etcd_file::generate },
    Target { name: "keys", check: keys::check, generate: keys::generate },
    Target { name: "load", check: load::check, generate: load::generate },
    Target { name: "raft", check: raft_batches::check, generate: raft_batches::generate },
    Target { name: "records", check: records::check, generate: records::generate },
    Target { name: "snapshot", check: snapshots::check, generate: snapshots::generate },
];

impl Target {
    pub fn named(name: &str) -> Option<&'static Target> {
        TARGETS.iter().find(|target| target.name == name)
    }

    /// Returns whether the input got past validation. Panics if a property is violated.
    pub fn run(&self, input: &[u8]) -> bool {
        let mut is_valid = false;
        let used = allocation_counter::measure(|| is_valid = (self.check)(input)).bytes_max;
        let allowed = BASE_BYTES + BYTES_PER_INPUT_BYTE * input.len() as u64;
        assert!(used <= allowed, "{used} bytes of memory for {} of input", input.len());
        is_valid
    }

    /// A generated input, which half of the time follows `input`. Sometimes bytes are changed.
    pub fn extend(&self, input: &[u8], seed: u64) -> Vec<u8> {
        let mut random = Random::new(seed);
        let mut bytes = random.pick(&[input, &[]]).to_vec();
        bytes.extend((self.generate)(&mut random));
        if random.one_in(4) {
            random.mutate(&mut bytes);
        }
        bytes
    }
}

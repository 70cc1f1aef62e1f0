//! Whole stores, mostly three, over the in-memory engine; one module for each subject. The network
//! delivers at once and in order unless a test blocks it, and time passes only when a test says so.
//! Each fault is staged here; the simulator (`tests/sim`) creates faults at random.
#![allow(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod column_families;
mod compact_messages;
mod consistency;
mod creation;
mod election_turns;
mod failover;
mod faults;
mod full_disks;
mod idle_regions;
mod impairments;
mod invalid_messages;
mod kept_logs;
mod key_space;
mod leadership;
mod leases;
mod many_regions;
mod members;
mod merge_chains;
mod merged_by_snapshot;
mod merges;
mod older_disk;
mod overload;
mod random_faults;
mod reads;
mod recovery;
mod regions;
mod removal;
mod safe_point;
mod sessions;
mod sizes;
mod snapshots;
mod split_conflicts;
mod splits;
mod ticks;
mod writes;

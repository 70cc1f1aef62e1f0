//! A Raft group with members of two implementations: Flotilla's core and raft-rs 0.7.
//!
//! The two exchange only encoded `eraftpb` messages. Agreement under message loss, reordering,
//! restarts and membership changes therefore shows that Flotilla follows the protocol as an
//! independent implementation understands it.
//!
//! [`Peer`] is the interface of a member, implemented in [`flotilla_peer`] and [`raft_rs_peer`].
//! [`group`] contains the network, the faults and the checks.

pub mod flotilla_peer;
pub mod group;
pub mod machine;
pub mod raft_rs_peer;

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    AddVoter(u64),
    AddLearner(u64),
    Remove(u64),
}

/// An encoded `eraftpb.Message`.
#[derive(Clone, Debug)]
pub struct Packet {
    pub from: u64,
    pub to: u64,
    pub bytes: Vec<u8>,
    /// Whether it contains a snapshot, whose delivery must be reported to the sender.
    pub is_snapshot: bool,
}

/// A member of the group.
pub trait Peer {
    fn id(&self) -> u64;
    /// Name of the implementation.
    fn implementation(&self) -> &'static str;
    /// Advances the logical clock.
    fn tick(&mut self);
    /// Handles an encoded message.
    fn receive(&mut self, bytes: &[u8]);
    /// Proposes a command; returns whether it was accepted.
    fn propose(&mut self, data: &[u8]) -> bool;
    /// Proposes a membership change; returns whether it was accepted. Several changes use a joint
    /// membership.
    fn propose_change(&mut self, changes: &[Change]) -> bool;
    /// Whether its membership has the result of a change. A joint one counts by its new half.
    fn has_applied(&self, change: Change) -> bool;
    fn transfer_leader(&mut self, to: u64);
    /// Reports whether a snapshot that this member sent has arrived.
    fn report_snapshot(&mut self, to: u64, arrived: bool);
    /// Compacts the log up to the applied index.
    fn compact(&mut self);
    /// Processes all pending work and returns the messages to send.
    fn drive(&mut self) -> Vec<Packet>;
    /// Restarts the member from its durable state.
    fn restart(&mut self);
    /// The term in which it leads, if it does.
    fn leads(&self) -> Option<u64>;
    fn machine(&self) -> &machine::Machine;
    /// Describes the state for error messages.
    fn describe(&self) -> String;
    fn snapshots_installed(&self) -> usize;
}

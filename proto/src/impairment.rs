//! What an [`Impairment`] means, for the store itself, its peers, the scheduler and operators.

use crate::metapb::Impairment;

impl Impairment {
    /// Whether the store may take over leaderships. Without a scheduler it still serves raw data,
    /// and the other stores may have no scheduler either.
    pub fn can_lead(self) -> bool {
        self <= Impairment::NoScheduler
    }

    /// The words that follow the name of the store in a sentence.
    pub fn describe(self) -> &'static str {
        match self {
            Impairment::None => "serves",
            Impairment::NoScheduler => "reaches no scheduler",
            Impairment::Unreached => "gets no messages from the other replicas",
            Impairment::BlockedThread => "has a network thread that is blocked",
            Impairment::Stalled => "has a disk or an engine that hangs",
            Impairment::Stopping => "is stopping",
        }
    }
}

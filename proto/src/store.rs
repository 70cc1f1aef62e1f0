//! Methods of the generated types that describe a store: its address and version as clients see
//! them, and what an [`Impairment`] means.
//!
//! A store has no address while another one is registered at the address it had. TiKV's client for
//! Go refuses an empty address, and with it every region that has a peer on that store. So the
//! scheduler sends an address at which nothing can listen, and the programs of this project turn it
//! back into an empty one.

use crate::metapb::{Impairment, Store};

/// A valid address; connections to port 0 are refused at once.
const NOWHERE: &str = "0.0.0.0:0";
/// The release of TiKV whose protocol the stores speak.
const TIKV_VERSION: &str = "8.5.0";
/// In a record for clients, this separates TiKV's version from the store's own.
const OWN_VERSION_MARK: &str = "-flotilla-";

impl Store {
    /// The record for clients: its address is never empty.
    pub fn with_valid_address(mut self) -> Store {
        if self.address.is_empty() {
            self.address = NOWHERE.to_owned();
        }
        self
    }

    /// The record as the scheduler keeps it: the address is empty if there is none.
    pub fn with_known_address(mut self) -> Store {
        if self.address == NOWHERE {
            self.address.clear();
        }
        self
    }

    /// The record for clients: its version begins with a release of TiKV. Java's client compares
    /// that. Below 4.0 it resolves locks with calls that are not served, and below 6.1 it refuses
    /// API version 2.
    pub fn with_tikv_version(mut self) -> Store {
        self.version = format!("{TIKV_VERSION}{OWN_VERSION_MARK}{}", self.version);
        self
    }
}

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

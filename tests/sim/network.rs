//! The network between processes: one directed link per ordered pair.
//!
//! Messages can be lost, duplicated, delayed and reordered. A link can be cut in one or both
//! directions, or clogged, which delays all messages until the clog ends. A link counts its cuts,
//! so that overlapping partitions end independently.

use super::rng::Rng;
use super::time::Nanos;

#[derive(Clone, Copy, Debug)]
pub struct NetworkConfig {
    pub loss_per_mille: u64,
    pub duplicate_per_mille: u64,
    /// Range of the usual delay.
    pub delay_min: Nanos,
    pub delay_max: Nanos,
    /// Messages with a long delay, per mille.
    pub tail_per_mille: u64,
    pub tail_max: Nanos,
    /// Whether messages of one link may be reordered.
    pub reorder: bool,
}

impl NetworkConfig {
    /// The network after the faults have ended.
    pub const HEALTHY: NetworkConfig = NetworkConfig {
        loss_per_mille: 0,
        duplicate_per_mille: 0,
        delay_min: Nanos::micros(100),
        delay_max: Nanos::millis(1),
        tail_per_mille: 0,
        tail_max: Nanos::ZERO,
        reorder: false,
    };
}

#[derive(Clone, Debug, Default)]
struct Link {
    cuts: u32,
    clogged_until: Nanos,
    last_delivery: Nanos,
}

/// Messages by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkCounts {
    pub sent: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub delayed: u64,
    /// Messages delayed by a clogged link.
    pub clogged: u64,
    /// Messages dropped by a cut link.
    pub cut: u64,
}

#[derive(Debug)]
pub struct Network {
    stores: usize,
    links: Vec<Link>,
    config: NetworkConfig,
    /// How long messages with log entries wait for bandwidth, on all links.
    pub bulk_delay: Nanos,
    /// The process whose messages with log entries are lost.
    pub loses_bulk_of: Option<usize>,
    /// Links from and to this process and later ones have no faults.
    reliable_from: usize,
    rng: Rng,
    pub counts: NetworkCounts,
}

impl Network {
    pub fn new(stores: usize, config: NetworkConfig, rng: Rng) -> Network {
        let links = vec![Link::default(); stores * stores];
        let reliable_from = usize::MAX;
        let bulk_delay = Nanos::ZERO;
        let counts = NetworkCounts::default();
        Network {
            stores,
            links,
            config,
            bulk_delay,
            loses_bulk_of: None,
            reliable_from,
            rng,
            counts,
        }
    }

    pub fn set_config(&mut self, config: NetworkConfig) {
        self.config = config;
    }

    /// Disables faults on the links of process `from` and later ones.
    pub fn reliable_from(&mut self, from: usize) {
        self.reliable_from = from;
    }

    fn config_of(&self, from: usize, to: usize) -> NetworkConfig {
        if from.max(to) >= self.reliable_from { NetworkConfig::HEALTHY } else { self.config }
    }

    pub fn config(&self) -> NetworkConfig {
        self.config
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.stores + to]
    }

    /// Adds a cut to the link.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.link(from, to).cuts += 1;
    }

    /// Removes one cut.
    pub fn restore(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
    }

    /// Delays all messages of the link until `until`.
    pub fn clog(&mut self, from: usize, to: usize, until: Nanos) {
        let link = self.link(from, to);
        link.clogged_until = link.clogged_until.max(until);
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.cuts = 0;
            link.clogged_until = Nanos::ZERO;
        }
        self.loses_bulk_of = None;
        self.config = NetworkConfig::HEALTHY;
        self.bulk_delay = Nanos::ZERO;
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links[from * self.stores + to].cuts > 0
    }

    pub fn is_clogged(&self, from: usize, to: usize, now: Nanos) -> bool {
        self.links[from * self.stores + to].clogged_until > now
    }

    /// Arrival times of a message sent now: none if it is lost, two if it is duplicated.
    pub fn deliveries(&mut self, now: Nanos, from: usize, to: usize) -> Vec<Nanos> {
        if self.is_cut(from, to) {
            self.counts.cut += 1;
            return Vec::new();
        }
        let config = self.config_of(from, to);
        if self.rng.chance(config.loss_per_mille) {
            self.counts.lost += 1;
            return Vec::new();
        }
        self.counts.sent += 1;
        let first = self.arrival(now, from, to);
        if self.rng.chance(config.duplicate_per_mille) {
            self.counts.duplicated += 1;
            return vec![first, self.arrival(now, from, to)];
        }
        vec![first]
    }

    fn arrival(&mut self, now: Nanos, from: usize, to: usize) -> Nanos {
        let config = self.config_of(from, to);
        let mut arrival = now + self.rng.span(config.delay_min, config.delay_max);
        if self.rng.chance(config.tail_per_mille) {
            self.counts.delayed += 1;
            arrival += self.rng.span(Nanos::ZERO, config.tail_max);
        }
        let link = &mut self.links[from * self.stores + to];
        if link.clogged_until > arrival {
            self.counts.clogged += 1;
            arrival = link.clogged_until;
        }
        if !config.reorder {
            arrival = arrival.max(link.last_delivery);
            link.last_delivery = arrival;
        }
        arrival
    }
}

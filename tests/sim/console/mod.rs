//! How the commands of a recovery reach the simulated cluster.
//!
//! # Files
//! - `link`: their network and clock
//! - `servers`: what the processes do with a request
//! - `new_regions`: the writes during a recovery, and the checks of the regions that it creates

pub(crate) mod link;
pub(crate) mod new_regions;
pub(crate) mod servers;

use self::link::Link;
use self::servers::Request;
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::rng::Rng;
use recovery::majority::Recovery;

/// Runs recoveries for a caller that steps the cluster itself, as the backup drill does.
///
/// These commands meet only the faults of the cluster. Clients go on writing, so the model takes
/// the data of a recovered region as they are.
pub(crate) struct Console {
    link: Link,
}

impl Console {
    pub(crate) fn new(cluster: &Cluster, rng: &mut Rng) -> Console {
        Console { link: Link::new(cluster, rng) }
    }

    pub(crate) fn cluster(&self) -> &impl admin::recover::Cluster {
        &self.link
    }

    pub(crate) fn recovery<'a>(&'a self, lost: &'a [u64]) -> Recovery<'a> {
        Recovery { cluster: &self.link, clock: &self.link.clock, lost }
    }

    /// Delivers the requests that are due. A command must be polled after each call.
    pub(crate) fn deliver(&self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.link.clock.set(cluster.now());
        let is_paused = |request: &Request| {
            request.receiver(cluster).is_some_and(|process| cluster.processes[process].paused)
        };
        for request in self.link.arrivals(is_paused) {
            if let Some(receiver) = request.receiver(cluster)
                && let Some(plan) = request.serve(cluster, receiver)
                && servers::execute(cluster, receiver, &plan, false)?
            {
                new_regions::adopt(cluster, receiver, &plan, |_, _| Ok(()))?;
            }
        }
        Ok(())
    }
}

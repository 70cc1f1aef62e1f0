//! The columns of the [table of calls](crate::call_table).

use security::Role;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    pub(crate) target: Target,
    /// The lowest role that may make the call.
    pub right: Role,
    pub forwarding: Forwarding,
    pub(crate) marks: &'static [Mark],
}

impl Declaration {
    pub fn has(self, mark: Mark) -> bool {
        self.marks.contains(&mark)
    }

    /// Whether any scheduler takes the call, so that a node without one can pass it on.
    pub fn is_for_any_scheduler(self) -> bool {
        let targets = [Target::Role(NodeRole::Scheduler), Target::EtcdMembers, Target::EtcdRange];
        targets.contains(&self.target) && self.forwarding != Forwarding::Never
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Scheduler,
    Store,
    Gateway,
}

impl NodeRole {
    pub(crate) const ALL: [NodeRole; 3] = [NodeRole::Scheduler, NodeRole::Store, NodeRole::Gateway];

    pub fn name(self) -> &'static str {
        match self {
            NodeRole::Scheduler => "scheduler",
            NodeRole::Store => "store",
            NodeRole::Gateway => "gateway",
        }
    }
}

/// The part of a node that serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Role(NodeRole),
    /// The node itself answers.
    Control,
    Liveness,
    Readiness,
    Metrics,
    /// TiKV's client for Go makes this call of etcd's API too, which must not start the gateway.
    EtcdMembers,
    /// The same holds for its read of the safe point.
    EtcdRange,
    /// It also holds for the probe of a load balancer.
    EtcdHealth,
}

/// Where stores and schedulers pass a call on to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// The call is for the server that gets it.
    Never,
    /// To the store that the request names in its context.
    ByContext,
    /// Each command of the stream goes to the store that it names.
    ByCommand,
    /// The server's client library executes it, and calls the stores of its keys.
    ByLibrary,
    /// To a scheduler, which answers even if it does not lead.
    AnyScheduler,
    /// To the leading scheduler if there is one. Otherwise any scheduler answers.
    LeaderPreferred,
    /// To the leading scheduler. The call is unary, and must be safe to repeat.
    Leader,
    /// To the leading scheduler, as a stream that ends when another one leads.
    LeaderStream,
}

/// A property that few calls have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// It reads or writes the data of clients, which a node withholds during its restore and until
    /// it knows whether its port is restricted.
    Data,
    /// It carries Raft messages or snapshots.
    Link,
    /// Anybody may make it while the port serves only members.
    ForNonMembers,
    /// It counts against no limit. client-go and client-java take a store for dead if its check is
    /// refused or slow, a supervisor restarts the process, and a load balancer drops it. The answer
    /// costs little more than a refusal.
    Probe,
    /// It renews leases, whose end can release a lock. Like a probe, it may use the reserve of
    /// memory.
    Renewal,
    /// Its caller may leave the responses unread, as etcd allows for its streams.
    MayPause,
    /// Its caller may send a burst of small requests, each in a frame of its own.
    Bursts,
    /// Its response names addresses, which a scheduler replaces behind a forwarded port.
    Addresses,
}

//! The table of calls: every gRPC method and HTTP page of every server. A path that it lacks is
//! closed, and reaches no handler.
//!
//! A row has the names of its calls, and then:
//! 1. the part of a node that serves them ([`Target`]);
//! 2. the lowest role that may make them ([`security::Role`]). `Restricted` means any program.
//!    `Monitor` is only for calls that return no value, change nothing and start no gateway;
//! 3. where they are passed on to ([`Forwarding`]);
//! 4. their [`Mark`]s, if they have any.
//!
//! A right that depends on the content of a request is checked after this one: the store and the
//! gateway check keys, and the scheduler the calls that both show and change something.
//!
//! Tests: below, and in `src/etcd/src/api.rs`, which has the descriptors of etcd's API.

use security::Role;

use crate::declaration::{Declaration, Forwarding, Mark, NodeRole, Target};

const STORE: Target = Target::Role(NodeRole::Store);
const SCHEDULER: Target = Target::Role(NodeRole::Scheduler);
const GATEWAY: Target = Target::Role(NodeRole::Gateway);

macro_rules! row {
    ($target:expr, $right:ident, $forwarding:ident $(, $mark:ident)*) => {
        Declaration {
            target: $target,
            right: Role::$right,
            forwarding: Forwarding::$forwarding,
            marks: &[$(Mark::$mark),*],
        }
    };
}

/// Expands the table below.
macro_rules! calls {
    (
        methods { $($service:literal { $($($method:ident)|+ => $of_method:tt,)* })* }
        paths { $($($path:literal)|+ => $of_path:tt,)* }
        prefixes { $($($prefix:literal)|+ => $of_prefix:tt,)* }
    ) => {
        /// The paths of all declared gRPC methods.
        pub const METHOD_PATHS: &[&str] =
            &[$($($(concat!("/", $service, "/", stringify!($method)),)+)*)*];

        /// All other declared paths, and the declared prefixes of paths.
        pub const ROUTE_PATHS: &[&str] = &[$($($path,)+)* $($($prefix,)+)*];

        /// Returns the row of a path, or `None` if the path is closed.
        pub fn declaration(path: &str) -> Option<Declaration> {
            Some(match path {
                $($($(concat!("/", $service, "/", stringify!($method)))|+ => row! $of_method,)*)*
                $($($path)|+ => row! $of_path,)*
                $(_ if $(path.starts_with($prefix))||+ => row! $of_prefix,)*
                _ => return None,
            })
        }
    };
}

calls! {
    methods {
        "tikvpb.Tikv" {
            RawGet | RawBatchGet | RawGetKeyTTL | RawScan | RawBatchScan | RawChecksum
            | RawPut | RawBatchPut | RawDelete | RawBatchDelete | RawDeleteRange
            | RawCompareAndSwap | RawCoprocessor
            | KvGet | KvBatchGet | KvScan | KvPrewrite | KvCommit | KvBatchRollback | KvCleanup
            | KvPessimisticLock | KVPessimisticRollback | KvTxnHeartBeat | KvCheckTxnStatus
            | KvCheckSecondaryLocks | KvScanLock | KvResolveLock | KvDeleteRange | MvccGetByKey
            | GetStoreSafeTS | GetHealthFeedback | BroadcastTxnStatus
                => (STORE, Restricted, ByContext, Data),
            BatchCommands => (STORE, Restricted, ByCommand, Data),
            SplitRegion => (STORE, Client, ByContext, Data),
            UnsafeDestroyRange => (STORE, Admin, ByContext, Data),
        }
        "flotilla.v1.Keys" {
            Read | Commit => (STORE, Restricted, ByLibrary, Data),
            Watch => (STORE, Restricted, ByLibrary, Data, MayPause),
        }
        "flotilla.Kv" {
            Write | OpenSession | Append | CompareAndSwap | Changes | WaitForWrite
                => (STORE, Restricted, ByContext, Data),
        }
        "internalpb.Changes" { ChangedRanges => (STORE, Restricted, Never, Data), }
        "flotilla.Transport" {
            // A node passes the links of schedulers to its scheduler, by their user agent. Raft's
            // messages need no secret, as in etcd. They return no data, and a member that has been
            // away needs a leader before it can learn of new members.
            Raft | Snapshot => (STORE, Server, Never, Link, ForNonMembers),
        }
        "flotilla.Deadlock" { Detect => (STORE, Server, Never), }
        "flotilla.Locks" { CountLocks => (STORE, Client, Never), }
        "flotilla.Diagnostics" {
            StoreStatus => (STORE, Monitor, Never),
            CheckConsistency => (STORE, Admin, Never),
        }
        "flotilla.Compaction" { Compact => (STORE, Admin, Never), }
        "flotilla.StoreInventory" { Inventory => (STORE, Admin, Never), }
        "flotilla.MajorityRecovery" { Report | Fence | Execute => (STORE, Admin, Never), }
        "grpc.health.v1.Health" {
            Check => (STORE, Monitor, Never, Probe),
            Watch => (STORE, Monitor, Never),
        }
        "grpc.reflection.v1.ServerReflection" {
            ServerReflectionInfo => (STORE, Restricted, Never),
        }
        "grpc.reflection.v1alpha.ServerReflection" {
            ServerReflectionInfo => (STORE, Restricted, Never),
        }

        "pdpb.PD" {
            GetMembers => (SCHEDULER, Monitor, AnyScheduler, Addresses),
            GetClusterInfo => (SCHEDULER, Monitor, AnyScheduler),
            GetStore | GetAllStores => (SCHEDULER, Monitor, Leader, Addresses),
            // `doctor` checks that timestamps are served.
            Tso | QueryRegion => (SCHEDULER, Monitor, LeaderStream),
            GetRegion | GetPrevRegion | GetRegionByID | ScanRegions | BatchScanRegions | GetOperator
                => (SCHEDULER, Monitor, Leader),
            GetMinTS | AllocID | IsBootstrapped
            | GetGCSafePoint | GetGCState | GetAllKeyspacesGCStates
                => (SCHEDULER, Restricted, Leader),
            ScatterRegion | SplitRegions => (SCHEDULER, Client, Leader),
            // Programs such as JuiceFS collect garbage themselves.
            UpdateGCSafePoint | UpdateServiceGCSafePoint | AdvanceTxnSafePoint | AdvanceGCSafePoint
            | SetGCBarrier | DeleteGCBarrier
                => (SCHEDULER, Client, Leader),
            // `recover apply` gets the ids of its regions this way.
            AskBatchSplit => (SCHEDULER, Admin, Leader),
            Bootstrap | PutStore | StoreHeartbeat | ReportBatchSplit => (SCHEDULER, Server, Leader),
            RegionHeartbeat => (SCHEDULER, Server, LeaderStream),
        }
        "keyspacepb.Keyspace" { LoadKeyspace => (SCHEDULER, Restricted, Leader), }
        "flotilla.Operations" {
            ListRegions | ListStores | ListOperators => (SCHEDULER, Monitor, Leader),
            // A request that changes something needs a higher role.
            Balance | Config | Gc | History => (SCHEDULER, Monitor, Leader),
            AddOperator | CancelOperator | ChangeStore | RemoveMember | RecoverScheduler
                => (SCHEDULER, Admin, Leader),
        }
        "flotilla.Bootstrap" {
            InitialRegions | CheckDirectory | ExchangeCheckpoint => (SCHEDULER, Server, Leader),
        }
        "flotilla.Members" {
            Join => (SCHEDULER, Server, Leader),
            // Schedulers find each other's addresses this way, before they have a leader.
            Exchange => (SCHEDULER, Server, Never, ForNonMembers),
        }
        "internalpb.Placement" { ReportRegions => (SCHEDULER, Server, LeaderStream), }
        "internalpb.Nodes" {
            List => (SCHEDULER, Monitor, Leader),
            Remove | Opening => (SCHEDULER, Admin, Leader),
            Report => (SCHEDULER, Server, Leader),
        }
        "internalpb.Certificates" { Revoke => (SCHEDULER, Admin, Leader), }
        "internalpb.Upgrade" {
            Status => (SCHEDULER, Monitor, Leader),
            Finish => (SCHEDULER, Admin, Leader),
        }

        "internalpb.NodeControl" {
            // It tells the digest of this node's secret.
            Describe => (Target::Control, Admin, Never, ForNonMembers),
            Found | LeaveLostGroup => (Target::Control, Admin, Never),
        }

        // A scheduler answers what TiKV's clients read of etcd's API, and refuses all writes.
        "etcdserverpb.KV" {
            Range => (Target::EtcdRange, Restricted, Leader),
            Put | DeleteRange | Txn | Compact => (GATEWAY, Restricted, Leader),
            RangeStream => (GATEWAY, Restricted, Leader, MayPause),
        }
        "etcdserverpb.Watch" { Watch => (GATEWAY, Restricted, Never, MayPause, Bursts), }
        "etcdserverpb.Lease" {
            LeaseGrant | LeaseRevoke | LeaseTimeToLive | LeaseLeases
                => (GATEWAY, Restricted, Never),
            LeaseKeepAlive => (GATEWAY, Restricted, Never, Renewal, Bursts),
        }
        "etcdserverpb.Cluster" {
            MemberList => (Target::EtcdMembers, Restricted, AnyScheduler, Addresses),
            MemberAdd | MemberPromote | MemberUpdate | MemberRemove => (GATEWAY, Restricted, Never),
        }
        "etcdserverpb.Maintenance" {
            Alarm | Status | Defragment | Hash | HashKV | MoveLeader
                => (GATEWAY, Restricted, Never),
            Snapshot => (GATEWAY, Restricted, Never, MayPause),
        }
        "etcdserverpb.Auth" {
            AuthEnable | AuthDisable | AuthStatus | Authenticate
            | UserAdd | UserGet | UserList | UserDelete | UserChangePassword
            | UserGrantRole | UserRevokeRole
            | RoleAdd | RoleGet | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission
                => (GATEWAY, Restricted, Never),
        }
        "v3lockpb.Lock" { Lock | Unlock => (GATEWAY, Restricted, Never), }
        "v3electionpb.Election" {
            Campaign | Proclaim | Resign | Leader => (GATEWAY, Restricted, Never),
            Observe => (GATEWAY, Restricted, Never, MayPause),
        }
        "gatewaypb.Writer" {
            // The handlers also require the certificate of an admin or of a gateway.
            Forward => (GATEWAY, Restricted, Never, Data, Renewal, MayPause, Bursts),
            TakeOver => (GATEWAY, Restricted, Never, Data),
        }
    }

    paths {
        "/livez" => (Target::Liveness, Monitor, Never, Probe, ForNonMembers),
        "/readyz" => (Target::Readiness, Monitor, Never, Probe, ForNonMembers),
        "/health" => (Target::EtcdHealth, Monitor, Never, Probe, ForNonMembers),
        "/metrics" => (Target::Metrics, Monitor, Never, ForNonMembers),

        "/config" => (STORE, Restricted, Never),
        "/v1/read" | "/v1/commit" => (STORE, Restricted, ByLibrary, Data),
        "/v1/watch" => (STORE, Restricted, ByLibrary, Data, MayPause),

        "/" | "/page.css" | "/page.js" | "/requests.js" | "/icon.svg" | "/api/v1/findings"
        | "/api/v1/store-addresses" | "/pd/api/v1/members"
            => (SCHEDULER, Monitor, AnyScheduler),
        "/api/v1/status" | "/pd/api/v1/health" => (SCHEDULER, Monitor, LeaderPreferred),
        "/pd/api/v1/regions" | "/pd/api/v1/stores" => (SCHEDULER, Monitor, Leader),

        "/version" => (GATEWAY, Restricted, Never, ForNonMembers),
        "/v3/lease/keepalive" => (GATEWAY, Restricted, Never, Renewal),
        "/v3/watch" | "/v3/election/observe" | "/v3/maintenance/snapshot"
        | "/v3beta/watch" | "/v3beta/election/observe" | "/v3beta/maintenance/snapshot"
            => (GATEWAY, Restricted, Never, MayPause),
        // The gateway lacks this method of etcd, and says what to do instead.
        "/etcdserverpb.Maintenance/Downgrade" => (GATEWAY, Restricted, Never),
    }

    prefixes {
        "/livez/" => (Target::Liveness, Monitor, Never),
        "/readyz/" => (Target::Readiness, Monitor, Never),
        "/flotilla/roll/" => (SCHEDULER, Server, Never),
        "/v3/" | "/v3beta/" => (GATEWAY, Restricted, Never),
    }
}

/// Whether a path is declared with a mark.
pub fn has_mark(path: &str, mark: Mark) -> bool {
    declaration(path).is_some_and(|declared| declared.has(mark))
}

pub(crate) fn is_for_servers(path: &str) -> bool {
    declaration(path).is_some_and(|declared| declared.right == Role::Server)
}

#[cfg(test)]
mod tests {
    use tonic_reflection::pb::{v1, v1alpha};

    use super::*;
    use crate::call::schema::Schema;

    /// The methods of stores, schedulers and nodes.
    fn mounted() -> Schema {
        let descriptors = [
            proto::FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            v1::FILE_DESCRIPTOR_SET,
            v1alpha::FILE_DESCRIPTOR_SET,
        ];
        Schema::decode(&descriptors.concat())
    }

    #[test]
    fn every_method_has_a_row() {
        let mounted = mounted();
        let undeclared: Vec<_> =
            mounted.paths().filter(|path| !METHOD_PATHS.contains(path)).collect();
        assert!(undeclared.is_empty(), "the table of calls lacks {undeclared:?}");
    }

    #[test]
    fn every_row_but_those_of_the_gateway_has_a_method() {
        let mounted = mounted();
        let mut unmounted = METHOD_PATHS.to_vec();
        unmounted.retain(|path| declaration(path).unwrap().target != GATEWAY);
        unmounted.retain(|path| mounted.paths().all(|known| known != *path));
        assert!(unmounted.is_empty(), "no service has {unmounted:?}");
    }

    #[test]
    fn only_an_admin_finishes_an_upgrade() {
        let right = |path| declaration(path).unwrap().right;
        assert_eq!(right("/internalpb.Upgrade/Finish"), Role::Admin);
        assert_eq!(right("/internalpb.Upgrade/Status"), Role::Monitor);
    }

    #[test]
    fn a_monitor_reaches_neither_data_nor_the_gateway() {
        for path in METHOD_PATHS.iter().chain(ROUTE_PATHS) {
            let declared = declaration(path).unwrap();
            let is_of_etcd = [GATEWAY, Target::EtcdRange].contains(&declared.target);
            if declared.has(Mark::Data) || is_of_etcd {
                assert!(declared.right > Role::Monitor, "{path}");
            }
        }
    }
}

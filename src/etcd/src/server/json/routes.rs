//! The paths under `/v3/`, and the methods for which they stand.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::api::DESCRIPTORS;

/// No two services have a method of the same name.
const METHODS: &[(&str, &str)] = &[
    ("kv/range", "Range"),
    ("kv/put", "Put"),
    ("kv/deleterange", "DeleteRange"),
    ("kv/txn", "Txn"),
    ("kv/compaction", "Compact"),
    ("watch", "Watch"),
    ("lease/grant", "LeaseGrant"),
    ("lease/keepalive", "LeaseKeepAlive"),
    ("lease/revoke", "LeaseRevoke"),
    ("lease/timetolive", "LeaseTimeToLive"),
    ("lease/leases", "LeaseLeases"),
    ("kv/lease/revoke", "LeaseRevoke"),
    ("kv/lease/timetolive", "LeaseTimeToLive"),
    ("kv/lease/leases", "LeaseLeases"),
    ("lock/lock", "Lock"),
    ("lock/unlock", "Unlock"),
    ("election/campaign", "Campaign"),
    ("election/proclaim", "Proclaim"),
    ("election/resign", "Resign"),
    ("election/leader", "Leader"),
    ("election/observe", "Observe"),
    ("cluster/member/list", "MemberList"),
    ("cluster/member/add", "MemberAdd"),
    ("cluster/member/promote", "MemberPromote"),
    ("cluster/member/update", "MemberUpdate"),
    ("cluster/member/remove", "MemberRemove"),
    ("maintenance/alarm", "Alarm"),
    ("maintenance/status", "Status"),
    ("maintenance/defragment", "Defragment"),
    ("maintenance/hash", "Hash"),
    ("maintenance/hashkv", "HashKV"),
    ("maintenance/snapshot", "Snapshot"),
    ("maintenance/transfer-leadership", "MoveLeader"),
    ("auth/enable", "AuthEnable"),
    ("auth/disable", "AuthDisable"),
    ("auth/status", "AuthStatus"),
    ("auth/authenticate", "Authenticate"),
    ("auth/user/add", "UserAdd"),
    ("auth/user/get", "UserGet"),
    ("auth/user/list", "UserList"),
    ("auth/user/delete", "UserDelete"),
    ("auth/user/changepw", "UserChangePassword"),
    ("auth/user/grant", "UserGrantRole"),
    ("auth/user/revoke", "UserRevokeRole"),
    ("auth/role/add", "RoleAdd"),
    ("auth/role/get", "RoleGet"),
    ("auth/role/list", "RoleList"),
    ("auth/role/delete", "RoleDelete"),
    ("auth/role/grant", "RoleGrantPermission"),
    ("auth/role/revoke", "RoleRevokePermission"),
];

pub(super) struct Route {
    pub(super) method: MethodDescriptor,
    /// The path of the method in gRPC.
    pub(super) uri: Uri,
}

pub(super) static ROUTES: LazyLock<BTreeMap<&str, Route>> = LazyLock::new(|| {
    let methods = described_methods();
    let route = |name: &str| {
        let method = methods.iter().find(|method| method.name() == name).expect("it is described");
        Route { uri: grpc_path(method).parse().expect("names are ASCII"), method: method.clone() }
    };
    METHODS.iter().map(|(path, name)| (*path, route(name))).collect()
});

/// The methods of all services of a gateway.
pub(crate) fn described_methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build has written them");
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

pub(crate) fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_methods_without_a_path_in_etcd_lack_one() {
        let mut methods = described_methods();
        methods.retain(|method| ROUTES.values().all(|route| route.uri.path() != grpc_path(method)));
        let names: Vec<&str> = methods.iter().map(MethodDescriptor::name).collect();
        assert_eq!(names, ["RangeStream", "Forward", "TakeOver"]);
    }
}

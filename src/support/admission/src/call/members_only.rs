//! Which calls need a member of the cluster while the [port is restricted](crate::member_check).

use security::Role;
use tonic::Status;

use crate::connection::caller::Caller;
use crate::declaration::{Declaration, Mark};
use crate::member_check::PeerAccess;

const NO_SECRET: &str = "etcd's API asks for passwords, so this port serves only members: set \
                         --peer-secret-path to the file `peer-secret` in a member's data directory";
const UNKNOWN_SECRET: &str = "the peer secret is not that of a listed member: use a member's file, \
                              or run `etcdctl member add` for a new member";
const UNDECIDED: &str = "the member has not yet read whether etcd's API asks for passwords";

/// Refuses a call that only members may make now, unless the caller is one.
pub(super) fn check(caller: &Caller, path: &str, declared: Declaration) -> Result<(), Status> {
    let proof = &caller.0.peer_proof;
    let access = proof.access();
    if is_for_everybody(declared, access) || caller.is_member() {
        return Ok(());
    }
    // A new member is known a moment later, so its calls must be repeated.
    Err(match (proof.has_secret(), access) {
        (true, _) => Status::unavailable(UNKNOWN_SECRET),
        (false, PeerAccess::Closed) => Status::permission_denied(caller.refuse(path, NO_SECRET)),
        (false, _) => Status::unavailable(UNDECIDED),
    })
}

fn is_for_everybody(declared: Declaration, access: PeerAccess) -> bool {
    match access {
        PeerAccess::Open => true,
        _ if declared.has(Mark::ForNonMembers) => true,
        PeerAccess::Undecided => !declared.has(Mark::Data) && declared.right != Role::Server,
        PeerAccess::Closed => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call_table::declaration;

    #[test]
    fn another_caller_gets_neither_data_nor_a_copy_unless_the_port_is_open() {
        for (path, if_undecided, if_closed) in [
            ("/tikvpb.Tikv/BatchCommands", false, false),
            ("/flotilla.Kv/Changes", false, false),
            ("/gatewaypb.Writer/Forward", false, false),
            ("/pdpb.PD/PutStore", false, false),
            ("/flotilla.Members/Join", false, false),
            ("/flotilla.MajorityRecovery/Execute", true, false),
            ("/pdpb.PD/ScanRegions", true, false),
            ("/api/v1/status", true, false),
            ("/flotilla.Transport/Raft", true, true),
            ("/readyz", true, true),
        ] {
            let declared = declaration(path).unwrap();
            assert_eq!(is_for_everybody(declared, PeerAccess::Undecided), if_undecided, "{path}");
            assert_eq!(is_for_everybody(declared, PeerAccess::Closed), if_closed, "{path}");
        }
    }
}

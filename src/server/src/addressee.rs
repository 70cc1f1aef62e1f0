//! Refuses a call that is [addressed](proto::addressee) to another store.

use proto::addressee::{METADATA_KEY, text};
use tonic::{Request, Status};
use transport::Identity;

/// The message of a request that names no store, or this one.
pub(crate) fn admit<T>(request: Request<T>, identity: Option<Identity>) -> Result<T, Status> {
    let own = identity.map_or_else(
        || "a standalone store".to_owned(),
        |Identity { cluster_id, store_id }| text(cluster_id, store_id.get()),
    );
    match request.metadata().get(METADATA_KEY) {
        Some(named) if *named != own => {
            Err(Status::failed_precondition(format!("{own} has its address")))
        }
        _ => Ok(request.into_inner()),
    }
}

#[cfg(test)]
mod tests {
    use proto::addressee::addressed;

    use super::*;

    #[test]
    fn only_the_named_store_of_the_named_cluster_admits_a_request() {
        let identity = Some(Identity { cluster_id: 7, store_id: 2.into() });
        let admits = |(cluster, store)| admit(addressed((), cluster, store), identity).is_ok();
        assert_eq!([(7, 2), (7, 3), (8, 2)].map(admits), [true, false, false]);
        assert!(admit(Request::new(()), identity).is_ok());
    }
}

//! Calls of the command line to one store name that store and its cluster in their metadata. So
//! another store that has taken over the address refuses them.

use tonic::Request;

/// The gRPC metadata key whose value is the [`text`] of the addressee.
pub const METADATA_KEY: &str = "flotilla-addressee";

/// The name of a store in the metadata.
pub fn text(cluster_id: u64, store_id: u64) -> String {
    format!("store {store_id} of cluster {cluster_id}")
}

/// A request that only this store of this cluster executes.
pub fn addressed<T>(message: T, cluster_id: u64, store_id: u64) -> Request<T> {
    let mut request = Request::new(message);
    let value = text(cluster_id, store_id).parse().expect("the text is ASCII");
    request.metadata_mut().insert(METADATA_KEY, value);
    request
}

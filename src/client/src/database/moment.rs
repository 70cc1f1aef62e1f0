//! The moments at which a snapshot or a watch can begin.

use proto::cursor::Cursor;

use crate::error::{Error, Result};

/// A timestamp as a `u64`, or text of the form `TIMESTAMP@CLUSTER`. That text is the `at` of the
/// clients for other languages, and the cursor that `flotilla watch` prints.
pub trait Moment {
    /// The timestamp in the cluster with this id. A moment of another cluster fails with
    /// [`ErrorKind::TooOld`](super::ErrorKind::TooOld), as after a restore into a new cluster.
    fn timestamp_in(&self, cluster_id: u64) -> Result<u64>;
}

impl Moment for u64 {
    fn timestamp_in(&self, _: u64) -> Result<u64> {
        Ok(*self)
    }
}

impl Moment for str {
    fn timestamp_in(&self, cluster_id: u64) -> Result<u64> {
        let invalid = || Error::invalid("moment", "its text must have the form TIMESTAMP@CLUSTER");
        Cursor::parse(self).ok_or_else(invalid)?.timestamp_in(cluster_id).map_err(Error::TooOld)
    }
}

impl Moment for String {
    fn timestamp_in(&self, cluster_id: u64) -> Result<u64> {
        self.as_str().timestamp_in(cluster_id)
    }
}

impl<T: Moment + ?Sized> Moment for &T {
    fn timestamp_in(&self, cluster_id: u64) -> Result<u64> {
        (**self).timestamp_in(cluster_id)
    }
}

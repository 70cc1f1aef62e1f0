//! Several writes of raw keys that are sent together.

use std::time::Duration;

use bytes::Bytes;

use crate::key_value::owned;

/// Puts and deletions for [`Raw::write`](super::Raw::write).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
/// # let db = client::Database::connect(cluster.endpoints()).await?;
/// use std::time::Duration;
///
/// let mut batch = client::database::Batch::new();
/// batch.put("user/7", "Ada");
/// batch.put_with_ttl("session/7", "open", Duration::from_secs(600));
/// batch.delete("invitation/7");
/// db.raw().write(batch).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "nothing is written until the batch is passed to `Raw::write`"]
pub struct Batch {
    pub(super) writes: Vec<Write>,
}

#[derive(Clone, Debug)]
pub(super) enum Write {
    Put { key: Bytes, value: Bytes, ttl: Option<Duration> },
    Delete { key: Bytes },
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Adds a put. Its value expires only if the handle that writes the batch has a
    /// [time to live](super::Raw::with_ttl).
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.writes.push(Write::Put { key: owned(key), value: owned(value), ttl: None });
    }

    /// Adds a put with its own time to live, which is rounded up to seconds and must not be zero.
    pub fn put_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) {
        self.writes.push(Write::Put { key: owned(key), value: owned(value), ttl: Some(ttl) });
    }

    /// Adds the deletion of a key.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.writes.push(Write::Delete { key: owned(key) });
    }
}

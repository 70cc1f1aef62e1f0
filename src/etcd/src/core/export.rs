//! Reads all data of one revision, for a snapshot or a hash.

use std::sync::Arc;

use prost::Message;
use security::Role;

use super::error::{Error, Result, require};
use super::gateway::Gateway;
use super::identity::Identity;
use super::keys;
use super::kv::request::ImportedLease;
use super::lease::calls::leases_by_time_left;
use super::state::accounts::StoredAccounts;
use super::state::blobs::BlobSweep;
use super::state::cursor::Cursor;
use super::state::record::key_value;
use super::state::stored::{Blobs, StoredKv};
use super::state::view::View;
use super::store::{PAGE_PAIRS_FIRST, Transaction};
use super::survivor;
use crate::api::{HashResponse, Header, KeyValue, RangeRequest};

const HASHED_CHUNK_BYTES: usize = 1 << 20;

/// The state of one revision.
pub struct Export {
    pub revision: i64,
    pub keys: ExportedKeys,
    pub values: LargeValues,
    pub leases: Vec<ImportedLease>,
    pub accounts: StoredAccounts,
}

/// All keys in their order. A large value is only named, and [`LargeValues`] reads it.
pub struct ExportedKeys(Cursor);

impl ExportedKeys {
    /// Returns about `bytes` of keys, and none at the end.
    pub async fn next_chunk(&mut self, bytes: usize) -> Result<Vec<StoredKv>> {
        let mut kvs = Vec::new();
        let mut size = 0;
        while size < bytes
            && let Some((row, value)) = self.0.next().await?
        {
            size += row.len() + value.len();
            kvs.push(key_value(keys::key_of_value(&row), value)?);
        }
        Ok(kvs)
    }
}

/// The blobs of an export. Their snapshot keeps garbage collection back while it is held.
pub struct LargeValues {
    view: View,
    sweep: BlobSweep,
}

impl LargeValues {
    /// Reads the values of keys, which is fastest for those of consecutive revisions. They are not
    /// cached, because each is read once.
    pub async fn load(&self, mut kvs: Vec<StoredKv>) -> Result<Vec<KeyValue>> {
        let mut blobs = Blobs::default();
        let mut unknown = Vec::new();
        for id in kvs.iter().filter_map(|kv| kv.blob) {
            match self.view.known_blob(id) {
                Some(blob) => _ = blobs.0.insert(id, blob),
                None => unknown.push(id),
            }
        }
        blobs.0.append(&mut self.sweep.read(&*self.view.base.txn, unknown).await?.0);
        kvs.iter_mut().try_for_each(|kv| blobs.load(kv))?;
        Ok(kvs.into_iter().map(StoredKv::into_loaded).collect())
    }
}

impl Gateway {
    pub async fn export(&self, caller: &Identity) -> Result<Export> {
        require(caller.rights.role >= Role::Client, Error::PermissionDenied)?;
        let read = |view: View| async move {
            view.accounts.admit(&caller.login)?.require_root()?;
            self.export_view(&view).await
        };
        Box::pin(self.read(&[], read)).await
    }

    /// Like [`Gateway::export`], but from the `replicas` of one store, without the cluster.
    pub async fn export_replicas(
        &self,
        replicas: Arc<dyn Transaction>,
        caller: &Identity,
    ) -> Result<Export> {
        require(caller.rights.role >= Role::Client, Error::PermissionDenied)?;
        let known = self.tail.view();
        known.accounts.admit(&caller.login)?.require_root()?;
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        let view = Box::pin(survivor::load(&replicas, &known, &self.tail.limits)).await?;
        // The replicas may have newer accounts than this gateway knew.
        view.accounts.admit(&caller.login)?.require_root()?;
        Box::pin(self.export_view(&view)).await
    }

    async fn export_view(&self, view: &View) -> Result<Export> {
        require(!view.head.is_deleting, Error::Deleting)?;
        // A client may take long to receive the values.
        let mut held = view.clone();
        held.forget_history();
        Ok(Export {
            revision: view.head.revision,
            keys: ExportedKeys(view.scan(keys::all('k'), PAGE_PAIRS_FIRST)),
            values: LargeValues { view: held, sweep: BlobSweep::default() },
            leases: leases_by_time_left(view, self.tail.contact_time()).await?,
            accounts: view.accounts.stored.clone(),
        })
    }

    /// Hashes the keys of a revision as this gateway reads them. Unlike etcd's hash, it leaves out
    /// their history.
    pub async fn hash(&self, revision: i64, caller: &Identity) -> Result<HashResponse> {
        let head = self.require_root(caller, Role::Client).await?;
        let hash_revision = if revision > 0 { revision } else { head.revision };
        let mut keys = self.stream(&RangeRequest::of_all_keys(hash_revision), caller).await?;
        let mut hash = 0;
        loop {
            let chunk = keys.next_chunk(HASHED_CHUNK_BYTES).await?;
            for kv in &chunk.kvs {
                hash = crc32c::crc32c_append(hash, &kv.encode_to_vec());
            }
            if chunk.header.is_some() {
                break;
            }
        }
        let header = Header::at(head.revision);
        Ok(HashResponse { header, hash, compact_revision: head.compacted, hash_revision })
    }
}

//! Reads all data of one revision, for a snapshot or a hash.

use std::sync::Arc;

use prost::Message;
use security::Role;

use super::error::{Error, Result, require};
use super::gateway::Gateway;
use super::identity::Identity;
use super::kv::range::RangeReader;
use super::kv::request::ImportedLease;
use super::lease::calls::leases_by_time_left;
use super::state::accounts::StoredAccounts;
use super::state::view::View;
use super::store::Transaction;
use super::survivor;
use crate::api::{HashResponse, Header, RangeRequest};

const HASHED_CHUNK_BYTES: usize = 1 << 20;

/// The state of one revision.
pub struct Export {
    pub revision: i64,
    pub keys: RangeReader,
    pub leases: Vec<ImportedLease>,
    pub accounts: StoredAccounts,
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
        Ok(Export {
            revision: view.head.revision,
            keys: RangeReader::open(view, &[], &RangeRequest::of_all_keys(0)).await?,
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

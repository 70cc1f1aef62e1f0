//! The services `Keyspace`, with a single default keyspace, and `Bootstrap`, which returns the
//! first regions, checks data directories and exchanges checkpoints.

use proto::cluster_version::VersionReport;
use proto::flotillapb::bootstrap_server::Bootstrap;
use proto::flotillapb::{
    CheckDirectoryRequest, CheckDirectoryResponse, ExchangeCheckpointRequest,
    ExchangeCheckpointResponse, InitialRegionsRequest, InitialRegionsResponse,
};
use proto::keyspacepb::keyspace_server::Keyspace;
use proto::keyspacepb::{KeyspaceMeta, LoadKeyspaceRequest, LoadKeyspaceResponse};
use proto::old_records;
use proto::pdpb::ErrorType;
use tonic::{Request, Response, Status};

use super::{Service, check_cluster};
use crate::core::{Change, Scheduler, ServerId};
use crate::server::error_map::pd_error;

/// The only keyspace.
const DEFAULT_KEYSPACE: &str = "DEFAULT";

#[tonic::async_trait]
impl Keyspace for Service {
    async fn load_keyspace(
        &self,
        request: Request<LoadKeyspaceRequest>,
    ) -> Result<Response<LoadKeyspaceResponse>, Status> {
        let LoadKeyspaceRequest { header, name } = request.into_inner();
        let work = async {
            if name != DEFAULT_KEYSPACE {
                let message = format!("there is no key space {name:?}, only {DEFAULT_KEYSPACE:?}");
                return Err(pd_error(ErrorType::EntryNotFound, message).into());
            }
            let keyspace = Some(KeyspaceMeta { id: 0, name, ..Default::default() });
            Ok(LoadKeyspaceResponse { keyspace, header: None })
        };
        self.respond(header.as_ref(), work).await
    }
}

#[tonic::async_trait]
impl Bootstrap for Service {
    async fn initial_regions(
        &self,
        request: Request<InitialRegionsRequest>,
    ) -> Result<Response<InitialRegionsResponse>, Status> {
        let InitialRegionsRequest { header, store_id } = request.into_inner();
        let work = async {
            let (regions, (stores_registered, stores_wanted)) = self
                .driver
                .with_core(|core, now_ms| {
                    core.note_waiting_store(store_id.into(), now_ms);
                    (core.initial_regions(store_id.into()), core.stores_awaited())
                })
                .await?;
            let regions = regions?;
            Ok(InitialRegionsResponse {
                header: None,
                planned: regions.is_some(),
                stores_registered,
                stores_wanted,
                regions: regions.unwrap_or_default(),
            })
        };
        self.respond(header.as_ref(), work).await
    }

    async fn check_directory(
        &self,
        request: Request<CheckDirectoryRequest>,
    ) -> Result<Response<CheckDirectoryResponse>, Status> {
        let request = request.into_inner();
        let header = request.header;
        let check = move |core: &mut Scheduler, now_ms| {
            Ok((Change::default(), core.check_directory(&request, now_ms)))
        };
        self.respond(header.as_ref(), async { Ok(self.driver.change_early(check).await?) }).await
    }

    async fn exchange_checkpoint(
        &self,
        mut request: Request<ExchangeCheckpointRequest>,
    ) -> Result<Response<ExchangeCheckpointResponse>, Status> {
        let version = VersionReport::take_from(&mut request);
        let ExchangeCheckpointRequest { header, report, .. } = request.into_inner();
        let mut report = report.unwrap_or_default();
        report.checkpoint.iter_mut().for_each(old_records::read_checkpoint);
        if check_cluster(&self.driver, header.as_ref()).is_err() {
            // `respond` refuses the request.
            let _ = self.driver.with_core(|core, _| core.note_foreign_store(&report)).await;
        }
        let store_id = report.store_id;
        let merge = move |core: &mut Scheduler, now_ms| core.merge_checkpoint(report, now_ms);
        let work = async {
            if self.driver.change_early(merge).await? {
                slog::warn!(self.logger, "the records were an older copy: updated from a store";
                    "store_id" => store_id);
            }
            self.driver.note_version(ServerId::Store(store_id.into()), version);
            let checkpoint = self.driver.with_core(|core, _| core.checkpoint()).await?;
            Ok(ExchangeCheckpointResponse { header: None, checkpoint: Some(checkpoint) })
        };
        self.respond(header.as_ref(), work).await
    }
}

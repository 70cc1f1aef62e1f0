//! The unary calls of the scheduler, each declared once by its request.
//!
//! The client library, the stores and the command line all send these requests with the client's
//! `Scheduler::call`. They differ only in how often they try.

use crate::channel::Channel;
use crate::flotillapb::bootstrap_client::BootstrapClient;
use crate::flotillapb::operations_client::OperationsClient;
use crate::pdpb::pd_client::PdClient;
use crate::pdpb::{RequestHeader, ResponseHeader};
use tonic::codegen::BoxFuture;
use tonic::{Request, Response, Status, Streaming};

use crate::internalpb::certificates_client::CertificatesClient;
use crate::internalpb::nodes_client::NodesClient;

/// A list of regions with long keys exceeds gRPC's default limit.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A call that is under way.
pub type Pending<R> = BoxFuture<Response<R>, Status>;

/// The request of a unary call.
pub trait SchedulerCall: Clone + Send + Sync {
    /// The message that answers it.
    type Response: HasHeader + Send;

    /// Replaces the header of the request.
    fn with_header(self, header: Option<RequestHeader>) -> Self;

    /// Makes the call, with the metadata of the request.
    fn send(request: Request<Self>, channel: Channel) -> Pending<Self::Response>;
}

/// A response of the scheduler.
pub trait HasHeader {
    /// The header, with the cluster id and possibly an error.
    fn header(&self) -> Option<&ResponseHeader>;
}

/// The two halves of a stream that was just opened.
impl<S, R> HasHeader for (S, Streaming<R>) {
    fn header(&self) -> Option<&ResponseHeader> {
        None
    }
}

/// Returns a function that sends a copy of the request, with this header, for each attempt.
pub fn rpc<Q: SchedulerCall>(
    request: Q,
    header: Option<RequestHeader>,
) -> impl Fn(Channel) -> Pending<Q::Response> + Send + Sync {
    let request = request.with_header(header);
    move |channel| Q::send(Request::new(request.clone()), channel)
}

/// Each line has a response, and before it the methods that return it. A response without a method
/// belongs to a call that its caller sends by itself, such as a stream.
macro_rules! calls {
    (
        $client:ident in $package:ident:
        $($($method:ident($request:ident))|* -> $response:ident;)+
    ) => {
        $(impl HasHeader for crate::$package::$response {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        }

        $(impl SchedulerCall for crate::$package::$request {
            type Response = crate::$package::$response;

            fn with_header(mut self, header: Option<RequestHeader>) -> Self {
                self.header = header;
                self
            }

            fn send(request: Request<Self>, channel: Channel) -> Pending<Self::Response> {
                let client = $client::new(channel);
                let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
                Box::pin(async move { client.$method(request).await })
            }
        })*)+
    };
}

calls! { PdClient in pdpb:
    alloc_id(AllocIdRequest) -> AllocIdResponse;
    ask_batch_split(AskBatchSplitRequest) -> AskBatchSplitResponse;
    get_all_stores(GetAllStoresRequest) -> GetAllStoresResponse;
    get_gc_safe_point(GetGcSafePointRequest) -> GetGcSafePointResponse;
    get_region(GetRegionRequest) | get_region_by_id(GetRegionByIdRequest) -> GetRegionResponse;
    get_store(GetStoreRequest) -> GetStoreResponse;
    is_bootstrapped(IsBootstrappedRequest) -> IsBootstrappedResponse;
    put_store(PutStoreRequest) -> PutStoreResponse;
    report_batch_split(ReportBatchSplitRequest) -> ReportBatchSplitResponse;
    scan_regions(ScanRegionsRequest) -> ScanRegionsResponse;
    store_heartbeat(StoreHeartbeatRequest) -> StoreHeartbeatResponse;
    -> GetClusterInfoResponse;
    -> GetMembersResponse;
    -> TsoResponse;
}

calls! { BootstrapClient in flotillapb:
    check_directory(CheckDirectoryRequest) -> CheckDirectoryResponse;
    exchange_checkpoint(ExchangeCheckpointRequest) -> ExchangeCheckpointResponse;
    initial_regions(InitialRegionsRequest) -> InitialRegionsResponse;
}

calls! { OperationsClient in flotillapb:
    add_operator(AddOperatorRequest) -> AddOperatorResponse;
    balance(BalanceRequest) -> BalanceResponse;
    cancel_operator(CancelOperatorRequest) -> CancelOperatorResponse;
    change_store(ChangeStoreRequest) -> ChangeStoreResponse;
    config(ConfigRequest) -> ConfigResponse;
    gc(GcRequest) -> GcResponse;
    history(HistoryRequest) -> HistoryResponse;
    list_operators(ListOperatorsRequest) -> ListOperatorsResponse;
    list_regions(ListRegionsRequest) -> ListRegionsResponse;
    list_stores(ListStoresRequest) -> ListStoresResponse;
    remove_member(RemoveMemberRequest) -> RemoveMemberResponse;
    -> RecoverSchedulerResponse;
}

calls! { NodesClient in internalpb:
    list(ListMachinesRequest) -> Machines;
    opening(OpeningRequest) | remove(RemoveNodeRequest) -> ClusterOpening;
    report(NodeReport) -> NodeOrders;
    -> UpgradeStatus;
}

calls! { CertificatesClient in internalpb:
    revoke(RevokeRequest) -> RevokeResponse;
}

//! Large results over real sockets: whole for the clients of TiKV, in pages for ours.

use bytes::Bytes;
use client::ScanOptions;
use futures::stream;
use proto::kvrpcpb::{Context, RawPutRequest, RawScanRequest};
use proto::tikvpb::BatchCommandsRequest;
use proto::tikvpb::batch_commands_request::{Request, request};
use proto::tikvpb::batch_commands_response::response;
use server::Config;
use tonic::codec::CompressionEncoding;

use crate::clients::connect;
use crate::harness::Cluster;

/// The values together exceed a page, which has less than 4 MiB.
const VALUES: usize = 9;

async fn large_cluster() -> Cluster {
    // A split would end a scan early.
    let mut settings = Config::default();
    settings.raftstore.region_max_bytes = 1 << 30;
    let cluster = Cluster::start_with(1, settings).await;
    for number in 0..VALUES {
        let key = Bytes::from(format!("key{number}"));
        let value = vec![b'x'; 1 << 20].into();
        cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    }
    cluster
}

fn scan(context: Option<Context>) -> RawScanRequest {
    RawScanRequest { context, limit: 100_000, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_tikv_gets_every_row_even_for_a_compressed_request() {
    let cluster = large_cluster().await;
    for encoding in [None, Some(CompressionEncoding::Gzip)] {
        let found = cluster
            .at_leader(b"key0", async |client, context| {
                let mut client = client.max_decoding_message_size(64 << 20);
                if let Some(encoding) = encoding {
                    client = client.send_compressed(encoding).accept_compressed(encoding);
                }
                let response = client.raw_scan(scan(context)).await.ok()?;
                let used = response.metadata().get("grpc-encoding").is_some();
                assert!(!used, "responses are not compressed");
                let found = response.into_inner();
                found.region_error.is_none().then_some(found)
            })
            .await;
        assert_eq!(found.kvs.len(), VALUES);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_client_gets_every_row_in_pages() {
    let cluster = large_cluster().await;
    let client = connect(&cluster).await;
    let rows = client.scan(ScanOptions::default()).collect().await.unwrap();
    assert_eq!(rows.len(), VALUES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_of_another_client_gets_every_row() {
    let cluster = large_cluster().await;
    assert_eq!(rows_on_a_stream(&cluster).await, VALUES);
    for number in 0..12 {
        let key = Bytes::from(format!("large{number}"));
        let value = vec![b'x'; 5 << 20].into();
        cluster.put(RawPutRequest { key, value, ..Default::default() }).await;
    }
    assert_eq!(rows_on_a_stream(&cluster).await, VALUES + 12);
}

async fn rows_on_a_stream(cluster: &Cluster) -> usize {
    let page = cluster
        .at_leader(b"key0", async |client, context| {
            let mut client = client.max_decoding_message_size(usize::MAX);
            let requests = vec![Request { cmd: Some(request::Cmd::RawScan(scan(context))) }];
            let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
            let responses = client.batch_commands(stream::iter([batch])).await.ok()?;
            let message = responses.into_inner().message().await.ok()??;
            match message.responses.into_iter().next()?.cmd? {
                response::Cmd::RawScan(page) => page.region_error.is_none().then_some(page),
                other => panic!("{other:?}"),
            }
        })
        .await;
    page.kvs.len()
}

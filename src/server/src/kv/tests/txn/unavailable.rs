//! Commands that need a timestamp while the scheduler does not answer.

use super::*;
use crate::kv::txn::scheduler_timestamps::OnTimestamp;

struct NoScheduler;

impl TimestampOracle for NoScheduler {
    fn timestamp(&self, then: OnTimestamp) {
        then(None);
    }
}

#[tokio::test]
async fn each_client_gets_the_error_after_which_it_waits() {
    let store = Store::with_oracle(NoScheduler);
    let call = |agent: &'static str| {
        let key = bytes("a");
        let version = u64::MAX - 1;
        let mut call = Request::new(GetRequest { key, version, ..Default::default() });
        call.metadata_mut().insert("user-agent", agent.parse().unwrap());
        call
    };
    let response = store.service.kv_get(call("grpc-go/1.63.2")).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().max_timestamp_not_synced.is_some());
    let response = store.service.kv_get(call("tonic/0.10.2")).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().stale_command.is_some());

    let prewrite =
        PrewriteRequest { use_async_commit: true, ..prewrite(at(1), vec![put("a", "1")]) };
    let response = store.service.kv_prewrite(own_call(prewrite)).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().max_timestamp_not_synced.is_some());
    assert_eq!(store.counters.region_errors.get(), 3);
}

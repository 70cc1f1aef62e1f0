//! The gRPC service `flotilla.Deadlock`, and conversions of waits and deadlocks.

use std::sync::Arc;

use proto::flotillapb::deadlock_server::Deadlock as DeadlockApi;
use proto::flotillapb::{self as wire, DetectRequest, DetectResponse, WaitNews};
use proto::limits::KEY_BYTES_MAX;
use tonic::{Request, Response, Status};
use txn::TimeStamp;
use txn::deadlock::{Deadlock, TAG_BYTES_MAX, WaitForEdge};

use super::{BATCH_MAX, SharedDetector, WaitEvent};

/// Serves this store's detector to the other stores.
pub(crate) struct DeadlockService {
    pub(crate) detector: Arc<SharedDetector>,
    pub(crate) cluster_id: u64,
}

#[tonic::async_trait]
impl DeadlockApi for DeadlockService {
    async fn detect(
        &self,
        request: Request<DetectRequest>,
    ) -> Result<Response<DetectResponse>, Status> {
        let DetectRequest { cluster_id, news } = request.into_inner();
        if cluster_id != self.cluster_id {
            return Err(Status::invalid_argument(format!(
                "cluster_id is {cluster_id}, this store is of cluster {}",
                self.cluster_id
            )));
        }
        if news.len() > BATCH_MAX {
            let got = news.len();
            return Err(Status::invalid_argument(format!(
                "news is {got}, the limit is {BATCH_MAX}"
            )));
        }
        let news = news.into_iter().map(parse_event).collect::<Result<Vec<_>, _>>()?;
        let circles = self.detector.report(news).into_iter().map(deadlock_to_wire).collect();
        Ok(Response::new(DetectResponse { circles }))
    }
}

fn parse_event(news: WaitNews) -> Result<WaitEvent, Status> {
    let wait = news.wait.ok_or_else(|| Status::invalid_argument("news[].wait is missing"))?;
    check_length("key", wait.key.len(), KEY_BYTES_MAX, "KEY_BYTES_MAX")?;
    check_length("tag", wait.tag.len(), TAG_BYTES_MAX, "TAG_BYTES_MAX")?;
    let wait = wait_from_wire(wait);
    Ok(if news.is_over { WaitEvent::Ended(wait) } else { WaitEvent::Started(wait) })
}

fn check_length(field: &str, got: usize, max: usize, limit_name: &str) -> Result<(), Status> {
    if got > max {
        return Err(Status::invalid_argument(format!(
            "news[].wait.{field} is {got} bytes, the limit is {max} ({limit_name})"
        )));
    }
    Ok(())
}

pub(super) fn event_to_wire(event: WaitEvent) -> WaitNews {
    let (wait, is_over) = match event {
        WaitEvent::Started(wait) => (wait, false),
        WaitEvent::Ended(wait) => (wait, true),
    };
    WaitNews { wait: Some(wait_to_wire(wait)), is_over }
}

fn wait_to_wire(wait: WaitForEdge) -> wire::Wait {
    let WaitForEdge { waiter, holder, key, tag } = wait;
    wire::Wait { waiter: waiter.get(), holder: holder.get(), key, tag }
}

fn wait_from_wire(wait: wire::Wait) -> WaitForEdge {
    let wire::Wait { waiter, holder, key, tag } = wait;
    WaitForEdge { waiter: TimeStamp::new(waiter), holder: TimeStamp::new(holder), key, tag }
}

/// `None` for a deadlock without waits.
pub(super) fn deadlock_from_wire(deadlock: wire::Circle) -> Option<Deadlock> {
    let chain: Vec<_> = deadlock.waits.into_iter().map(wait_from_wire).collect();
    let closed_by = chain.last()?.clone();
    Some(Deadlock { closed_by, chain })
}

fn deadlock_to_wire(deadlock: Deadlock) -> wire::Circle {
    wire::Circle { waits: deadlock.chain.into_iter().map(wait_to_wire).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn news(waiter: u64, holder: u64, key: &'static str, is_over: bool) -> WaitNews {
        let tag = format!("tag {waiter}").into();
        WaitNews { wait: Some(wire::Wait { waiter, holder, key: key.into(), tag }), is_over }
    }

    async fn detect(
        service: &DeadlockService,
        news: Vec<WaitNews>,
    ) -> Result<Vec<wire::Circle>, Status> {
        let request = DetectRequest { cluster_id: 7, news };
        let response = service.detect(Request::new(request)).await?;
        Ok(response.into_inner().circles)
    }

    fn service() -> DeadlockService {
        DeadlockService { detector: SharedDetector::new(), cluster_id: 7 }
    }

    #[tokio::test]
    async fn reported_waits_that_close_a_cycle_return_the_deadlock() {
        let service = service();
        assert_eq!(detect(&service, vec![news(1, 2, "b", false)]).await.unwrap(), vec![]);
        let circles = detect(&service, vec![news(2, 1, "a", false)]).await.unwrap();
        let tags: Vec<_> = circles[0].waits.iter().map(|wait| &wait.tag).collect();
        assert_eq!(tags, ["tag 1", "tag 2"]);
        let deadlock = deadlock_from_wire(circles[0].clone()).expect("has waits");
        assert_eq!((deadlock.chain.len(), deadlock.closed_by.waiter), (2, TimeStamp::new(2)));
        assert_eq!(deadlock_to_wire(deadlock), circles[0]);
        let over = vec![news(1, 2, "b", true), news(2, 1, "a", false)];
        assert_eq!(detect(&service, over).await.unwrap(), vec![], "in the order of the news");
    }

    #[tokio::test]
    async fn invalid_events_are_rejected_with_the_field() {
        let service = service();
        let foreign = DetectRequest { cluster_id: 8, news: Vec::new() };
        let status = service.detect(Request::new(foreign)).await.unwrap_err();
        assert_eq!(status.message(), "cluster_id is 8, this store is of cluster 7");
        let tagged = wire::Wait { tag: vec![0; TAG_BYTES_MAX + 1].into(), ..Default::default() };
        let refused = [
            (
                vec![WaitNews { wait: Some(tagged), is_over: false }],
                "news[].wait.tag is 257 bytes, the limit is 256 (TAG_BYTES_MAX)",
            ),
            (vec![WaitNews::default()], "news[].wait is missing"),
            (vec![news(1, 2, "", false); BATCH_MAX + 1], "news is 1025, the limit is 1024"),
        ];
        for (news, expected) in refused {
            assert_eq!(detect(&service, news).await.unwrap_err().message(), expected);
        }
        let mut long = news(1, 2, "", false);
        if let Some(wait) = &mut long.wait {
            wait.key = vec![0; KEY_BYTES_MAX + 1].into();
        }
        let status = detect(&service, vec![long]).await.unwrap_err();
        let expected = "news[].wait.key is 8193 bytes, the limit is 8192 (KEY_BYTES_MAX)";
        assert_eq!(status.message(), expected);
    }
}

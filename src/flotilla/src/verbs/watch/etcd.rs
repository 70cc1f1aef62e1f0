//! `watch --etcd`: follows keys of etcd's API, and resumes at any gateway when its own fails.

use client::{Error, KeyRange};
use etcd::api::WatchResponse;

use super::RETRY_PAUSE;
use super::sink::{Event, Sink};
use crate::context::Context;
use crate::etcd_keys::refusal_or;
use crate::failure::Failure;
use crate::output::note;

struct Watch<'a> {
    range: KeyRange,
    sink: &'a mut Sink,
    /// All changes up to this revision were delivered. It is `None` until the watch has begun.
    revision: Option<i64>,
}

pub(super) async fn run(
    context: &mut Context,
    range: KeyRange,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let mut watch = Watch { range, sink, revision: None };
    let mut reported = None;
    loop {
        match watch.follow_one_gateway(context).await {
            Err(Failure::Client(error)) if error.is_retryable() && watch.revision.is_some() => {
                if reported != watch.revision {
                    note(&format!("warning: the watch waits for a gateway: {error}"));
                }
                reported = watch.revision;
            }
            outcome => return outcome,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Watch<'_> {
    async fn follow_one_gateway(&mut self, context: &mut Context) -> Result<(), Failure> {
        let gateway = context.etcd_keys().await?;
        let next_revision = self.revision.map(|revision| revision + 1);
        let mut responses = gateway.watch(self.range.clone(), next_revision).await?;
        while !self.sink.is_done() {
            let response = responses.message().await;
            let response = response.map_err(|status| refusal_or(&status, Error::Unreachable))?;
            let ended = || Error::Unreachable("the gateway has ended the watch".to_owned());
            self.deliver(response.ok_or_else(ended)?).await?;
        }
        Ok(())
    }

    async fn deliver(&mut self, response: WatchResponse) -> Result<(), Failure> {
        if response.canceled {
            return Err(Failure::refused(match response.compact_revision {
                0 => response.cancel_reason,
                revision => format!("the changes before revision {revision} were compacted"),
            }));
        }
        let newest = response.header.unwrap_or_default().revision;
        if self.revision.is_none() {
            note(&format!("watching the changes after revision {newest}"));
            self.revision = Some(newest);
        } else if !response.created && response.events.is_empty() {
            self.revision = Some(newest);
        }
        for commit in response.events.chunk_by(|a, b| a.revision() == b.revision()) {
            for event in commit {
                let Some(pair) = &event.kv else { continue };
                let value = (!event.is_delete).then_some(&pair.value);
                self.sink.send(Event { key: &pair.key, value, times: None }).await?;
            }
            self.revision = Some(commit[0].revision());
            if self.sink.is_done() {
                break;
            }
        }
        self.sink.flush()
    }
}

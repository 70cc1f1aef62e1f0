//! The gateway that a command runs for itself.

use std::time::Duration;

use client::Client;
use futures::future::{BoxFuture, join};

use super::error::Error;
use crate::cluster;
use crate::core::{Gateway, Limits, upkeep};

/// Runs `work` beside the gateway's own, once no repair is under way.
pub(super) async fn with_gateway<T>(
    client: &Client,
    prefix: &str,
    work: impl AsyncFnOnce(&Gateway) -> Result<T, Error>,
) -> Result<T, Error> {
    let (gateway, serving) = cluster::open(client, prefix, Limits::default()).await?;
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let upkeep: BoxFuture<'_, ()> = Box::pin(upkeep(gateway.clone(), Duration::ZERO, log));
    let working = async {
        gateway.await_repair().await;
        Box::pin(work(&gateway)).await
    };
    tokio::select! {
        outcome = working => outcome,
        _ = join(serving, upkeep) => Err(crate::core::Error::Stopped.into()),
    }
}

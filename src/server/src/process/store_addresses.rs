//! Keeps the addresses of all stores on disk, for times when the scheduler is unreachable.
//!
//! A new leader must reach peers that its store never contacted, and a store that restarts while
//! the scheduler is down knows no address. So every store fetches all addresses at intervals and
//! writes them to a file in its data directory: one line per store, with id and address. They are
//! hints: messages name the store they are for, and any other store rejects them, so an outdated or
//! corrupt file only costs a failed attempt.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::ids::StoreId;
use proto::metapb;
use transport::Transport;

use crate::scheduler_client::SchedulerClient;

/// Interval of the refresh.
const INTERVAL: Duration = Duration::from_secs(5);

type Addresses = BTreeMap<StoreId, String>;

pub(super) struct StoreAddresses {
    pub(super) transport: Transport,
    file: PathBuf,
    log: slog::Logger,
}

impl StoreAddresses {
    /// Loads the file and passes the addresses to the transport.
    pub(super) fn load(
        data_dir: &Path,
        transport: Transport,
        log: &slog::Logger,
    ) -> StoreAddresses {
        let file = data_dir.join("neighbours"); // The name is part of the on-disk format.
        // At the first start there is no file, and the transport asks the scheduler.
        transport.learn_addresses(parse(&std::fs::read_to_string(&file).unwrap_or_default()));
        StoreAddresses { transport, file, log: log.clone() }
    }

    /// Refreshes the addresses; never returns.
    pub(super) async fn refresh(&self, scheduler: &SchedulerClient) {
        let mut written = Addresses::new();
        let mut interval = tokio::time::interval(INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let Ok(stores) = scheduler.members.stores().await else { continue };
            let addresses = addresses_of(stores);
            self.transport.learn_addresses(addresses.clone());
            if addresses == written {
                continue;
            }
            match self.write(&addresses).await {
                Ok(()) => written = addresses,
                Err(error) => {
                    slog::warn!(self.log, "cannot save the addresses of the other stores";
                    "file" => %self.file.display(), "reason" => %error)
                }
            }
        }
    }

    /// Writes the file without a sync: losing it in a machine crash does no harm.
    async fn write(&self, addresses: &Addresses) -> std::io::Result<()> {
        let file = self.file.clone();
        let text = render(addresses);
        let write = move || {
            let temporary = file.with_extension("draft");
            std::fs::write(&temporary, text)?;
            std::fs::rename(&temporary, &file)
        };
        // A disk that hangs must not stop the network thread.
        tokio::task::spawn_blocking(write).await?
    }
}

fn addresses_of(stores: Vec<metapb::Store>) -> Addresses {
    let address = |store: metapb::Store| match store.peer_address.is_empty() {
        true => (StoreId::from(store.id), store.address),
        false => (StoreId::from(store.id), store.peer_address),
    };
    // A store whose address was taken may still be found at the one it had before.
    stores.into_iter().filter(|store| !store.address.is_empty()).map(address).collect()
}

fn render(addresses: &Addresses) -> String {
    let mut text = String::new();
    for (store, address) in addresses {
        let _ = writeln!(text, "{store} {address}");
    }
    text
}

fn parse(text: &str) -> Addresses {
    let line = |line: &str| {
        let (store, address) = line.split_once(' ')?;
        Some((StoreId::from(store.parse::<u64>().ok()?), address.to_owned()))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_lines_are_skipped() {
        let addresses: Addresses = [(1, "127.0.0.1:20160"), (4, "db-4.example:20160")]
            .map(|(id, at)| (id.into(), at.into()))
            .into();
        assert_eq!(parse(&render(&addresses)), addresses);
        assert_eq!(
            parse("4 db-4.example:20160\nx y\n\0\0\0\n17"),
            [(4.into(), "db-4.example:20160".into())].into()
        );
    }
}

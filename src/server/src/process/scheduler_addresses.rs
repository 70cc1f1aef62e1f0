//! Follows the scheduler's members and keeps their addresses on disk, for a restart after all
//! members in the store's settings were replaced.
//!
//! The file has one line per member, with the cluster id and the address.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::scheduler_client::SchedulerClient;

/// The interval is shorter than the time for which the scheduler keeps its members after one has
/// joined.
const INTERVAL: Duration = Duration::from_secs(2);

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("schedulers")
}

/// The number of schedulers that the store with this directory has last known.
pub fn saved_scheduler_count(data_dir: &Path) -> usize {
    std::fs::read_to_string(file(data_dir)).unwrap_or_default().lines().count()
}

/// The saved addresses of this cluster's schedulers.
pub fn load(data_dir: &Path, cluster_id: u64) -> Vec<String> {
    let text = std::fs::read_to_string(file(data_dir)).unwrap_or_default();
    let prefix = format!("{cluster_id} ");
    text.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect()
}

/// Refreshes the addresses; never returns.
pub(super) async fn refresh(
    data_dir: &Path,
    cluster_id: u64,
    scheduler: &SchedulerClient,
    log: &slog::Logger,
) {
    let mut saved = load(data_dir, cluster_id);
    loop {
        if let Some(addresses) = scheduler.refresh_members().await.filter(|now| *now != saved) {
            let dir = data_dir.to_owned();
            let copy = addresses.clone();
            let outcome = tokio::task::spawn_blocking(move || save(&dir, cluster_id, &copy)).await;
            match outcome.unwrap_or_else(|error| Err(error.into())) {
                Ok(()) => saved = addresses,
                Err(error) => slog::warn!(log, "cannot save the addresses of the schedulers";
                    "file" => %file(data_dir).display(), "reason" => %error),
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn save(data_dir: &Path, cluster_id: u64, addresses: &[String]) -> std::io::Result<()> {
    let temporary = file(data_dir).with_extension("draft");
    let mut draft = std::fs::File::create(&temporary)?;
    addresses.iter().try_for_each(|address| writeln!(draft, "{cluster_id} {address}"))?;
    draft.sync_all()?;
    std::fs::rename(temporary, file(data_dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_another_cluster_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert!(load(dir.path(), 71).is_empty());
        let addresses = ["a:1".to_owned(), "b:2".to_owned()];
        save(dir.path(), 71, &addresses).unwrap();
        assert_eq!(load(dir.path(), 71), addresses);
        assert!(load(dir.path(), 7).is_empty());
    }
}

//! Derives the settings of one of a machine's stores from settings that all of them share.
//!
//! The port and the directory depend only on the store's number, so the count may change later.

use std::num::NonZero;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;

use server::Config;

/// One of the stores of a machine, written as `2-of-4`.
#[derive(Clone, Copy, Debug)]
pub struct Instance {
    number: u8,
    count: u8,
}

impl FromStr for Instance {
    type Err = &'static str;

    fn from_str(typed: &str) -> Result<Instance, Self::Err> {
        let expected = "expected K-of-N, such as 2-of-4, with K from 1 to N and N at most 255";
        let (number, count) = typed.split_once("-of-").ok_or(expected)?;
        let number: u8 = number.parse().map_err(|_| expected)?;
        let count: u8 = count.parse().map_err(|_| expected)?;
        (1..=count).contains(&number).then_some(Instance { number, count }).ok_or(expected)
    }
}

impl Instance {
    /// Turns the machine's settings into this store's. The default memory budget is meant for one
    /// store, so only a given one is divided. An error names its setting in backticks.
    pub fn apply(self, config: &mut Config, is_budget_given: bool) -> Result<(), String> {
        if config.data_dir.join("db").exists() {
            return Err("setting `data_dir` is the directory of a single store: \
                        choose another one for --instance"
                .to_owned());
        }
        config.stores_on_disk = self.stores_on_disk(&config.data_dir);
        config.data_dir.push(self.number.to_string());
        config.addr = self.own_address("addr", &config.addr)?;
        if !config.advertise_addr.is_empty() {
            config.advertise_addr = self.own_address("advertise_addr", &config.advertise_addr)?;
        }
        add_host_label(&mut config.labels)?;

        let count = usize::from(self.count);
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        config.network_threads = config.network_threads_on(cores.div_ceil(count));
        if is_budget_given {
            config.memory_budget_bytes /= count;
        }
        config.validate().map_err(|error| format!("{error} for each of {count} stores"))
    }

    /// Adds the store's number to the port. Port 0 stays, because it chooses a free port.
    fn own_address(self, setting: &str, shared: &str) -> Result<String, String> {
        let port_max = u16::MAX - u16::from(self.count);
        let (host, port) = shared.rsplit_once(':').unwrap_or_default();
        match port.parse::<u16>() {
            Ok(0) => Ok(shared.to_owned()),
            Ok(port) if port <= port_max => Ok(format!("{host}:{}", port + u16::from(self.number))),
            _ => Err(format!(
                "setting `{setting}` must have a port of at most {port_max}, \
                 because each store adds its number"
            )),
        }
    }

    /// Counts the stores whose directories are, or will be, on this store's file system.
    fn stores_on_disk(self, shared_dir: &Path) -> u64 {
        let device_of = |number: u8| {
            let directory = Path::new(".").join(shared_dir).join(number.to_string());
            let existing = directory.ancestors().find_map(|path| path.metadata().ok());
            existing.map(|metadata| metadata.dev())
        };
        let own_device = device_of(self.number);
        (1..=self.count).filter(|number| device_of(*number) == own_device).count() as u64
    }
}

/// Adds the machine's name as the label `host`, unless the user has given that label.
fn add_host_label(labels: &mut Vec<String>) -> Result<(), String> {
    let mut given = labels.iter().filter_map(|label| label.split_once('='));
    if given.any(|(name, _)| name.trim() == "host") {
        return Ok(());
    }
    let host = nix::unistd::gethostname().map_err(|error| {
        format!("setting `labels` needs host=NAME, as the host name cannot be read: {error}")
    })?;
    labels.push(format!("host={}", host.display()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Instance = Instance { number: 2, count: 4 };

    #[test]
    fn a_store_gets_its_port_its_directory_and_its_shares() {
        let mut config = Config {
            advertise_addr: "[::1]:3000".into(),
            labels: vec!["zone=a".into()],
            memory_budget_bytes: 1 << 30,
            ..Config::default()
        };
        "2-of-4".parse::<Instance>().unwrap().apply(&mut config, true).unwrap();
        assert_eq!(config.addr, "127.0.0.1:20162");
        assert_eq!(config.advertise_addr, "[::1]:3002");
        assert_eq!(config.data_dir, Path::new("data/store/2"));
        assert_eq!(config.labels[0], "zone=a");
        assert!(config.labels[1].starts_with("host="));
        assert_eq!(config.memory_budget_bytes, 256 << 20);
        assert_eq!(config.stores_on_disk, 4);
    }

    #[test]
    fn given_hosts_and_threads_and_the_default_budget_stay() {
        let labels = vec!["host = h".to_owned()];
        let mut config = Config { labels, network_threads: 11, ..Config::default() };
        SECOND.apply(&mut config, false).unwrap();
        assert_eq!(config.labels, ["host = h"]);
        assert_eq!(config.network_threads, 11);
        assert_eq!(config.memory_budget_bytes, Config::default().memory_budget_bytes);
    }

    #[test]
    fn threads_follow_the_share_of_the_cores() {
        let mut config = Config::default();
        Instance { number: 1, count: u8::MAX }.apply(&mut config, false).unwrap();
        assert_eq!(config.network_threads, 1);
    }

    #[test]
    fn a_disk_of_its_own_is_not_divided() {
        let shared = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/proc", shared.path().join("2")).unwrap();
        assert_eq!(SECOND.stores_on_disk(shared.path()), 1);
        assert_eq!(Instance { number: 1, count: 4 }.stores_on_disk(shared.path()), 3);
    }

    #[test]
    fn what_cannot_be_divided_is_refused() {
        for typed in ["2", "0-of-4", "5-of-4", "1-of-0", "1-of-256", "a-of-b"] {
            let refused = typed.parse::<Instance>().unwrap_err();
            assert!(refused.starts_with("expected K-of-N"), "{typed}");
        }
        let used = tempfile::tempdir().unwrap();
        std::fs::create_dir(used.path().join("db")).unwrap();
        for (mut config, expected) in [
            (Config { addr: "a:65532".into(), ..Config::default() }, "at most 65531"),
            (Config { data_dir: used.path().into(), ..Config::default() }, "`data_dir`"),
            (Config { memory_budget_bytes: 32 << 20, ..Config::default() }, "each of 4 stores"),
        ] {
            let error = SECOND.apply(&mut config, true).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}

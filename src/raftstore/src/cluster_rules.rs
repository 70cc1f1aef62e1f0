//! What a store takes over from the settings of its cluster while it runs.

use proto::flotillapb::Settings;

use crate::config::Config;

/// The name of the cluster's setting for the size of regions.
const REGION_MAX_BYTES: &str = "region_max_bytes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterRules {
    pub region_max_bytes: u64,
    pub region_part_bytes: u64,
    pub region_max_keys: u64,
}

impl ClusterRules {
    /// A limit of the store follows the cluster's size of regions only if it has its default.
    pub fn new(own: &Config, cluster: &Settings) -> ClusterRules {
        let usual = Config::default();
        let recorded = cluster.items.iter().find(|item| item.name == REGION_MAX_BYTES);
        let followed: Option<u64> = recorded
            .and_then(|item| item.value.parse().ok())
            .filter(|_| own.region_max_bytes == usual.region_max_bytes);
        let region_max_bytes = followed.unwrap_or(own.region_max_bytes);
        // Otherwise the number of keys would keep regions of small values at their old size.
        let region_max_keys = match followed {
            Some(bytes) if own.region_max_keys == usual.region_max_keys => {
                own.region_max_keys * bytes.div_ceil(usual.region_max_bytes).max(1)
            }
            _ => own.region_max_keys,
        };
        let is_part_too_large = own.region_part_bytes > region_max_bytes;
        ClusterRules {
            region_max_bytes,
            region_part_bytes: if is_part_too_large { 0 } else { own.region_part_bytes },
            region_max_keys,
        }
    }

    pub(crate) fn apply_to(self, config: &mut Config) {
        config.region_max_bytes = self.region_max_bytes;
        config.region_part_bytes = self.region_part_bytes;
        config.region_max_keys = self.region_max_keys;
    }
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::ConfigItem;

    use super::*;

    fn limits(own: &Config, cluster_bytes: Option<u64>) -> (u64, u64) {
        let item = |bytes: u64| ConfigItem {
            name: REGION_MAX_BYTES.to_owned(),
            value: bytes.to_string(),
            ..ConfigItem::default()
        };
        let cluster =
            Settings { items: Vec::from_iter(cluster_bytes.map(item)), ..Settings::default() };
        let rules = ClusterRules::new(own, &cluster);
        (rules.region_max_bytes, rules.region_max_keys)
    }

    #[test]
    fn only_a_store_without_a_size_of_its_own_follows_the_cluster() {
        let usual = Config::default();
        assert_eq!(limits(&usual, None), (64 << 20, 640_000));
        assert_eq!(limits(&usual, Some(256 << 20)), (256 << 20, 2_560_000));
        assert_eq!(limits(&usual, Some(1 << 20)), (1 << 20, 640_000));
        let own = Config { region_max_bytes: 4096, ..usual };
        assert_eq!(limits(&own, Some(256 << 20)), (4096, 640_000));
    }
}

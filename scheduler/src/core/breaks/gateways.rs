//! The registrations of gateways: their key prefixes, and the addresses of those that run.
//!
//! The record changes when a gateway comes or goes. The time of its last report is only in memory,
//! so a renewal writes nothing. A new leader counts the recorded gateways as running until they
//! have had the time to report.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::escape::show;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::{GatewayRegistration, GatewayRoster, HistoryBreak, Registrations};
use proto::gateway_rows::DEFAULT_PREFIX;
use proto::limits::ADDRESS_BYTES_MAX;

use super::Draft;
use super::ranges::prefixes_overlap;
use crate::core::Error;
use crate::core::error::{check_length, refused};

/// A gateway counts as running for this long after a report. It reports at least every 2 s.
pub(super) const RUNNING_MS: u64 = 6000;
/// A silent gateway is forgotten after this time. It has no data, and may return at any address.
const SILENT_MS: u64 = 3_600_000;
/// The most silent gateways of one prefix.
const SILENT_MAX: usize = 16;
pub(super) const PREFIXES_MAX: usize = 256;
const RUNNING_MAX: usize = 1024;
const PREFIX_BYTES_MAX: usize = 1024;
/// The size of one roster, and of all together. Each report is answered with all of them.
const ROSTER_BYTES_MAX: usize = 32 << 10;
const ROSTERS_BYTES_MAX: usize = 256 << 10;

/// When each gateway has last reported, in monotonic time, by prefix and address.
#[derive(Debug, Default)]
pub(in crate::core) struct GatewayContacts(BTreeMap<(Bytes, String), u64>);

impl GatewayContacts {
    pub(super) fn note(&mut self, report: &GatewayReport, now_ms: u64) {
        if !report.is_leaving && !report.is_deleted {
            self.0.insert((report.prefix.clone(), report.address.clone()), now_ms);
        }
    }

    /// Moves the gateways that have stopped reporting from `running` to `silent`, and forgets them
    /// after [`SILENT_MS`]. The silence of one that has not reported to this leader begins with the
    /// first call.
    pub(super) fn drop_silent(&mut self, registrations: &mut Registrations, now_ms: u64) {
        // The map is rebuilt, so that it keeps only the gateways that are still registered.
        let earlier = std::mem::take(&mut self.0);
        for GatewayRegistration { prefix, running, silent, .. } in &mut registrations.gateways {
            let mut silence_ms = |address: &String| {
                let gateway = (prefix.clone(), address.clone());
                let last_ms = earlier.get(&gateway).copied().unwrap_or(now_ms);
                self.0.insert(gateway, last_ms);
                now_ms.saturating_sub(last_ms)
            };
            silent.extend(running.extract_if(.., |address| silence_ms(address) >= RUNNING_MS));
            silent.retain(|address| silence_ms(address) < SILENT_MS);
            silent.drain(..silent.len().saturating_sub(SILENT_MAX));
        }
    }
}

impl Draft {
    pub(super) fn report_gateway(&mut self, report: &GatewayReport) -> Result<(), Error> {
        let GatewayReport { prefix, address, is_leaving, is_deleted, roster } = report;
        check_length("gateway.prefix", prefix, 1..=PREFIX_BYTES_MAX)?;
        let gateways = &mut self.registrations.gateways;
        if *is_deleted {
            let removed = gateways.extract_if(.., |known| known.prefix == prefix).count();
            // Old versions of the rows can still be read, so the stores must go on hiding them.
            if removed > 0 && prefix == DEFAULT_PREFIX {
                self.register_prefix(prefix)?;
            }
        } else if !is_leaving {
            self.add_running_gateway(prefix, address)?;
            if let Some(roster) = roster {
                self.replace_roster(prefix, roster)?;
            }
        } else if let Some(known) = gateways.iter_mut().find(|known| known.prefix == prefix) {
            known.running.retain(|running| running != address);
            known.silent.retain(|silent| silent != address);
        }
        Ok(())
    }

    fn replace_roster(&mut self, prefix: &[u8], roster: &GatewayRoster) -> Result<(), Error> {
        check_length("gateway.roster", &roster.members, 0..=ROSTER_BYTES_MAX)?;
        let others = self.registrations.gateways.iter().filter(|known| known.prefix != prefix);
        let used_bytes: usize =
            others.flat_map(|known| &known.roster).map(|other| other.members.len()).sum();
        if used_bytes + roster.members.len() > ROSTERS_BYTES_MAX {
            return refused(format!(
                "the members of all prefixes exceed {ROSTERS_BYTES_MAX} bytes"
            ));
        }
        let stored = &mut self.register_prefix(prefix)?.roster;
        if roster.version == stored.as_ref().map_or(0, |stored| stored.version) + 1 {
            *stored = Some(roster.clone());
        }
        Ok(())
    }

    /// Refuses to restore a part of the data of a running gateway. The backup of such a part may
    /// have no key by which the restore could tell the prefix.
    pub(super) fn check_restore_within_prefix(
        &mut self,
        asked: &HistoryBreak,
    ) -> Result<(), Error> {
        if asked.cause() != Cause::Restore {
            return Ok(());
        }
        let prefixes = self.registrations.gateways.iter().map(|known| known.prefix.clone());
        let around: Vec<Bytes> =
            prefixes.filter(|prefix| asked.start_key.starts_with(prefix)).collect();
        self.claim_gateway_prefixes(&around)
    }

    /// Registers the prefixes into which a restore or an import writes, unless a gateway runs on
    /// some of their keys.
    pub(super) fn claim_gateway_prefixes(&mut self, prefixes: &[Bytes]) -> Result<(), Error> {
        if prefixes.len() > PREFIXES_MAX {
            return Err(Error::invalid("gateway_prefixes", format!("more than {PREFIXES_MAX}")));
        }
        for prefix in prefixes {
            check_length("gateway_prefixes", prefix, 1..=PREFIX_BYTES_MAX)?;
            let gateways = self.registrations.gateways.iter();
            let mut served = gateways.filter(|known| !known.running.is_empty());
            if let Some(known) = served.find(|known| prefixes_overlap(&known.prefix, prefix)) {
                return refused(format!(
                    "a gateway runs on the prefix \"{}\", at {}: stop it first. One that was \
                     killed counts as running for {} s. A node runs none with --serve-etcd false",
                    show(&known.prefix),
                    known.running.join(", "),
                    RUNNING_MS / 1000
                ));
            }
            self.register_prefix(prefix)?;
        }
        Ok(())
    }

    pub(super) fn add_running_gateway(
        &mut self,
        prefix: &[u8],
        address: &str,
    ) -> Result<(), Error> {
        check_length("gateway.address", address, 1..=ADDRESS_BYTES_MAX)?;
        if address.contains(char::is_control) {
            return Err(Error::invalid("gateway.address", "has a control character"));
        }
        let all: usize = self.registrations.gateways.iter().map(|known| known.running.len()).sum();
        let GatewayRegistration { running, silent, .. } = self.register_prefix(prefix)?;
        silent.retain(|silent| silent != address);
        if let Err(at) = running.binary_search_by_key(&address, String::as_str) {
            if all >= RUNNING_MAX {
                return refused(format!("{RUNNING_MAX} gateways run already"));
            }
            running.insert(at, address.to_owned());
        }
        Ok(())
    }

    /// The registration of a prefix, which is added if there is none. At the limit it replaces one
    /// without a running gateway, because test suites use a new prefix for each case. The default
    /// prefix stays, because the stores hide only the rows of registered prefixes.
    pub(super) fn register_prefix(
        &mut self,
        prefix: &[u8],
    ) -> Result<&mut GatewayRegistration, Error> {
        let gateways = &mut self.registrations.gateways;
        let may_go = |known: &GatewayRegistration| {
            known.running.is_empty() && known.prefix != DEFAULT_PREFIX
        };
        if gateways.len() >= PREFIXES_MAX
            && gateways.iter().all(|known| known.prefix != prefix)
            && let Some(idle) = gateways.iter().rposition(may_go)
        {
            gateways.remove(idle);
        }
        let at = gateways.partition_point(|known| known.prefix < prefix);
        if gateways.get(at).is_none_or(|known| known.prefix != prefix) {
            if gateways.len() >= PREFIXES_MAX {
                return refused(format!("gateways have {PREFIXES_MAX} prefixes already"));
            }
            let prefix = Bytes::copy_from_slice(prefix);
            gateways.insert(at, GatewayRegistration { prefix, ..Default::default() });
        }
        Ok(&mut gateways[at])
    }
}

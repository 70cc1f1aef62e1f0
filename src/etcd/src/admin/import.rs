//! Copies a source under a prefix, or finds out what would keep it from working there.

use client::Client;
use prost::Message;

use super::error::Error;
use super::own_gateway::with_gateway;
use super::source::Source;
use crate::api::KeyValue;
use crate::cluster;
use crate::core::{
    self, Gateway, IMPORT_BREAK, Import, Limits, Request, StoredAccounts, check_imported,
};
use crate::registration::HeldBreak;

/// One request to the gateway has about this size, or this many keys or leases.
const WRITE_BYTES: usize = 2 << 20;
const WRITE_ITEMS: usize = 4096;

#[derive(Clone, Copy, Debug, Default)]
pub struct ImportReport {
    pub keys: u64,
    pub leases: u64,
    pub users: u64,
    pub roles: u64,
    /// The revision of etcd at which the keys were read.
    pub copied_revision: i64,
    /// The revision of etcd at the end of the import.
    pub last_revision: i64,
    /// The revision of the gateways after the import.
    pub revision: i64,
    /// The size of the largest pair, if it cannot be written again with the default settings.
    pub oversized_bytes: Option<usize>,
}

impl ImportReport {
    /// Describes a source that has been read to its end.
    async fn of(source: &Source, leases: usize) -> Result<ImportReport, Error> {
        let last_revision = source.newest_revision().await?;
        Ok(ImportReport {
            keys: source.read_keys,
            leases: leases as u64,
            users: source.accounts.users.len() as u64,
            roles: source.accounts.roles.len() as u64,
            copied_revision: source.header.revision,
            last_revision,
            revision: last_revision.saturating_add(1),
            oversized_bytes: Some(source.largest_bytes)
                .filter(|bytes| *bytes > Limits::default().request_bytes_max),
        })
    }
}

/// Reads a whole source. `obstacle` is told everything that an import would refuse.
pub async fn check_source(
    source: &mut Source,
    mut obstacle: impl FnMut(core::Error),
) -> Result<ImportReport, Error> {
    source.obstacles.iter().cloned().map(core::Error::Refused).for_each(&mut obstacle);
    if let Err(error) = source.accounts.check_size() {
        obstacle(error);
    }
    while let Some(kvs) = source.next_page().await? {
        kvs.iter().filter_map(|kv| check_imported(kv).err()).for_each(&mut obstacle);
    }
    ImportReport::of(source, source.leases().await?.len()).await
}

/// Fails if the prefix cannot take the source. It writes nothing.
pub async fn check_target(client: &Client, prefix: &str, source: &Source) -> Result<(), Error> {
    let (gateway, _) = cluster::open(client, prefix, Limits::default()).await?;
    let (head, _) = gateway.heads();
    if !head.is_importing() && !head.is_unused() {
        return Err(core::Error::NotEmpty.into());
    }
    check_protection(&gateway, source)
}

fn check_protection(gateway: &Gateway, source: &Source) -> Result<(), Error> {
    if gateway.requires_login() && source.has_accounts() && !source.requires_login() {
        let reason = "its authentication is disabled, and that of the gateways is enabled: disable \
                      that first, or import with --without-users";
        return Err(Error::of_source(&source.name, reason));
    }
    Ok(())
}

/// Copies the keys of one revision, the leases, and the users and roles. `progress` is told the
/// copied and all keys.
pub async fn import(
    client: &Client,
    prefix: &str,
    source: &mut Source,
    progress: impl FnMut(u64, u64),
) -> Result<ImportReport, Error> {
    if source.header.cluster_id == client.cluster_id() && source.header.revision == 1 {
        return Err(Error::of_source(&source.name, "it is an empty gateway of this cluster"));
    }
    if let Some(obstacle) = source.obstacles.first() {
        return Err(Error::of_source(&source.name, obstacle));
    }
    source.accounts.check_size()?;
    let importing = async |gateway: &Gateway| {
        check_protection(gateway, source)?;
        let run = cluster::random().max(1);
        // This step refuses a prefix that is in use, so a mistake causes no break.
        gateway.write(Request::Import(Import::Begin { run })).await?;
        let held = open_break(client, prefix).await.map_err(core::Error::Cluster)?;
        let report = Box::pin(copy(gateway, source, run, progress)).await;
        held.close().await;
        report
    };
    with_gateway(client, prefix, importing).await
}

/// Opens the break of an import, and registers its prefix, so that the stores hide the rows.
async fn open_break(client: &Client, prefix: &str) -> client::Result<HeldBreak> {
    let request = HeldBreak::over(prefix.to_owned().into(), IMPORT_BREAK.to_owned());
    let mut registering = request.clone();
    registering.gateway_prefixes.push(prefix.to_owned().into());
    match HeldBreak::open(client, registering).await {
        // A gateway runs on the prefix, and has registered it.
        Err(client::Error::Refused(_)) => HeldBreak::open(client, request).await,
        opened => opened,
    }
}

/// Takes the steps of an import after the first.
async fn copy(
    gateway: &Gateway,
    source: &mut Source,
    run: u64,
    mut progress: impl FnMut(u64, u64),
) -> Result<ImportReport, Error> {
    let write = |step| gateway.write(Request::Import(step));
    while let Some(page) = source.next_page().await? {
        let mut unwritten = page.as_slice();
        while !unwritten.is_empty() {
            let (kvs, rest) = unwritten.split_at(keys_in_next_write(unwritten));
            write(Import::Keys { run, kvs: kvs.to_vec() }).await?;
            unwritten = rest;
        }
        progress(source.read_keys, source.all_keys);
    }
    let leases = source.leases().await?;
    for leases in leases.chunks(WRITE_ITEMS) {
        write(Import::Leases { run, leases: leases.to_vec() }).await?;
    }
    if source.has_accounts() {
        let accounts = StoredAccounts { secret: cluster::secret(), ..source.accounts.clone() };
        write(Import::Accounts { run, accounts }).await?;
    }
    let report = ImportReport::of(source, leases.len()).await?;
    let revision = write(Import::Finish { run, revision: report.revision }).await?.revision;
    Ok(ImportReport { revision, ..report })
}

/// How many of these keys the next request takes. It takes the first one whatever its size.
fn keys_in_next_write(kvs: &[KeyValue]) -> usize {
    let mut bytes = 0;
    for (taken, kv) in kvs.iter().enumerate() {
        if taken == WRITE_ITEMS || bytes >= WRITE_BYTES {
            return taken;
        }
        bytes += kv.encoded_len();
    }
    kvs.len()
}

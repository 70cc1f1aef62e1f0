//! `cert show`: what certificates say.

use std::path::{Path, PathBuf};

use security::{CertificateInfo, Rights};
use serde_json::json;

use crate::context::Context;
use crate::escape;
use crate::failure::Failure;
use crate::output::Record;
use crate::timestamp_arg::clock_ms;
use crate::verbs::format;

pub(super) fn run(context: &mut Context, paths: &[PathBuf]) -> Result<(), Failure> {
    let mut records = Vec::new();
    for path in paths {
        let before = records.len();
        for file in files(path).map_err(Failure::file(path))? {
            let shown = file.display().to_string();
            let pem = std::fs::read(&file).map_err(Failure::file(&file))?;
            match CertificateInfo::from_pem(&pem) {
                Ok(all) => records.extend(all.iter().map(|one| record(&shown, one))),
                // Other tools name their keys *.pem, too.
                Err(_) if file != *path && String::from_utf8_lossy(&pem).contains("KEY-") => {}
                Err(reason) => return Err(Failure::Input(format!("{shown}: {reason}"))),
            }
        }
        if records.len() == before {
            return Err(Failure::NotFound(format!("{}: no certificate", path.display())));
        }
    }
    let header = ["file", "name", "for", "hosts", "issuer", "until", "note", "role", "prefix"];
    context.output.records(&header, records)
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut files = entries.collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "pem" || end == "crt"));
    files.sort();
    Ok(files)
}

fn record(file: &str, certificate: &CertificateInfo) -> Record {
    let CertificateInfo { name, issuer, hosts, rights, .. } = certificate;
    let uses = [
        ("authority", certificate.is_authority),
        ("server", certificate.for_server),
        ("client", certificate.for_client),
    ];
    let uses: Vec<&str> = uses.into_iter().filter_map(|(name, is)| is.then_some(name)).collect();
    let end = u64::try_from(certificate.not_after).unwrap_or(0);
    let until = format::time(end.saturating_mul(1000));
    let warning = doctor::certificate_expiry(end, clock_ms() / 1000);
    let cells: [&str; 9] = [
        file,
        name,
        &uses.join(","),
        &hosts.join(","),
        issuer,
        &until,
        warning.as_deref().unwrap_or(""),
        rights.as_ref().map_or("", Rights::role_name),
        rights.as_ref().map_or("", |rights| &rights.prefix),
    ];
    Record {
        cells: cells.map(|cell| escape::show(cell.as_bytes())).to_vec(),
        json: json!({
            "file": file, "name": name, "for": uses, "hosts": hosts, "issuer": issuer,
            "until": until, "note": warning,
            "role": rights.as_ref().map(Rights::role_name),
            "prefix": rights.as_ref().map(|rights| &rights.prefix),
        }),
    }
}

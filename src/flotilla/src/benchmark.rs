//! `flotilla bench`: gives the benchmark its runtime, certificates and signals; prints its report.

use std::io::Write as _;

use security::Security;

use crate::endpoints;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::servers::shutdown;

pub(crate) fn run(args: &bench::Args, options: GlobalOptions) -> Result<(), Failure> {
    let security = match args.cluster.clone() {
        Some(address) => {
            endpoints::security(&GlobalOptions { endpoints: vec![address], ..options })?
        }
        None => Security::default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::io("cannot start a runtime"))?;
    let report = runtime.block_on(bench::run(args, security, shutdown::requested(false)));
    let report = report.map_err(|error| match error {
        bench::Error::UnknownCase { .. } => Failure::Usage(error.to_string()),
        bench::Error::Interrupted => Failure::Interrupted,
        other => Failure::Server(format!("bench: {other}")),
    })?;
    write!(std::io::stdout().lock(), "{report}").map_err(Failure::io("stdout"))?;
    match report.missed.is_empty() {
        true => Ok(()),
        false => Err(Failure::Unhealthy(format!("missed goals: {}", report.missed.join(", ")))),
    }
}

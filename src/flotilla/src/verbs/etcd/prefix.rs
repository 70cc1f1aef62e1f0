//! The option that names the data on which a verb of `etcd` works.

use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct Data {
    /// The setting `prefix` of the gateways [default: etcd/]
    #[arg(long, value_parser = prefix, env = crate::parse::set_variable("FLOTILLA_PREFIX"))]
    prefix: Option<String>,
}

impl Data {
    /// These verbs do not read the settings of a gateway. If the environment has such settings,
    /// this fails unless flags replace them, because the defaults could select the wrong data.
    pub(super) fn prefix(&self, context: &Context) -> Result<String, Failure> {
        let has_endpoints = context.options.endpoints.iter().any(|address| !address.is_empty());
        for (variable, is_given, flags) in [
            ("FLOTILLA_CONFIG", has_endpoints && self.prefix.is_some(), "--endpoints and --prefix"),
            ("FLOTILLA_SCHEDULERS", has_endpoints, "--endpoints"),
        ] {
            if !is_given && std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
                return Err(Failure::Usage(format!(
                    "{variable} does not apply here: give {flags}"
                )));
            }
        }
        Ok(self.prefix.clone().unwrap_or_else(|| etcd::DEFAULT_PREFIX.to_owned()))
    }
}

fn prefix(typed: &str) -> Result<String, String> {
    etcd::check_prefix(typed).map(|()| typed.to_owned()).map_err(|reason| format!("it {reason}"))
}

//! `page`: shows the status page to a browser that has no certificate.

use std::io::Write;

use doctor::PageProxy;

use crate::context::Context;
use crate::endpoints;
use crate::failure::Failure;
use crate::output::note;
use crate::progress;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Port on loopback, for example to forward it with ssh [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
}

pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    // This reports a wrong address or token before a browser would.
    let security = context.admin().await?.security;
    let servers = endpoints::discover(&context.options.endpoints);
    let bound = PageProxy::bind(args.port, servers, security).await;
    let proxy = bound.map_err(Failure::io(format!("cannot listen on port {}", args.port)))?;
    progress::end();
    writeln!(std::io::stdout(), "{}", proxy.url).map_err(Failure::io("stdout"))?;
    note("Open this address in a browser. Ctrl-C stops.");
    proxy.serve().await.map_err(Failure::io("cannot accept a connection"))
}

//! The state of the cluster in the prompt, by the same rules as `status`.
//!
//! A thread asks the cluster before a prompt is shown. If that takes long, the prompt repeats the
//! last state if that was unhealthy, and otherwise says "no answer".

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use admin::Admin;
use client::Client;

use crate::context::settings;
use crate::endpoints;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::verbs::doctor;

/// The longest wait for a result after an unhealthy state, and after a healthy one.
const WAIT_MAX: Duration = Duration::from_millis(250);
const HEALTHY_WAIT_MAX: Duration = Duration::from_secs(3);
const HEALTHY: &str = "ok";
/// The shortest time between two queries, so that pasted lines do not cause one each.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const NOT_CONNECTED: &str = "not connected";

pub(super) struct ClusterPrompt {
    requests: Sender<GlobalOptions>,
    results: Receiver<String>,
    is_asking: bool,
    /// The last result, and when it came.
    last: Option<(String, Instant)>,
}

#[expect(clippy::disallowed_methods, reason = "the shell waits for its user in real time")]
impl ClusterPrompt {
    /// Without `is_connected`, the first prompt does not wait for a cluster that is away.
    pub(super) fn start(is_connected: bool) -> ClusterPrompt {
        let ((requests, requested), (answer, results)) = (channel(), channel());
        std::thread::spawn(move || {
            for options in requested {
                let _ = answer.send(describe(&options).unwrap_or(NOT_CONNECTED.to_owned()));
            }
        });
        let last = (!is_connected).then(|| (NOT_CONNECTED.to_owned(), Instant::now()));
        ClusterPrompt { requests, results, is_asking: false, last }
    }

    pub(super) fn text(&mut self, options: &GlobalOptions) -> String {
        if let Ok(late) = self.results.try_recv() {
            // A late result may be outdated, so it keeps the time of the previous one.
            self.is_asking = false;
            self.last = self.last.take().map(|(_, at)| (late, at));
        }
        if !self.is_asking && self.last.as_ref().is_none_or(|(_, at)| at.elapsed() >= INTERVAL_MIN)
        {
            self.is_asking = self.requests.send(options.clone()).is_ok();
            let was_healthy = self.last.as_ref().is_some_and(|(state, _)| state.ends_with(HEALTHY));
            let wait = match self.last {
                None => Duration::MAX,
                Some(_) if was_healthy => HEALTHY_WAIT_MAX,
                Some(_) => WAIT_MAX,
            };
            match self.results.recv_timeout(wait) {
                Ok(state) => (self.is_asking, self.last) = (false, Some((state, Instant::now()))),
                Err(_) if was_healthy => self.last = Some(("no answer".to_owned(), Instant::now())),
                Err(_) => {}
            }
        }
        format!("({})> ", self.last.as_ref().map_or(NOT_CONNECTED, |(state, _)| state))
    }
}

/// Queries the cluster. The query has a runtime of its own, so that it leaves no connection open.
fn describe(options: &GlobalOptions) -> Result<String, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Failure::io("cannot start a runtime"))?.block_on(async {
        let (at, security) =
            (endpoints::discover(&options.endpoints), endpoints::security(options)?);
        let client = Client::connect_with(&at, settings(options), &security).await?;
        let admin = Admin::connect(&at, options.timeout, &security).await?;
        let doctor::Health { summary, problems, .. } = doctor::health(&client, &admin).await?;
        let up = summary.status.stores.iter().filter(|store| store.is_up()).count();
        Ok(format!("{up} stores {}", if problems.is_empty() { HEALTHY } else { "unhealthy" }))
    })
}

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
use crate::verbs::doctor::health;

/// The longest wait for a result after an unhealthy state, and after a healthy one.
const WAIT_MAX: Duration = Duration::from_millis(250);
const HEALTHY_WAIT_MAX: Duration = Duration::from_secs(3);
/// The shortest time between two queries, so that pasted lines do not cause one each.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
enum State {
    NotConnected,
    NoAnswer,
    Healthy { stores_up: usize },
    Unhealthy { stores_up: usize },
}

pub(super) struct ClusterPrompt {
    requests: Sender<GlobalOptions>,
    results: Receiver<State>,
    is_asking: bool,
    /// The last result, and when it came.
    last: Option<(State, Instant)>,
}

#[expect(clippy::disallowed_methods, reason = "the shell waits for its user in real time")]
impl ClusterPrompt {
    /// Without `is_connected`, the first prompt does not wait for a cluster that is away.
    pub(super) fn start(is_connected: bool) -> ClusterPrompt {
        let (requests, requested) = channel();
        let (answer, results) = channel();
        std::thread::spawn(move || {
            for options in requested {
                let _ = answer.send(describe(&options).unwrap_or(State::NotConnected));
            }
        });
        let last = (!is_connected).then(|| (State::NotConnected, Instant::now()));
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
            let was_healthy = matches!(self.last, Some((State::Healthy { .. }, _)));
            let wait = match self.last {
                None => Duration::MAX,
                Some(_) if was_healthy => HEALTHY_WAIT_MAX,
                Some(_) => WAIT_MAX,
            };
            match self.results.recv_timeout(wait) {
                Ok(state) => (self.is_asking, self.last) = (false, Some((state, Instant::now()))),
                Err(_) if was_healthy => self.last = Some((State::NoAnswer, Instant::now())),
                Err(_) => {}
            }
        }
        match self.last.map_or(State::NotConnected, |(state, _)| state) {
            State::NotConnected => "(not connected)> ".to_owned(),
            State::NoAnswer => "(no answer)> ".to_owned(),
            State::Healthy { stores_up } => format!("({stores_up} stores ok)> "),
            State::Unhealthy { stores_up } => format!("({stores_up} stores unhealthy)> "),
        }
    }
}

/// Queries the cluster. The query has a runtime of its own, so that it leaves no connection open.
fn describe(options: &GlobalOptions) -> Result<State, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Failure::io("cannot start a runtime"))?.block_on(async {
        let at = endpoints::discover(&options.endpoints);
        let security = endpoints::security(options)?;
        let client = Client::connect_with(&at, settings(options), &security).await?;
        let admin = Admin::connect(&at, options.timeout, &security).await?;
        let doctor::Health { summary, problems, .. } = health(client, admin).await?;
        let stores_up = summary.status.stores.iter().filter(|store| store.is_up()).count();
        Ok(match problems.is_empty() {
            true => State::Healthy { stores_up },
            false => State::Unhealthy { stores_up },
        })
    })
}

//! The findings for the status page: a scheduler examines the cluster as `doctor` does, with its
//! own certificate.
//!
//! That happens only on request, one examination at a time, and all callers share the result. The
//! pause between two examinations grows with the number of regions, as their cost does. The
//! largest clusters are not examined here, because the facts would fill the scheduler's memory.

use std::sync::Arc;
use std::time::Duration;

use admin::{Clock, SystemClock};
use client::Settings;
use scheduler::server::{Doctor, DoctorRequest};
use security::{Role, Security};
use serde_json::Value;
use tokio::runtime::Builder;
use tokio::sync::Mutex;

use crate::collect::Collector;
use crate::confirmation::Confirmation;
use crate::facts::Restarts;
use crate::finding::quoted;
use crate::network::Network;
use crate::report::Report;
use crate::rules::{self, STUCK_AFTER_SECONDS};

/// The shortest pause between two examinations is this, plus [`PAUSE_PER_REGION`] for each region.
const PAUSE: Duration = Duration::from_millis(750);
const PAUSE_PER_REGION: Duration = Duration::from_micros(500);
/// For how many such pauses a result is served: with findings that may end at any moment, and
/// without.
const PAUSES_IF_TRANSIENT: u32 = 3;
const PAUSES_IF_STEADY: u32 = 14;
/// The most regions of a cluster that is examined. The facts take about 3 KiB for each.
pub(crate) const REGIONS_MAX: u64 = 100_000;

#[derive(Default)]
pub(crate) struct State {
    confirmation: Confirmation,
    /// The number of regions that a leader reported last. A new one reports none while it loads.
    regions: u64,
    last: Option<Examination>,
}

/// The result of one collection. Its times are those of [`Clock::now`].
pub(crate) struct Examination {
    started: Duration,
    /// No other examination starts before this time.
    pause_end: Duration,
    valid_until: Duration,
    is_confirmed: bool,
    /// The report for unrestricted callers and that for restricted ones, or why there is none.
    pub(crate) reports: Result<[Report; 2], String>,
}

/// The function with which a scheduler gets its findings. For `restarts`, see [`Collector`].
pub fn for_status_page(security: Security, restarts: fn() -> Restarts) -> Doctor {
    let state = Arc::new(Mutex::default());
    Arc::new(move |request| {
        Box::pin(answer(Arc::clone(&state), security.clone(), restarts, request))
    })
}

async fn answer(
    state: Arc<Mutex<State>>,
    security: Security,
    restarts: fn() -> Restarts,
    request: DoctorRequest,
) -> Result<Value, String> {
    let asked = SystemClock.now();
    let mut state = state.lock_owned().await;
    if let Some(last) = &state.last {
        if asked <= if request.is_fresh { last.started } else { last.valid_until } {
            return last.json(&request);
        }
        SystemClock.sleep(last.pause_end.saturating_sub(SystemClock.now())).await;
    }
    // With a thread and a runtime of its own, it delays no timestamps, runs to its end if the
    // caller leaves, and leaves no connection open.
    let examine = move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot examine the cluster: {error}"))?;
        let collector = Collector {
            servers: &Network { security },
            clock: &SystemClock,
            settings: Settings::default(),
            endpoints: &|| vec![request.own_address.clone()],
            restarts,
        };
        let examination = runtime.block_on(Examination::run(&collector, &mut state));
        // This does not wait for a pending DNS look-up.
        runtime.shutdown_background();
        state.last.insert(examination).json(&request)
    };
    tokio::task::spawn_blocking(examine).await.map_err(|_| "the scheduler is stopping")?
}

impl Examination {
    pub(crate) async fn run(collector: &Collector<'_>, state: &mut State) -> Examination {
        let started = collector.clock.now();
        let schedulers = collector.schedulers().await;
        if let Some(regions) = schedulers.iter().find_map(|member| member.metric("regions")) {
            state.regions = regions;
        }
        if state.regions > REGIONS_MAX {
            return Examination::declined(started, collector.clock.now());
        }

        let stuck_ms = STUCK_AFTER_SECONDS * 1000;
        let mut facts = collector.facts(schedulers).await;
        // The certificate is that of the scheduler, which has its own note.
        facts.certificate_end = None;
        let (findings, is_confirmed) = state.confirmation.judge(&mut facts, started, stuck_ms);
        let regions = facts.cluster.as_ref().map_or(0, |all| all.summary.status.regions.len());
        let pause = PAUSE + PAUSE_PER_REGION * u32::try_from(regions).unwrap_or(u32::MAX);
        let pauses = match findings.iter().any(|finding| finding.rule.may_be_transient()) {
            true if !is_confirmed => 1,
            true => PAUSES_IF_TRANSIENT,
            false => PAUSES_IF_STEADY,
        };
        let reports = match findings.first() {
            Some(first) if facts.reaches_no_scheduler() => Err(format!(
                "the scheduler does not reach the address that it gives to clients ({}); \
                 `flotilla doctor` works from their machines",
                first.what
            )),
            _ => {
                let unrestricted = Report::new(&facts, findings);
                facts.restrict();
                Ok([unrestricted, Report::new(&facts, rules::findings(&facts, stuck_ms))])
            }
        };
        let ended = collector.clock.now();
        let pause_end = ended + pause;
        let valid_until = ended + pause * pauses;
        Examination { started, pause_end, valid_until, is_confirmed, reports }
    }

    /// The result for a cluster with too many regions.
    fn declined(started: Duration, ended: Duration) -> Examination {
        let reason = format!(
            "a scheduler examines at most {REGIONS_MAX} regions, to save its memory; \
             run `flotilla doctor` on another machine"
        );
        Examination {
            started,
            pause_end: ended + PAUSE,
            valid_until: ended + PAUSE * PAUSES_IF_STEADY,
            is_confirmed: false,
            reports: Err(reason),
        }
    }

    fn json(&self, request: &DoctorRequest) -> Result<Value, String> {
        let [unrestricted, restricted] = self.reports.as_ref().map_err(String::clone)?;
        let report = if request.role <= Role::Restricted { restricted } else { unrestricted };
        let mut json = report.json(&format!(" --endpoints={}", quoted(&request.used_address)));
        let refresh = self.valid_until.saturating_sub(SystemClock.now());
        json["time_ms"] = report.time_ms.into();
        json["is_confirmed"] = self.is_confirmed.into();
        json["refresh_ms"] = (refresh.as_millis() as u64).into();
        Ok(json)
    }
}

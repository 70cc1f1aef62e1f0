//! Requests of administrators: lists operators, pauses balancers, changes settings.
//!
//! Lists of regions and stores are in [`listings`], requests for operators in [`operators`], and
//! changes of stores in [`stores`].

mod listings;
mod operators;
mod stores;

use proto::flotillapb::balance_request::Action;
use proto::flotillapb::pauses::Pause;
use proto::flotillapb::{
    BalanceRequest, BalanceResponse, Balancer, ConfigRequest, ConfigResponse, ListOperatorsRequest,
    ListOperatorsResponse, Pauses,
};

use super::placement::schedule::{BALANCERS, UNTIL_RESUMED};
use super::record::Record;
use super::settings::nearest;
use super::{Change, Error, Scheduler};

/// In a request, a limit of 0 means no limit.
fn limit(asked: u32) -> usize {
    if asked == 0 { usize::MAX } else { asked as usize }
}

impl Scheduler {
    /// Lists the running operators, or the finished ones from the newest on; the age of a finished
    /// operator is how long it took.
    pub fn list_operators(
        &self,
        request: &ListOperatorsRequest,
    ) -> Result<ListOperatorsResponse, Error> {
        let limit = limit(request.limit);
        let now_ms = self.time.now_ms();
        let operators = if request.history {
            self.schedule.operators.list_ended(limit)
        } else {
            self.schedule.operators.list_running(limit, now_ms)
        };
        Ok(ListOperatorsResponse { header: None, operators, stuck_work: self.stuck_work(now_ms) })
    }

    /// Shows, pauses or resumes the named balancer, or all of them if the request names none.
    pub fn balance(
        &mut self,
        request: &BalanceRequest,
        now_ms: u64,
    ) -> Result<(Change, BalanceResponse), Error> {
        self.time.observe(now_ms);
        let name = &request.balancer;
        if !name.is_empty() && !BALANCERS.contains(&name.as_str()) {
            let near = nearest(name, BALANCERS.into_iter());
            return Err(Error::Refused(format!("there is no balancer {name:?}{near}")));
        }
        let selected = BALANCERS.into_iter().filter(|known| name.is_empty() || name == known);
        let mut pauses = self.pauses.clone();
        pauses.retain(|_, until_ms| *until_ms == UNTIL_RESUMED || *until_ms > now_ms);
        let mut change = Change::default();
        let action = Action::try_from(request.action)
            .map_err(|_| Error::invalid("action", "is none that this version knows"))?;
        match action {
            Action::Show => {}
            Action::Pause => {
                let until_ms = match request.pause_ms {
                    0 => UNTIL_RESUMED,
                    pause_ms => self.latest_time_ms(now_ms).saturating_add(pause_ms),
                };
                for balancer in selected.clone() {
                    pauses.insert(balancer.to_owned(), until_ms);
                }
            }
            Action::Resume => {
                for balancer in selected.clone() {
                    pauses.remove(balancer);
                }
            }
        }
        if action != Action::Show {
            let mut record = Pauses::default();
            for (balancer, &until_ms) in &pauses {
                record.pauses.push(Pause { balancer: balancer.clone(), until_ms });
            }
            change.put(Record::Pauses(record));
        }
        let show = |name: &'static str| Balancer {
            name: name.into(),
            paused: pauses.contains_key(name),
            paused_ms_left: pauses.get(name).map_or(0, |until_ms| until_ms.saturating_sub(now_ms)),
            operators_running: self.schedule.operators.count_by_origin(name),
            operators_made: self.schedule.operators.started(name),
            view: self.schedule.last_view(name).to_owned(),
        };
        let balancers = selected.map(show).collect();
        Ok((change, BalanceResponse { header: None, balancers }))
    }

    /// Changes settings, all of those requested or none, and returns the settings in force.
    pub fn configure(
        &mut self,
        request: &ConfigRequest,
    ) -> Result<(Change, ConfigResponse), Error> {
        let mut settings = self.settings.clone();
        for item in &request.set {
            settings.set(&item.name, &item.value)?;
        }
        let mut change = Change::default();
        if settings != self.settings {
            change.put(Record::Settings(self.record_of(&settings)));
        }
        let items = settings.to_proto(&self.config);
        Ok((change, ConfigResponse { header: None, items }))
    }
}

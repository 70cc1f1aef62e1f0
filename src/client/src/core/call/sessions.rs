//! How a call takes, opens and gives up the session of its write.

use std::sync::Arc;

use proto::ids::RegionId;

use super::Call;
use crate::core::request::Payload;
use crate::core::state::Core;
use crate::core::time::Instant;
use crate::error::Error;

impl Call {
    /// Takes a session for the region, unless the call has one that fits. An ambiguous write keeps
    /// its session. Returns false if a new client id is needed first.
    pub(super) fn ensure_session(&mut self, core: &mut Core, region: RegionId) -> bool {
        if let Some(session) = &self.session {
            let fits = self.ambiguous.is_some()
                || self.opening == Some(region)
                || core.sessions.is_open_in(session.client_id, region);
            if fits {
                return true;
            }
            // The keys belong to another region now.
            self.return_session(core);
        }
        self.session = core.sessions.take(region).or_else(|| core.sessions.take_for_opening());
        self.session.is_some()
    }

    pub(super) fn session_payload(&mut self, core: &Core, region: RegionId) -> Payload {
        let session = self.session.as_ref().expect("picked by the caller");
        let client_id = session.client_id;
        let sequence = session.next_sequence;
        // If the write is ambiguous, the region that holds the keys now either knows the session or
        // has forgotten it; in neither case may it be opened again.
        if self.ambiguous.is_some() || core.sessions.is_open_in(client_id, region) {
            // This also cancels an opening that failed in another region.
            self.opening = None;
            self.written_to = Some(region);
            let request = Arc::clone(&self.request);
            return Payload::Request { request, session: Some((client_id, sequence)) };
        }
        self.opening = Some(region);
        Payload::OpenSession { client_id }
    }

    pub(super) fn on_session_expired(&mut self, core: &mut Core, now: Instant, region: RegionId) {
        self.retire_session(core);
        core.sessions.retire_idle_in(region);
        if std::mem::replace(&mut self.met_expired_session, true) {
            // After a long pause all have expired. Trying each would use up the budget.
            while let Some(session) = core.sessions.take(region) {
                core.sessions.retire(session.client_id);
            }
        }
        match self.ambiguous.take() {
            Some(reason) => {
                let reason = format!("{reason}; then the session expired");
                self.finish(Err(Error::Undetermined(reason)));
            }
            None => {
                self.last_failure = "the session expired".into();
                self.retry_immediately(core, now);
            }
        }
    }

    pub(super) fn return_session(&mut self, core: &mut Core) {
        assert!(self.ambiguous.is_none(), "a session with an ambiguous write was returned");
        self.opening = None;
        let written_to = self.written_to.take();
        if let Some(mut session) = self.session.take() {
            // Not reused even if the write was refused: the region may have stored the refusal as
            // the reply to this number.
            session.next_sequence += u64::from(written_to.is_some());
            core.sessions.put_back(session, written_to);
        }
    }

    pub(super) fn retire_session(&mut self, core: &mut Core) {
        self.opening = None;
        self.written_to = None;
        if let Some(session) = self.session.take() {
            core.sessions.retire(session.client_id);
        }
    }
}

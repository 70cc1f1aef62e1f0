//! Runs a request with many raw keys. It is atomic in each of its parts, and not as a whole.

use crate::client::Client;
use crate::core::{Reply, Request};
use crate::error::{Class, Error, Result};
use crate::region::fan_out::{FanOut, Part};
use crate::transport::RawExtension;

/// Most parts in flight. Each may have megabytes, and each write takes a session.
const PARTS_MAX: usize = 16;

impl Client {
    /// Returns the parts with their replies, in any order. If only some parts of a write were
    /// applied, the error is `Undetermined`.
    pub(super) async fn run_batch(
        &self,
        request: Request,
        extension: Option<RawExtension>,
    ) -> Result<Vec<(Request, Reply)>> {
        let is_write = request.is_write();
        let mut fan_out = FanOut::new(self, self.deadline());
        fan_out.parts_max = PARTS_MAX;
        fan_out.extension = extension;
        fan_out.push(request);

        let mut answered = Vec::new();
        let mut failure = None;
        while let Some(Part { request, reply, .. }) = fan_out.next().await {
            match reply {
                Ok(reply) => answered.push((request, reply)),
                Err(error) if failure.is_none() || error.class() == Class::Undetermined => {
                    failure = Some(error);
                }
                Err(_) => {}
            }
        }
        match failure {
            None => Ok(answered),
            Some(error) if is_write && !answered.is_empty() => {
                let applied = answered.len();
                Err(Error::Undetermined(format!("{applied} parts were applied, then: {error}")))
            }
            Some(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Attempt, RawWrite, WriteMode};
    use crate::test_script::Script;

    #[test]
    fn a_partly_applied_batch_is_undetermined() {
        let mut script = Script::with_regions(["m".into()]);
        let client = script.client.with_write_mode(WriteMode::Plain);
        let deletions = ["a", "x"].map(|key| RawWrite::Delete { key: key.into() });
        let outcome =
            script.run_requests(client.write(deletions.into()), |request, _| match request {
                Request::Write(writes) if writes[0].key() == "a" => Attempt::Ok(Reply::Written),
                _ => Attempt::Refused("no".to_owned()),
            });
        assert!(matches!(outcome, Err(Error::Undetermined(_))), "{outcome:?}");
    }
}

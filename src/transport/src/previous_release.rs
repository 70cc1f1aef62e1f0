//! The form in which stores of release 0.1.5 send and read two fields of a message.
//!
//! | field | in 0.1.5 |
//! |---|---|
//! | `ping` | encoded in `start_key`, beside an `extra_msg` of the type `MsgStorePing` |
//! | `removed_at` | `commit` and `commit_term` of an otherwise empty `message` |
//!
//! Messages leave with both forms, so a sender need not know the release of its receiver. The old
//! form is removed on arrival. The first release that does not run beside 0.1.5 deletes this
//! module, `MsgStorePing` and `ExtraMessage.urgent`.
//!
//! Tests: below, and `tests/upgrade` with the real binary.

use prost::Message;
use proto::eraftpb;
use proto::internalpb::Ping;
use proto::internalpb::ping::{Kind, SlowWrite};
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, LogPosition, RaftMessage};

/// The kinds of pings, as values of [`ExtraMessage::index`].
const REQUEST: u64 = 0;
const RESPONSE: u64 = 1;
const SLOW_WRITE: u64 = 2;

/// Repeats the fields of a message that leaves in the old form.
pub(crate) fn add_old_form(message: &mut RaftMessage) {
    if let Some(ping) = &message.ping {
        let (index, urgent) = match &ping.kind {
            Some(Kind::Request(request)) => (REQUEST, request.urgent),
            Some(Kind::Response(_)) => (RESPONSE, false),
            Some(Kind::SlowWrite(_)) | None => (SLOW_WRITE, false),
        };
        let r#type = ExtraMessageType::MsgStorePing.into();
        message.extra_msg = Some(ExtraMessage { r#type, index, urgent, ..Default::default() });
        message.start_key = ping.encode_to_vec().into();
    }
    if let Some(&LogPosition { index, term }) = message.removed_at.as_deref() {
        let content = eraftpb::Message { commit: index, commit_term: term, ..Default::default() };
        message.message = Some(Box::new(content));
    }
}

/// Removes the old form from a message that has arrived, and fills the fields that it lacks.
pub(crate) fn replace_old_form(message: &mut RaftMessage) {
    let is_ping = |extra: &mut ExtraMessage| extra.r#type() == ExtraMessageType::MsgStorePing;
    if let Some(extra) = message.extra_msg.take_if(is_ping) {
        let encoded = std::mem::take(&mut message.start_key);
        message.ping.get_or_insert_with(|| Box::new(Ping { kind: read_ping(extra, &encoded) }));
    }
    if let Some(content) = message.message.take_if(|_| message.is_tombstone) {
        let position = LogPosition { index: content.commit, term: content.commit_term };
        message.removed_at.get_or_insert_with(|| Box::new(position));
    }
}

/// Returns `None` if the ping is malformed. The store then drops and counts it.
fn read_ping(extra: ExtraMessage, encoded: &[u8]) -> Option<Kind> {
    match (extra.index, Ping::decode(encoded).ok()?.kind) {
        (REQUEST, Some(Kind::Request(mut request))) => {
            request.urgent = extra.urgent;
            Some(Kind::Request(request))
        }
        (RESPONSE, Some(Kind::Response(response))) => Some(Kind::Response(response)),
        (SLOW_WRITE, None) => Some(Kind::SlowWrite(SlowWrite {})),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proto::internalpb::{SupportRequest, SupportResponse};

    use super::*;

    fn ping(kind: Option<Kind>) -> RaftMessage {
        RaftMessage { ping: Some(Box::new(Ping { kind })), ..RaftMessage::default() }
    }

    fn old_ping(index: u64, urgent: bool, encoded: &'static [u8]) -> RaftMessage {
        let extra = ExtraMessage { r#type: 1000, index, urgent, ..Default::default() };
        RaftMessage { extra_msg: Some(extra), start_key: encoded.into(), ..RaftMessage::default() }
    }

    /// Each message as this release has it, and as 0.1.5 sends it.
    fn pairs() -> [(RaftMessage, RaftMessage); 4] {
        let request = SupportRequest { sent_ns: 7, urgent: true, ..Default::default() };
        let response = SupportResponse { sent_ns: 7, ..Default::default() };
        let tombstone = RaftMessage { is_tombstone: true, ..RaftMessage::default() };
        let position = LogPosition { index: 9, term: 3 };
        let content = eraftpb::Message { commit: 9, commit_term: 3, ..Default::default() };
        [
            (ping(Some(Kind::Request(request))), old_ping(0, true, b"\x0a\x02\x10\x07")),
            (ping(Some(Kind::Response(response))), old_ping(1, false, b"\x12\x02\x10\x07")),
            (ping(Some(Kind::SlowWrite(SlowWrite {}))), old_ping(2, false, b"")),
            (
                RaftMessage { removed_at: Some(Box::new(position)), ..tombstone.clone() },
                RaftMessage { message: Some(Box::new(content)), ..tombstone },
            ),
        ]
    }

    fn received(mut message: RaftMessage) -> RaftMessage {
        replace_old_form(&mut message);
        message
    }

    #[test]
    fn the_old_form_is_read() {
        for (new, old) in pairs() {
            assert_eq!(received(old), new);
        }
    }

    #[test]
    fn both_forms_are_sent() {
        // They differ from those of `pairs` only by fields that 0.1.5 skips.
        let start_keys: [&[u8]; 4] =
            [b"\x0a\x04\x10\x07\x38\x01", b"\x12\x02\x10\x07", b"\x1a\x00", b""];
        for ((new, old), start_key) in pairs().into_iter().zip(start_keys) {
            let mut sent = new.clone();
            add_old_form(&mut sent);
            let RaftMessage { ping, removed_at, .. } = new.clone();
            assert_eq!(sent, RaftMessage { ping, removed_at, start_key: start_key.into(), ..old });
            assert_eq!(received(sent), new);
        }
    }

    #[test]
    fn a_malformed_ping_has_no_kind() {
        for old in
            [old_ping(0, false, b""), old_ping(1, false, b"\x0a\x00"), old_ping(0, false, b"\xff")]
        {
            assert_eq!(received(old), ping(None));
        }
    }
}

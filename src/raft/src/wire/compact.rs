//! A second encoding of the most frequent messages: heartbeats, appends of plain entries, and the
//! responses to them. Drivers of many groups use it to send many messages in one envelope.
//!
//! The encoding loses nothing; a message that it cannot express has no compact form. The field
//! `region_id` is left to the driver.

use bytes::Bytes;
use proto::raft_serverpb::{Brief, BriefKind};

use crate::read_context::{round_context, split_context};
use crate::{
    Append, AppendResponse, Entry, EntryKind, LogIndex, Message, MessageBody, NodeId, Term,
};

/// The compact form of a message; `None` if it has none.
pub fn message_to_compact(message: &Message) -> Option<Brief> {
    let Message { from, to, term, .. } = *message;
    let with = |kind: BriefKind, commit: LogIndex| Brief {
        from: from.0,
        to: to.0,
        term: term.0,
        commit: commit.0,
        kind: kind.into(),
        ..Brief::default()
    };
    Some(match &message.body {
        MessageBody::Heartbeat { commit, context } => {
            Brief { round: round_of(term, context)?, ..with(BriefKind::Heartbeat, *commit) }
        }
        MessageBody::HeartbeatResponse { commit, context } => {
            Brief { round: round_of(term, context)?, ..with(BriefKind::HeartbeatResponse, *commit) }
        }
        MessageBody::Append(Append { prev_index, prev_term, entries, commit }) => {
            let command = |entry: &Entry| {
                let is_plain = entry.kind == EntryKind::Normal && entry.context.is_empty();
                (is_plain && entry.term == term).then(|| entry.data.clone())
            };
            let commands = entries.iter().map(command).collect::<Option<_>>()?;
            let index = prev_index.0;
            let log_term = prev_term.0;
            Brief { index, log_term, commands, ..with(BriefKind::Append, *commit) }
        }
        MessageBody::AppendResponse(AppendResponse {
            index,
            reject: None,
            commit,
            request_snapshot: LogIndex(0),
        }) => Brief { index: index.0, ..with(BriefKind::Accepted, *commit) },
        _ => return None,
    })
}

/// The message that a compact form stands for; `None` if its kind is unknown.
pub fn message_from_compact(compact: Brief) -> Option<Message> {
    let Brief { from, to, round, kind, index, log_term, commands, .. } = compact;
    let term = Term(compact.term);
    let commit = LogIndex(compact.commit);
    let context = if round == 0 { Bytes::new() } else { round_context(term, round) };
    let body = match BriefKind::try_from(kind).ok()? {
        BriefKind::Heartbeat => MessageBody::Heartbeat { commit, context },
        BriefKind::HeartbeatResponse => MessageBody::HeartbeatResponse { commit, context },
        BriefKind::Append => {
            // An invalid `index` may overflow here; the entries are then refused as not
            // consecutive.
            let indexes = (1..).map(|after| LogIndex(index.saturating_add(after)));
            let entry = |(index, data)| Entry { index, term, data, ..Entry::default() };
            let entries = indexes.zip(commands).map(entry).collect();
            let prev_index = LogIndex(index);
            let prev_term = Term(log_term);
            MessageBody::Append(Append { prev_index, prev_term, entries, commit })
        }
        BriefKind::Accepted => {
            let index = LogIndex(index);
            MessageBody::AppendResponse(AppendResponse { index, commit, ..Default::default() })
        }
    };
    Some(Message { to: NodeId(to), from: NodeId(from), term, body })
}

/// The read round in a heartbeat context, 0 for an empty one. `None` if this crate did not create
/// the context.
fn round_of(term: Term, context: &Bytes) -> Option<u64> {
    if context.is_empty() {
        return Some(0);
    }
    let (_, round) = split_context(context).filter(|(named, _)| *named == term.0)?;
    (round > 0 && *context == round_context(term, round)).then_some(round)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: MessageBody) -> Message {
        Message { to: NodeId(2), from: NodeId(1), term: Term(7), body }
    }

    fn heartbeat(context: Bytes) -> Message {
        message(MessageBody::Heartbeat { commit: LogIndex(9), context })
    }

    fn append(entry: Entry) -> Message {
        let prev_index = LogIndex(9);
        let prev_term = Term(5);
        let commit = LogIndex(8);
        let entries = vec![entry];
        message(MessageBody::Append(Append { prev_index, prev_term, entries, commit }))
    }

    fn entry() -> Entry {
        Entry { index: LogIndex(10), term: Term(7), data: Bytes::from("x"), ..Entry::default() }
    }

    #[test]
    fn conversion_loses_nothing() {
        let commit = LogIndex(9);
        let context = round_context(Term(7), u64::MAX);
        let accepted = AppendResponse { index: LogIndex(11), commit, ..Default::default() };
        let messages = [
            heartbeat(Bytes::new()),
            heartbeat(round_context(Term(7), 1)),
            message(MessageBody::HeartbeatResponse { commit, context }),
            append(entry()),
            append(Entry { data: Bytes::new(), ..entry() }),
            message(MessageBody::AppendResponse(accepted)),
        ];
        for message in messages {
            assert_eq!(message_to_compact(&message).and_then(message_from_compact), Some(message));
        }
    }

    #[test]
    fn other_messages_have_no_compact_form() {
        let foreign = [
            Bytes::from_static(b"foreign context"),
            round_context(Term(6), 3),
            round_context(Term(7), 0),
            [&round_context(Term(7), 3)[..], b"and more"].concat().into(),
        ];
        for context in foreign {
            assert_eq!(message_to_compact(&heartbeat(context)), None);
        }
        let special = [
            Entry { term: Term(6), ..entry() },
            Entry { kind: EntryKind::ConfChangeV2, ..entry() },
            Entry { context: Bytes::from("c"), ..entry() },
        ];
        for entry in special {
            assert_eq!(message_to_compact(&append(entry)), None);
        }
        let asks = AppendResponse { request_snapshot: LogIndex(3), ..AppendResponse::default() };
        assert_eq!(message_to_compact(&message(MessageBody::AppendResponse(asks))), None);
        assert_eq!(message_to_compact(&message(MessageBody::TimeoutNow)), None);
    }
}

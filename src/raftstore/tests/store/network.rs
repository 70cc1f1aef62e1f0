//! The network of a [`Cluster`], with the faults that a test has set.

use proto::internalpb::notice::Action;
use proto::internalpb::ping::Kind as PingKind;
use proto::raft_serverpb::RaftMessage;
use raftstore::StoreMsg;

use super::Cluster;

impl Cluster {
    /// Delivers the messages in flight. Returns whether there were any.
    pub(crate) fn deliver(&mut self) -> bool {
        let messages = std::mem::take(&mut self.wire);
        let moved = !messages.is_empty();
        for (from, mut message) in messages {
            let to = message.to_peer.as_ref().unwrap().store_id;
            if self.entries_without_context == Some(from.get()) {
                let entries = message.message.iter_mut().flat_map(|content| &mut content.entries);
                entries.for_each(|entry| entry.context.clear());
            }
            let exists = self.stores().contains(&to);
            let has_entries = message.message.iter().any(|content| !content.entries.is_empty())
                || message.briefs.iter().any(|brief| !brief.commands.is_empty());
            let blocked = self.region_blocked == Some((to, message.region_id))
                || has_entries && self.entries_blocked == Some(to);
            let lost = blocked || self.blocked_links.contains(&(from.get(), to));
            if exists
                && !lost
                && !self.node(to).down
                && let Some(message) = self.muted(to, message)
            {
                self.send(to, StoreMsg::Raft(message));
            }
        }
        moved
    }

    /// Removes from a message what its receiver must not learn.
    fn muted(&self, to: u64, mut message: RaftMessage) -> Option<RaftMessage> {
        let is_hidden = |region| self.commit_hidden == Some((to, region));
        let is_blocked = |region| self.region_blocked == Some((to, region));
        let ping = message.ping.as_mut().and_then(|ping| ping.kind.as_mut());
        if let Some(PingKind::Request(request)) = ping {
            for notice in &mut request.notices {
                if is_hidden(notice.region_id) || is_blocked(notice.region_id) {
                    notice.action.take_if(|action| matches!(action, Action::Commit(_)));
                }
            }
        }
        message.briefs.retain_mut(|brief| {
            if is_hidden(brief.region_id) {
                brief.commit = 0;
                return !brief.commands.is_empty();
            }
            !is_blocked(brief.region_id)
        });
        if is_hidden(message.region_id) {
            message.message.as_mut().filter(|content| !content.entries.is_empty())?.commit = 0;
        }
        Some(message)
    }
}

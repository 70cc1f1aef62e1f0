//! A finding, and the parts of its sentences.

use std::fmt::Display;

/// Items of a list that are named; of more, only the number is.
const LISTED_MAX: usize = 5;

/// The kinds of findings, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    Unreachable,
    NoQuorum,
    NoRegions,
    AwaitsRestore,
    NoLeader,
    Diverged,
    SilentStore,
    SilentScheduler,
    BrokenLink,
    Replicas,
    FullDisk,
    HungDisk,
    UnfinishedRestore,
    StaleBackup,
    OpenBreak,
    LowSpace,
    SlowDisk,
    Clock,
    StuckOperator,
    StuckWork,
    LongTransaction,
    LockPile,
    FileLimit,
    Plaintext,
}

impl Rule {
    pub(crate) fn name(self) -> &'static str {
        self.name_and_title().0
    }

    /// Scripts compare the names. The title of a rule for one store follows "Store N".
    fn name_and_title(self) -> (&'static str, &'static str) {
        match self {
            Rule::Unreachable => ("unreachable", "The schedulers are unreachable"),
            Rule::NoQuorum => ("no-quorum", "A majority is missing"),
            Rule::NoRegions => ("no-regions", "Not serving yet"),
            Rule::AwaitsRestore => ("unfinished-restore", "Not restored yet"),
            Rule::NoLeader => ("no-leader", "Regions have no leader"),
            Rule::Diverged => ("diverged", "Replicas have diverged"),
            Rule::SilentStore => ("silent-store", "is silent"),
            Rule::SilentScheduler => ("silent-scheduler", "A scheduler is silent"),
            Rule::BrokenLink => ("broken-link", "Stores do not reach each other"),
            Rule::Replicas => ("replicas", "Copies need repair"),
            Rule::FullDisk | Rule::LowSpace => ("low-space", "is low on space"),
            Rule::HungDisk | Rule::SlowDisk => ("slow-disk", "has a slow disk"),
            Rule::UnfinishedRestore => ("unfinished-restore", "A restore is unfinished"),
            Rule::StaleBackup => ("stale-backup", "A continuous backup is behind"),
            Rule::OpenBreak => ("open-break", "A break in history stays open"),
            Rule::Clock => ("clock", "A clock is wrong"),
            Rule::StuckOperator => ("stuck-operator", "An operator is stuck"),
            Rule::StuckWork => ("stuck-work", "Automatic work is stuck"),
            Rule::LongTransaction => ("long-transaction", "A transaction is too old"),
            Rule::LockPile => ("lock-pile", "Many locks are old"),
            Rule::FileLimit => ("file-limit", "A limit of open files is low"),
            Rule::Plaintext => ("plaintext", "Plaintext beyond loopback"),
        }
    }

    /// Whether some keys or all transactions are unavailable.
    pub(crate) fn is_outage(self) -> bool {
        self <= Rule::NoLeader
    }

    /// Whether something does not work now. Other findings are risks, and leave `status` at 0.
    pub(crate) fn is_fault(self) -> bool {
        self <= Rule::UnfinishedRestore
    }

    /// Whether it holds for a moment in a healthy cluster, too.
    pub(crate) fn may_be_transient(self) -> bool {
        self <= Rule::Replicas
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) rule: Rule,
    /// The store, for the rules that make one finding for each store.
    pub(crate) store: Option<u64>,
    pub(crate) what: String,
    /// For how long it has held, if a server knows.
    pub(crate) age_ms: Option<u64>,
    pub(crate) why: &'static str,
    pub(crate) remedy: String,
    /// Arguments of `flotilla`, quoted for a POSIX shell. Never a command that can lose data.
    pub(crate) next: String,
}

impl Finding {
    /// A few words for a headline, which stay the same while the finding holds.
    pub(crate) fn title(&self) -> String {
        let (_, words) = self.rule.name_and_title();
        self.store.map_or(words.to_owned(), |id| format!("Store {id} {words}"))
    }
}

pub(crate) fn joined(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// The first items, and the number of the others.
pub(crate) fn listed(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    let mut items = items.into_iter().fuse();
    let first = joined(items.by_ref().take(LISTED_MAX), separator);
    match items.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// One word for a POSIX shell.
pub fn quoted(word: &str) -> String {
    match word.chars().all(|c| c.is_ascii_alphanumeric() || "_-.,:/".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

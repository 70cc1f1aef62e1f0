//! The verbs for data and for the cluster. The command line and the shell share them.

mod backup;
mod balance;
pub(crate) mod cert;
pub(crate) mod cluster_config;
mod compact;
mod del_range;
pub(crate) mod doctor;
pub(crate) mod etcd;
mod format;
mod gc;
mod get;
mod init;
mod mvcc;
pub(crate) mod node;
mod op;
mod page;
mod problem_requests;
mod recover;
mod region;
pub(crate) mod safe_to_stop;
mod scan;
pub(crate) mod scheduler;
mod status;
pub(crate) mod store;
pub(crate) mod token;
mod top;
mod tso;
mod ttl;
pub(crate) mod txn;
mod upgrade;
mod wait;
mod watch;
mod write;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Failure;
use crate::load;
use crate::options::WithEtcd;

#[derive(Debug, Subcommand)]
pub(crate) enum DataVerb {
    /// Print the value of a key
    Get(WithEtcd<get::Get>),
    /// Set the value of a key
    #[command(visible_alias = "set")]
    Put(WithEtcd<write::Put>),
    /// Delete keys
    #[command(visible_alias = "delete")]
    Del(WithEtcd<write::Del>),
    /// Print the keys and values of a range, in ascending order
    Scan(WithEtcd<scan::Scan>),
    /// Print the keys and values of a range, in descending order
    Rscan(WithEtcd<scan::Scan>),
    /// Print the number of keys in a range
    Count(scan::Count),
    /// Print the values of several keys
    Mget(get::Mget),
    /// Set the values of several keys
    Mput(write::Mput),
    /// Delete all keys of a range
    DelRange(del_range::Args),
    /// Append to a value, exactly once, and print its new length in bytes
    Append(write::Append),
    /// Add to a counter, exactly once, and print its new value
    Incr(write::Incr),
    /// Compare and swap: set or delete a value if it is as expected; exit code 6 if not
    Cas(write::Cas),
    /// Print the remaining time to live of a key in seconds
    Ttl(ttl::Ttl),
    /// Set or remove the time to live of a key
    Expire(ttl::Expire),
    /// Run several operations as one transaction; exit code 6 on a conflict
    Txn(txn::script::Args),
    /// Print the stored versions, locks and rollback records of a key (transactional data)
    Mvcc(mvcc::Args),
    /// Write many records from a file, from stdin, or generated ones
    Load(load::Args),
    /// Print the data of a range as JSON lines, which `load` reads
    Export(scan::Export),
    /// Print the changes of a key or a range as they happen, or run a command for each
    Watch(WithEtcd<watch::Args>),
    /// Save, verify and restore backups of all data
    #[command(subcommand)]
    Backup(backup::Verb),
    /// Show the state of the cluster; exit code 7 if it is not healthy
    Status,
}

impl DataVerb {
    pub(crate) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.options.etcd |= self.etcd_flag() == Some(true);
        self.check_etcd(context)?;
        if let (Some(verb), Some(_)) = (self.name_if_not_transactional(), &context.txn) {
            let reason = format!("'{verb}' cannot be used in a transaction; `rollback` ends it");
            return Err(Failure::Usage(reason));
        }
        if context.options.txn && matches!(self, DataVerb::Backup(_)) {
            let reason = "--txn cannot be used: a backup has both raw and transactional data";
            return Err(Failure::Usage(reason.to_owned()));
        }
        match self {
            DataVerb::Get(verb) => get::get(context, verb.args).await,
            DataVerb::Put(verb) => write::put(context, verb.args).await,
            DataVerb::Del(verb) => write::del(context, verb.args).await,
            DataVerb::Scan(verb) => scan::scan(context, verb.args, false).await,
            DataVerb::Rscan(verb) => scan::scan(context, verb.args, true).await,
            DataVerb::Count(args) => scan::count(context, args).await,
            DataVerb::Mget(args) => get::mget(context, args).await,
            DataVerb::Mput(args) => write::mput(context, args).await,
            DataVerb::DelRange(args) => del_range::run(context, args).await,
            DataVerb::Append(args) => write::append(context, args).await,
            DataVerb::Incr(args) => write::incr(context, args).await,
            DataVerb::Cas(args) => write::cas(context, args).await,
            DataVerb::Ttl(args) => ttl::ttl(context, args).await,
            DataVerb::Expire(args) => ttl::expire(context, args).await,
            DataVerb::Txn(args) => txn::script::run(context, args).await,
            DataVerb::Mvcc(args) => mvcc::run(context, args).await,
            DataVerb::Load(args) => load::run(context, args).await,
            DataVerb::Watch(verb) => Box::pin(watch::run(context, verb.args)).await,
            DataVerb::Backup(verb) => backup::run(context, verb).await,
            DataVerb::Export(args) => scan::export(context, args).await,
            DataVerb::Status => status::run(context).await,
        }
    }

    /// Whether `--etcd` follows the verb; `None` if the verb does not take it.
    pub(crate) fn etcd_flag(&self) -> Option<bool> {
        match self {
            DataVerb::Get(verb) => Some(verb.etcd),
            DataVerb::Put(verb) => Some(verb.etcd),
            DataVerb::Del(verb) => Some(verb.etcd),
            DataVerb::Scan(verb) | DataVerb::Rscan(verb) => Some(verb.etcd),
            DataVerb::Watch(verb) => Some(verb.etcd),
            _ => None,
        }
    }

    /// Keeps a command with `--etcd` from using another key space.
    fn check_etcd(&self, context: &Context) -> Result<(), Failure> {
        if !context.options.etcd || matches!(self, DataVerb::Status) {
            return Ok(());
        }
        if self.etcd_flag().is_none() {
            let reason = "--etcd works only with get, put, del, scan, rscan, watch and why";
            return Err(Failure::Usage(reason.to_owned()));
        }
        context.refuse_with_etcd("--txn", context.options.txn)?;
        context.refuse_with_etcd("--plain-writes", context.options.plain_writes)?;
        context.refuse_with_etcd("a transaction", context.txn.is_some())
    }

    /// Whether the verb ends in an orderly way on Ctrl-C, by itself.
    pub(crate) fn handles_interrupt(&self) -> bool {
        matches!(self, DataVerb::Backup(backup::Verb::Follow(_)))
    }

    /// Whether the verb starts commands, which must end with it.
    pub(crate) fn runs_commands(&self) -> bool {
        matches!(self, DataVerb::Watch(verb) if !verb.args.command.is_empty())
    }

    /// The name of the verb if what it does would not be part of an open transaction.
    fn name_if_not_transactional(&self) -> Option<&'static str> {
        match self {
            DataVerb::DelRange(_) => Some("del-range"),
            DataVerb::Expire(_) => Some("expire"),
            DataVerb::Load(_) => Some("load"),
            DataVerb::Backup(_) => Some("backup"),
            DataVerb::Watch(_) => Some("watch"),
            DataVerb::Txn(_) => Some("txn"),
            DataVerb::Put(_)
            | DataVerb::Del(_)
            | DataVerb::Mput(_)
            | DataVerb::Append(_)
            | DataVerb::Incr(_)
            | DataVerb::Cas(_)
            | DataVerb::Get(_)
            | DataVerb::Scan(_)
            | DataVerb::Rscan(_)
            | DataVerb::Count(_)
            | DataVerb::Mget(_)
            | DataVerb::Ttl(_)
            | DataVerb::Export(_)
            | DataVerb::Mvcc(_)
            | DataVerb::Status => None,
        }
    }
}

/// Verbs for the cluster. `store` and `config` are not here: on the command line they also run a
/// store and check files.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Find what is wrong, since when, and what to do next; exit code 7 if anything is
    Doctor(doctor::Args),
    /// Explain a key: its region, peers, leader, lock and last versions
    Why(region::why::Args),
    /// Watch the load of the stores and the busiest regions
    Top(top::Args),
    /// Serve the cluster's status page to a browser on this machine
    Page(page::Args),
    /// List, split, merge and move regions
    #[command(subcommand)]
    Region(region::Verb),
    /// List and cancel operators: region changes that the scheduler carries out
    #[command(subcommand)]
    Op(op::Verb),
    /// Show, pause and resume automatic balancing
    #[command(subcommand)]
    Balance(balance::Verb),
    /// Garbage collection of old versions of transactional data
    #[command(subcommand)]
    Gc(gc::Verb),
    /// Free the disk space of deleted and overwritten data now, on all stores
    Compact(compact::Args),
    /// Found a cluster of empty nodes, perhaps from a backup
    Init(init::Args),
    /// Make a cluster serve again that has lost most of its machines for good; may lose data
    Recover(recover::Args),
    /// Show the versions of the servers, and finish an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::Verb),
    /// List the schedulers of the cluster
    Members,
    /// Print a timestamp from the scheduler, or decode one
    Tso(tso::Args),
}

impl ClusterVerb {
    pub(crate) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        match self {
            ClusterVerb::Doctor(args) => Box::pin(doctor::run(context, args)).await,
            ClusterVerb::Why(args) => Box::pin(region::why::run(context, args)).await,
            ClusterVerb::Top(args) => top::run(context, args).await,
            ClusterVerb::Page(args) => Box::pin(page::run(context, args)).await,
            ClusterVerb::Region(verb) => region::run(context, verb).await,
            ClusterVerb::Op(verb) => op::run(context, verb).await,
            ClusterVerb::Balance(verb) => balance::run(context, verb).await,
            ClusterVerb::Gc(verb) => gc::run(context, verb).await,
            ClusterVerb::Compact(args) => compact::run(context, args).await,
            ClusterVerb::Init(args) => Box::pin(init::run(context, args)).await,
            ClusterVerb::Recover(args) => Box::pin(recover::run(context, args)).await,
            ClusterVerb::Upgrade(verb) => Box::pin(upgrade::run(context, verb)).await,
            ClusterVerb::Members => scheduler::members(context).await,
            ClusterVerb::Tso(args) => tso::run(context, args).await,
        }
    }
}

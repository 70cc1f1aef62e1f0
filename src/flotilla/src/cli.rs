//! The command line, `flotilla [options] <verb>`, and the completion scripts and man pages that are
//! generated from it. Without a verb, a terminal gets the interactive shell.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Command, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::{playground, servers, verbs};

/// Flotilla: a sharded, replicated, transactional key-value store. Without a command, starts the
/// interactive shell.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version = env!("VERSION_WITH_COMMIT"))]
#[command(max_term_width = 100, after_help = NOTES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) options: GlobalOptions,
    #[command(subcommand)]
    pub(crate) verb: Option<Verb>,
}

const NOTES: &str = "Exit codes: 0 success, 1 error, 2 invalid command line or settings, 3 not \
                     found, 4 cluster unreachable, 5 timeout (nothing was written, a retry is \
                     safe), 6 conflict, deadlock or cas mismatch, 7 cluster unhealthy, 9 outcome \
                     of a write unknown, 130 interrupted.\n\n\
                     Keys and values are taken as typed; --escaped and --hex take any bytes. \
                     Tables and lists print them with the escapes \\xNN \\0 \\t \\n \\r \\\\.\n\n\
                     Raw data and transactional data are separate: a key can have a value in each. \
                     Commands use raw data, except with --txn or --at, in `txn`, and between \
                     `begin` and `commit` in the shell. The keys of etcd's API are a third set, \
                     which --etcd selects.";

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    #[command(flatten)]
    Data(verbs::DataVerb),
    #[command(flatten)]
    Cluster(verbs::ClusterVerb),
    /// Run a scheduler, a store and a gateway in one process; with a subcommand: list or remove
    /// nodes
    Node(Node),
    /// Run a store; with a subcommand: list, drain or remove the stores of the cluster
    Store(Store),
    /// Run a scheduler; with a subcommand: remove one, or recover lost ones
    Scheduler(Scheduler),
    /// Run a gateway that serves etcd's API; with a subcommand: import from etcd, raise the
    /// revision, or disable authentication
    Etcd(Etcd),
    /// Run a node with the flags, variables or configuration file of etcd; under the name `etcd`,
    /// the binary does the same
    AsEtcd {
        /// Flags of etcd
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Print or check configuration files; show or change settings of the running cluster
    #[command(subcommand)]
    Config(Config),
    /// Create the token that protects a cluster
    #[command(subcommand)]
    Token(verbs::token::Verb),
    /// Create, show and revoke the certificates of programs
    #[command(subcommand)]
    Cert(verbs::cert::Verb),
    /// Run a whole cluster on this machine; with a subcommand: list or delete playgrounds, or kill,
    /// pause or restart their processes
    Playground(playground::Playground),
    /// Put a running cluster under full load, and print the rates and latencies of puts and gets
    Bench(crate::benchmark::Args),
    #[command(flatten)]
    Manual(Manual),
    /// Start the interactive shell
    Shell {
        /// Use the keys of etcd's API instead of raw data
        #[arg(long)]
        etcd: bool,
    },
}

/// Without a verb, `node` runs a node.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Node {
    #[command(subcommand)]
    pub(crate) verb: Option<verbs::node::Verb>,
    #[command(flatten)]
    pub(crate) options: servers::node::Options,
}

/// Without a verb, `store` runs a store.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Store {
    #[command(subcommand)]
    pub(crate) verb: Option<verbs::store::Verb>,
    #[command(flatten)]
    pub(crate) options: servers::store::Options,
}

/// Without a verb, `scheduler` runs a scheduler.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Scheduler {
    #[command(subcommand)]
    pub(crate) verb: Option<verbs::scheduler::SchedulerCommand>,
    #[command(flatten)]
    pub(crate) options: servers::scheduler::Options,
}

/// Without a verb, `etcd` runs a gateway.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Etcd {
    #[command(subcommand)]
    pub(crate) verb: Option<verbs::etcd::Verb>,
    #[command(flatten)]
    pub(crate) options: servers::gateway::Options,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    #[command(flatten)]
    File(servers::config::Verb),
    #[command(flatten)]
    Cluster(verbs::cluster_config::Verb),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Manual {
    /// Print the script that completes commands and options in a shell
    Completion {
        /// The shell that loads the script
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// Directory for the pages, such as ~/.local/share/man/man1
        dir: PathBuf,
    },
}

pub(crate) fn run_manual(verb: Manual) -> Result<(), Failure> {
    let mut command = Cli::command();
    match verb {
        Manual::Completion { shell } => {
            // The generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "flotilla", &mut script);
            io::stdout().write_all(&script).map_err(Failure::io("stdout"))
        }
        Manual::Man { dir } => {
            command = command.disable_help_subcommand(true);
            command.build();
            let written = std::fs::create_dir_all(&dir).and_then(|()| write_pages(&command, &dir));
            written.map_err(Failure::file(&dir))
        }
    }
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    let source = concat!("Flotilla ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).generate_to(dir)?;
    let mut shown = command.get_subcommands().filter(|verb| !verb.is_hide_set());
    shown.try_for_each(|verb| write_pages(verb, dir))
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;
    use crate::options::OutputFormat;

    /// An unset shell variable in quotes is an empty argument.
    #[test]
    fn empty_ids_names_and_times_are_refused() {
        for line in [
            &["store", "drain", "", "--yes"][..],
            &["store", "remove", "", "--yes"],
            &["store", "replace", "", "--yes"],
            &["store", "replace", "1", "--with", "", "--yes"],
            &["region", "split", "--region", ""],
            &["region", "merge", "1", ""],
            &["region", "move", "1", "--from", "", "--to", "2"],
            &["region", "transfer-leader", "1", ""],
            &["region", "scatter", ""],
            &["scheduler", "remove", "", "--yes"],
            &["op", "cancel", ""],
            &["balance", "pause", ""],
            &["balance", "resume", ""],
            &["gc", "run", "--safe-point", ""],
            &["gc", "set-life", ""],
            &["playground", "--data-dir", ""],
        ] {
            let parsed = Cli::try_parse_from([&["flotilla"][..], line].concat());
            let kind = parsed.unwrap_err().kind();
            assert!(
                matches!(kind, ErrorKind::InvalidValue | ErrorKind::ValueValidation),
                "{line:?}"
            );
        }
    }

    #[test]
    fn the_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_misspelled_word_gets_a_suggestion() {
        let error = Cli::try_parse_from(["flotilla", "scan", "--revers"]).unwrap_err().to_string();
        assert!(error.contains("--reverse"), "{error}");
        let error = Cli::try_parse_from(["flotilla", "scn"]).unwrap_err().to_string();
        assert!(error.contains("scan"), "{error}");
    }

    #[test]
    fn store_runs_a_store_or_takes_a_verb() {
        let has_verb = |words: &[&str]| match Cli::try_parse_from(words).map(|cli| cli.verb) {
            Ok(Some(Verb::Store(store))) => Ok(store.verb.is_some()),
            Ok(_) => panic!("{words:?}"),
            Err(error) => Err(error.kind()),
        };
        assert_eq!(has_verb(&["flotilla", "store", "--addr", "127.0.0.1:1"]), Ok(false));
        assert_eq!(has_verb(&["flotilla", "store"]), Ok(false));
        assert_eq!(has_verb(&["flotilla", "store", "ls", "-o", "json"]), Ok(true));
        assert_eq!(has_verb(&["flotilla", "store", "drain", "4", "--yes", "--wait=2m"]), Ok(true));
        let both = has_verb(&["flotilla", "store", "--addr", "127.0.0.1:1", "ls"]);
        assert_eq!(both, Err(ErrorKind::ArgumentConflict));
        let config = Cli::try_parse_from(["flotilla", "config", "get", "x"]).map(|cli| cli.verb);
        assert!(matches!(config, Ok(Some(Verb::Config(Config::Cluster(_))))));
    }

    #[test]
    fn config_check_takes_the_process_or_detects_it() {
        let process = |words: &[&str]| match Cli::try_parse_from(words).unwrap().verb {
            Some(Verb::Config(Config::File(servers::config::Verb::Check { process, .. }))) => {
                process
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(process(&["flotilla", "config", "check", "f.toml"]), None);
        let store = process(&["flotilla", "config", "check", "store", "f.toml"]);
        assert_eq!(store, Some(servers::config::ServerKind::Store));
    }

    #[test]
    fn a_value_may_be_a_negative_number() {
        let cli = Cli::try_parse_from(["flotilla", "put", "k", "-5", "-o", "json"]).unwrap();
        assert_eq!(cli.options.output, Some(OutputFormat::Json));
        let cli = Cli::try_parse_from(["flotilla", "scan", "-0"]).unwrap();
        assert!(cli.options.null, "-0 is still a flag");
    }
}

//! The `flotilla` binary: servers, playground, shell, commands for data and cluster, benchmark.
//!
//! This file parses the command line, runs the verb, and turns its outcome into an exit code. Data
//! goes to stdout, everything else to stderr.
//!
//! Layers, from the bottom: [`parse`], [`escape`], [`dirs`] and [`options`]; [`failure`],
//! [`progress`], [`interrupt`] and [`output`]; [`endpoints`]; [`context`] with what verbs share;
//! [`load`]; [`verbs`], [`servers`], [`playground`]; [`shell`]; [`cli`].

mod benchmark;
mod cli;
mod context;
mod endpoints;
mod etcd_keys;
mod failure;
mod interrupt;
mod load;
mod option_effects;
mod options;
mod output;
mod past_time;
mod playground;
mod progress;
mod read_source;
mod servers;
mod shell;
mod space;
mod timestamp_arg;
mod tokenizer;
mod transaction;
mod verbs;
mod write_target;

use std::io::IsTerminal;
use std::process::ExitCode;

use ::playground::dirs;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use input::parse;
use node::shutdown;
use proto::escape;
use tokio::runtime::{Builder, Runtime};

use cli::{Cli, Verb};
use context::Context;
use failure::Failure;
use interrupt::exit_if_blocked;
use options::GlobalOptions;
use output::note;

/// jemalloc also serves RocksDB. Threads of a store constantly free memory that other threads
/// allocated. With the heaps for each thread of glibc and mimalloc, a store holds more than twice
/// what it uses. The options are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// How long a process that ends waits for the last reader of its database.
#[cfg(feature = "rocksdb")]
const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

fn main() -> ExitCode {
    servers::environment::warn_of_misspelt_names();
    let outcome = match servers::as_etcd::own_arguments() {
        Some(flags) => run_server(servers::as_etcd::run(flags)),
        None => run(&Cli::command().try_get_matches().unwrap_or_else(|error| exit_with(&error))),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.is_silent() {
                note(&format!("error: {failure}"));
            }
            ExitCode::from(failure.code())
        }
    }
}

/// Prints the help text, or why the command line is invalid, and exits.
fn exit_with(error: &clap::Error) -> ! {
    if error.kind() == clap::error::ErrorKind::InvalidUtf8 {
        let reason = "an argument is not UTF-8: with --escaped, write other bytes of a key or \
                      value as \\xNN\n";
        clap::Error::raw(error.kind(), reason).exit();
    }
    let text = error.to_string();
    if security::hide_tokens(&text) != text {
        note(&format!("{text}A token belongs in FLOTILLA_TOKEN, or in the file of --token-file."));
        std::process::exit(error.exit_code());
    }
    error.exit()
}

fn run(matches: &ArgMatches) -> Result<(), Failure> {
    let Cli { mut options, verb } =
        Cli::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    option_effects::warn_of_ignored(matches);
    let is_typed = |option| option_effects::is_typed(matches, option);
    // A typed option overrides a variable.
    options.literal &= is_typed("literal") || !is_typed("escaped");
    match verb {
        Some(Verb::Data(verb)) if verb.handles_interrupt() => {
            with_runtime(|runtime| runtime.block_on(verb.run(&mut Context::new(options))))
        }
        Some(Verb::Data(verb)) if verb.runs_commands() => {
            run_verb(options, async |context| interrupt::until_terminated(verb.run(context)).await)
        }
        Some(Verb::Data(verb)) => run_verb(options, async |context| verb.run(context).await),
        Some(Verb::Cluster(verb)) => run_verb(options, async |context| verb.run(context).await),
        Some(Verb::Node(cli::Node { verb: Some(verb), .. })) => {
            run_verb(options, async |context| verbs::node::run(context, verb).await)
        }
        Some(Verb::Node(cli::Node { verb: None, options })) => {
            run_server(servers::node::run(options))
        }
        Some(Verb::Store(cli::Store { verb: Some(verb), .. })) => {
            run_verb(options, async |context| verbs::store::run(context, verb).await)
        }
        Some(Verb::Store(cli::Store { verb: None, options: own })) => {
            // The variable is set for commands, and must not make a store join their cluster.
            let endpoints = if is_typed("endpoints") { options.endpoints } else { Vec::new() };
            run_server(servers::store::run(own, &endpoints))
        }
        Some(Verb::Scheduler(cli::Scheduler { verb: Some(verb), .. })) => {
            run_verb(options, async |context| verbs::scheduler::run(context, verb).await)
        }
        Some(Verb::Scheduler(cli::Scheduler { verb: None, options })) => {
            run_server(servers::scheduler::run(options))
        }
        Some(Verb::Etcd(cli::Etcd { verb: Some(verb), .. })) => {
            run_verb(options, async |context| verbs::etcd::run(context, verb).await)
        }
        Some(Verb::Etcd(cli::Etcd { verb: None, options: own })) => {
            shutdown::abort_on_panic();
            servers::gateway::run(&own, &options, is_typed("endpoints"))
        }
        Some(Verb::AsEtcd { flags }) => run_server(servers::as_etcd::run(flags)),
        Some(Verb::Config(cli::Config::File(verb))) => servers::config::run(verb),
        Some(Verb::Config(cli::Config::Cluster(verb))) => {
            run_verb(options, async |context| verbs::cluster_config::run(context, verb).await)
        }
        Some(Verb::Manual(verb)) => cli::run_manual(verb),
        Some(Verb::Token(verb)) => verbs::token::run(verb),
        Some(Verb::Cert(verb)) => {
            run_verb(options, async |context| verbs::cert::run(context, verb).await)
        }
        Some(Verb::Playground(playground::Playground { verb: Some(verb), .. })) => {
            run_verb(options, async |context| {
                playground::control::run(verb, &context.options).await
            })
        }
        Some(Verb::Playground(playground::Playground { verb: None, options })) => {
            with_runtime(|runtime| runtime.block_on(playground::run(options)))
        }
        Some(Verb::Bench(args)) => run_with_progress(benchmark::run(args, options)),
        Some(Verb::Shell { etcd }) => run_shell(options, etcd),
        None if std::io::stdin().is_terminal() => run_shell(options, false),
        None => {
            let _ = Cli::command().print_help();
            let reason = "a command is required when stdin is not a terminal (`flotilla shell` \
                          reads commands from stdin)";
            Err(Failure::Usage(reason.to_owned()))
        }
    }
}

fn run_server(server: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    shutdown::abort_on_panic();
    with_runtime(|runtime| runtime.block_on(server))
}

/// Runs a command that reacts to Ctrl-C by itself.
fn run_with_progress(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    with_runtime(|runtime| runtime.block_on(progress::show_during(Box::pin(command))))
}

fn run_shell(mut options: GlobalOptions, has_etcd_flag: bool) -> Result<(), Failure> {
    options.etcd |= has_etcd_flag;
    let context = Context::new(options);
    context.refuse_with_etcd("--txn", context.options.txn)?;
    with_runtime(|runtime| shell::run(runtime, context))
}

/// Runs `run`, ends all tasks, and waits until the last of them has closed the database.
fn with_runtime(run: impl FnOnce(&Runtime) -> Result<(), Failure>) -> Result<(), Failure> {
    let runtime = Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::io("cannot start threads"))?;
    let outcome = run(&runtime);
    // This does not wait for a thread that is blocked in a read from stdin.
    runtime.shutdown_background();
    #[cfg(feature = "rocksdb")]
    if !engine::rocks::wait_until_closed(CLOSE_TIMEOUT) {
        note("warning: the database is still in use");
    }
    outcome
}

/// Runs a verb until it ends, or Ctrl-C interrupts it. Then its transaction is rolled back before
/// the process exits, so that others need not wait for its locks to expire. A second Ctrl-C ends
/// the process at once, and so does the first if the verb is blocked.
fn run_verb(
    options: GlobalOptions,
    verb: impl AsyncFnOnce(&mut Context) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut context = Context::new(options);
    let run = async |reacted| {
        let outcome = tokio::select! {
            outcome = progress::show_during(Box::pin(verb(&mut context))) => outcome,
            _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted),
        };
        drop(reacted);
        if let Err(Failure::Interrupted) = outcome {
            tokio::select! {
                () = verbs::txn::end_session(&mut context) => {}
                _ = tokio::signal::ctrl_c() => note("interrupted again: locks will expire"),
            }
        } else {
            // Without this wait, the next reader would have to resolve the locks of committed
            // transactions.
            context.settle(transaction::SETTLE_TIMEOUT).await;
        }
        outcome
    };
    with_runtime(|runtime| runtime.block_on(run(exit_if_blocked(runtime))))
}

#[cfg(all(test, feature = "rocksdb"))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use engine::Engine;
    use engine::rocks::{RocksConfig, RocksEngine};

    use super::*;

    /// A thread that reads, or closes the database, while the process ends would crash it.
    #[test]
    fn the_last_reader_closes_the_database_before_the_process_ends() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksConfig::default()).unwrap();
        let snapshot = engine.snapshot();
        let has_read = Arc::new(AtomicBool::new(false));
        let reading = has_read.clone();
        with_runtime(|runtime| {
            runtime.spawn_blocking(move || {
                #[expect(clippy::disallowed_methods, reason = "a read that takes a while")]
                std::thread::sleep(Duration::from_millis(100));
                reading.store(true, Ordering::SeqCst);
                drop(snapshot);
            });
            drop(engine);
            Ok(())
        })
        .unwrap();
        assert!(has_read.load(Ordering::SeqCst));
    }
}

//! The interactive shell: the verbs of the command line, over one connection.
//!
//! `;` separates commands on a line. The shell adds `help [verb]`, `timing on|off`, `echo`, `clear`
//! and `exit`. Lines that are typed ahead or pasted run one after the other. Ctrl-C cancels the
//! running command and the lines that wait, or clears the line; Ctrl-D exits. Ctrl-C ends a script
//! on stdin. The history file is readable only by the user (mode 0600); lines that begin with a
//! space, and scripts, are not recorded.
//!
//! `begin` opens a transaction, which the prompt shows until it ends. If it is still open at exit,
//! it is rolled back. An error rolls it back too, as in PostgreSQL, because the following lines
//! may be piped or pasted, and would commit a part of it.

mod complete;
mod help;
mod input;
mod prompt;

use std::io::{IsTerminal, Write};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use futures::FutureExt;
use security::host_port;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::context::Context;
use crate::failure::Failure;
use crate::interrupt::exit_if_blocked;
use crate::options::GlobalOptions;
use crate::output::note;
use crate::tokenizer::Words;
use crate::transaction::OpenTxn;
use crate::verbs::txn::TxnVerb;
use crate::verbs::{self, ClusterVerb, DataVerb};
use crate::{endpoints, option_effects, progress, tokenizer};
use complete::Completion;
use input::Input;

#[derive(Debug, Parser)]
#[command(name = "", multicall = false, no_binary_name = true, disable_version_flag = true)]
#[command(max_term_width = 100, override_usage = "<COMMAND> …")]
pub(crate) struct Line {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    verb: ShellVerb,
}

#[derive(Debug, clap::Subcommand)]
enum ShellVerb {
    #[command(flatten)]
    Data(DataVerb),
    #[command(flatten)]
    Txn(TxnVerb),
    #[command(flatten)]
    Cluster(ClusterVerb),
    /// List, drain, remove and label the stores of the cluster
    #[command(subcommand)]
    Store(verbs::store::Verb),
    /// Remove a scheduler, or recover lost ones
    #[command(subcommand)]
    Scheduler(verbs::scheduler::SchedulerCommand),
    /// Show or change settings of the running cluster
    #[command(subcommand)]
    Config(verbs::cluster_config::Verb),
    /// Show the duration of each command
    Timing {
        /// on or off
        #[arg(value_enum, default_value = "on")]
        switch: Switch,
    },
    /// Print text, for example to structure the output of a script
    Echo {
        /// Text to print
        words: Vec<String>,
    },
    /// Clear the screen, as Ctrl-L does
    Clear,
    /// Exit the shell; an open transaction is rolled back
    #[command(alias = "quit")]
    Exit,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Switch {
    On,
    Off,
}

impl ShellVerb {
    async fn run(self, context: &mut Context) -> Result<(), Failure> {
        match self {
            ShellVerb::Data(verb) => verb.run(context).await,
            ShellVerb::Txn(verb) => verb.run(context).await,
            ShellVerb::Cluster(verb) => verb.run(context).await,
            ShellVerb::Store(verb) => verbs::store::run(context, verb).await,
            ShellVerb::Config(verb) => verbs::cluster_config::run(context, verb).await,
            ShellVerb::Scheduler(verb) => verbs::scheduler::run(context, verb).await,
            // `Shell::command` runs these itself.
            ShellVerb::Timing { .. }
            | ShellVerb::Echo { .. }
            | ShellVerb::Clear
            | ShellVerb::Exit => Ok(()),
        }
    }
}

/// What the shell does after a command.
enum Next {
    Continue,
    Exit,
}

struct Shell<'a> {
    runtime: &'a Runtime,
    context: Context,
    /// The state of the cluster, which the prompt shows outside of a transaction. A script has no
    /// prompt.
    cluster_prompt: Option<prompt::ClusterPrompt>,
    timing: bool,
    /// Stdin is not a terminal.
    is_script: bool,
    input: Rc<Input>,
    /// One listener for the whole session, so that no Ctrl-C between two commands is missed.
    ctrl_c: Signal,
    /// Ctrl-C has ended a command of the current line.
    is_interrupted: bool,
    /// The `--timeout` of the last `begin`, for the lines of its transaction that have none.
    txn_timeout: Duration,
    /// The verbs and options of a line.
    grammar: clap::Command,
}

/// Reads and runs lines until the end of input or `exit`. Returns the outcome of the last command,
/// so that a script on stdin has an exit code.
pub(crate) fn run(runtime: &Runtime, mut context: Context) -> Result<(), Failure> {
    let ctrl_c = runtime.block_on(async { signal(SignalKind::interrupt()) });
    let is_script = !std::io::stdin().is_terminal();
    let grammar = Line::command();
    let input = Rc::new(Input::open(Completion::new(&grammar), is_script)?);
    endpoints::pin_playground(&mut context.options);
    context.editor = Some(input.clone());
    let mut shell = Shell {
        runtime,
        txn_timeout: context.options.timeout,
        grammar,
        context,
        cluster_prompt: None,
        timing: false,
        is_script,
        input,
        ctrl_c: ctrl_c.map_err(Failure::io("cannot listen for Ctrl-C"))?,
        is_interrupted: false,
    };
    let reacted = is_script.then(|| exit_if_blocked(runtime));
    let last = shell.connect().and_then(|()| shell.run_lines());
    drop(reacted);
    runtime.block_on(verbs::txn::end_session(&mut shell.context));
    if let Err(error) = shell.input.save_history() {
        note(&format!("the history was not saved: {error}"));
    }
    match last {
        Err(Failure::Interrupted) if !is_script => Ok(()),
        other => other.map_err(|failure| Failure::Child(failure.code())),
    }
}

/// The error of a command that Ctrl-C has interrupted. An interrupted commit may or may not take
/// effect.
fn interrupted(is_commit: bool) -> Failure {
    match is_commit {
        true => client::Error::Undetermined("the commit was interrupted".to_owned()).into(),
        false => Failure::Interrupted,
    }
}

impl Shell<'_> {
    /// Prints errors, and returns the outcome of the last line.
    fn run_lines(&mut self) -> Result<(), Failure> {
        let report = |failure: &Failure| note(&format!("error: {failure}"));
        let mut last = Ok(());
        while let Some(line) = self.next_line().inspect_err(report)? {
            // A comment or an empty line at the end of a script leaves its exit code as it is.
            if line.trim_start().starts_with('#') || (self.is_script && line.trim().is_empty()) {
                continue;
            }
            last = match self.line(&line).inspect_err(report) {
                Ok(Next::Exit) => break,
                outcome => outcome.map(drop),
            };
            let is_pending = self.ctrl_c.recv().now_or_never().is_some();
            if std::mem::take(&mut self.is_interrupted)
                || is_pending
                || matches!(last, Err(Failure::Interrupted))
            {
                if self.is_script {
                    return last.and(Err(Failure::Interrupted));
                }
                self.input.discard_pending().inspect_err(report)?;
                self.fail_transaction(&Failure::Interrupted);
            } else if let Err(failure) = &last
                && !matches!(failure, Failure::NotFound(_))
            {
                self.fail_transaction(failure);
            }
        }
        last
    }

    /// Connects, and prints the cluster id. The shell also starts if this fails, except for a
    /// script that is interrupted.
    fn connect(&mut self) -> Result<(), Failure> {
        let client = self.runtime.block_on(async {
            tokio::select! {
                client = progress::show_during(Box::pin(self.context.client())) => client,
                _ = self.ctrl_c.recv() => Err(Failure::Interrupted),
            }
        });
        match &client {
            Err(Failure::Interrupted) if self.is_script => return Err(Failure::Interrupted),
            Ok(client) => {
                // The shell keeps the default address too, even if a playground is started later.
                if self.context.options.endpoints.is_empty() {
                    self.context.options.endpoints = endpoints::discover(&[]);
                }
                let id = client.cluster_id();
                note(&format!("connected to cluster {id}; `help` lists the commands"));
            }
            Err(failure) => note(&format!("{failure}\nEach command will try to connect again.")),
        }
        self.cluster_prompt =
            (!self.is_script).then(|| prompt::ClusterPrompt::start(client.is_ok()));
        Ok(())
    }

    fn next_line(&mut self) -> Result<Option<String>, Failure> {
        let Context { txn, options, .. } = &self.context;
        let of_cluster = || Some(self.cluster_prompt.as_mut()?.text(options));
        let state = txn.as_ref().map(OpenTxn::prompt).or_else(of_cluster);
        self.input.next_line(&format!("flotilla{}", state.unwrap_or_default()))
    }

    /// Whether a transaction is open that has not failed.
    fn can_read(&self) -> bool {
        matches!(self.context.txn, Some(OpenTxn::ReadWrite(_) | OpenTxn::ReadOnly(_)))
    }

    /// Rolls back the open transaction, which then refuses all operations until it is ended.
    fn fail_transaction(&mut self, failure: &Failure) {
        let open = self.context.txn.take();
        self.context.txn = open.map(|open| self.runtime.block_on(open.after(failure)));
    }

    fn line(&mut self, line: &str) -> Result<Next, Failure> {
        let commands = tokenizer::split(line).map_err(Failure::Usage).inspect_err(|failure| {
            self.skip_commands(&line.split(';').map(Words::unquoted).collect::<Vec<_>>(), failure);
        })?;
        for (at, words) in commands.iter().enumerate() {
            let outcome = self.parse_and_run(words);
            if let Err(failure) = &outcome {
                self.skip_commands(&commands[at..], failure);
                // A missing key is a result, but the transaction would lack the rest of the line.
                if matches!(failure, Failure::NotFound(_)) && at + 1 < commands.len() {
                    self.fail_transaction(failure);
                }
            }
            if let Next::Exit = outcome? {
                return Ok(Next::Exit);
            }
        }
        Ok(Next::Continue)
    }

    /// If these commands would have left a transaction open, opens a failed one: the next line may
    /// be waiting already, and its writes must not go to raw data.
    fn skip_commands(&mut self, commands: &[Words], failure: &Failure) {
        let verb = |words: &Words| words.arguments(&self.grammar, false).into_iter().next();
        let verbs: Vec<String> = commands.iter().filter_map(verb).collect();
        let last = verbs.iter().rfind(|verb| ["begin", "commit", "rollback"].contains(&&***verb));
        if [verbs.first(), last].into_iter().flatten().any(|verb| verb == "begin")
            && self.context.txn.is_none()
            && !matches!(failure, Failure::Interrupted)
        {
            self.context.txn = Some(OpenTxn::not_started(failure));
        }
    }

    fn parse_and_run(&mut self, words: &Words) -> Result<Next, Failure> {
        let Some(mut line) = self.parse(words, false)? else { return Ok(Next::Continue) };
        // Only the parsed line tells in which form its words are meant.
        if line.global.decodes_escapes() {
            line = self.parse(words, true)?.unwrap_or(line);
        }
        words.warn_of_comment();
        self.command(line)
    }

    /// `None` if the words ask for help, which has been printed.
    fn parse(&self, words: &Words, is_escaped: bool) -> Result<Option<Line>, Failure> {
        let arguments = words.arguments(&self.grammar, is_escaped);
        if arguments == ["help", "options"] {
            return print_line(help::options().trim_end()).map(|_| None);
        }
        let matches = help::shorten(self.grammar.clone()).try_get_matches_from(arguments);
        match matches.and_then(|matches| Ok((Line::from_arg_matches(&matches)?, matches))) {
            Ok((Line { mut global, verb }, matches)) => {
                // A line with `--escaped` is parsed twice.
                if !is_escaped {
                    option_effects::warn_of_ignored(&matches);
                }
                if let ShellVerb::Data(verb) = &verb {
                    global.etcd |= verb.etcd_flag() == Some(true);
                }
                let mut defaults = self.context.options.clone();
                if self.can_read() {
                    defaults.timeout = self.txn_timeout;
                }
                Ok(Some(Line { global: inherit(global, &matches, &defaults)?, verb }))
            }
            Err(error) => {
                let _ = error.print();
                // clap returns the text of `help` as an error for stdout.
                match error.use_stderr() {
                    false => Ok(None),
                    true => Err(Failure::Usage("the command was not run".to_owned())),
                }
            }
        }
    }

    fn command(&mut self, line: Line) -> Result<Next, Failure> {
        let verb = match line.verb {
            ShellVerb::Exit => return Ok(Next::Exit),
            ShellVerb::Timing { switch } => {
                self.timing = matches!(switch, Switch::On);
                return Ok(Next::Continue);
            }
            ShellVerb::Echo { words } => return print_line(&words.join(" ")),
            ShellVerb::Clear => return self.input.clear_screen().map(|()| Next::Continue),
            ShellVerb::Data(verb) if verb.handles_interrupt() => {
                let reason = "this command runs as a process of its own, not in the shell";
                return Err(Failure::Usage(reason.to_owned()));
            }
            verb => verb,
        };
        // Ctrl-C was pressed since the last command.
        if self.ctrl_c.recv().now_or_never().is_some() {
            return Err(Failure::Interrupted);
        }
        let is_commit = matches!(verb, ShellVerb::Txn(TxnVerb::Commit));
        let is_txn_script =
            matches!(verb, ShellVerb::Data(DataVerb::Txn(_))) && self.context.txn.is_none();
        let global = line.global;
        if !self.can_read() {
            self.txn_timeout = global.timeout;
        }
        #[expect(clippy::disallowed_methods, reason = "for `timing on`")]
        let started = Instant::now();
        let outcome = self.runtime.block_on(async {
            let mut context = self.context.for_line(global);
            let outcome = tokio::select! {
                outcome = progress::show_during(Box::pin(verb.run(&mut context))) => outcome,
                _ = self.ctrl_c.recv() => {
                    self.is_interrupted = true;
                    Err(interrupted(is_commit))
                }
            };
            // An interrupted script has left its transaction open.
            if is_txn_script && context.txn.is_some() {
                verbs::txn::end_session(&mut context).await;
            }
            self.context.restore(context);
            self.context.end_edits().await;
            self.context.release_barrier().await;
            outcome
        });
        if self.timing {
            note(&format!("{:.2} ms", started.elapsed().as_secs_f64() * 1e3));
        }
        outcome.map(|()| Next::Continue)
    }
}

/// The options of a line; those it does not set are inherited from the shell.
fn inherit(
    line: GlobalOptions,
    matches: &ArgMatches,
    shell: &GlobalOptions,
) -> Result<GlobalOptions, Failure> {
    let is_typed = |option| matches.value_source(option) == Some(ValueSource::CommandLine);
    if is_typed("endpoints") {
        let own: Vec<_> =
            endpoints::discover(&shell.endpoints).iter().map(|at| host_port(at)).collect();
        if !line.endpoints.iter().any(|at| own.contains(&host_port(at))) {
            let own = own.join(",");
            return Err(Failure::Usage(format!(
                "this shell uses {own}: other --endpoints need another shell"
            )));
        }
    }
    for (option, typed, own) in [
        ("token_file", &line.token_file, &shell.token_file),
        ("ca_path", &line.ca_path, &shell.ca_path),
        ("cert_path", &line.cert_path, &shell.cert_path),
        ("key_path", &line.key_path, &shell.key_path),
        ("peer_secret_path", &line.peer_secret_path, &shell.peer_secret_path),
    ] {
        if is_typed(option) && typed != own {
            let flag = option.replace('_', "-");
            return Err(Failure::Usage(format!("another --{flag} needs another shell")));
        }
    }
    Ok(GlobalOptions {
        txn: line.txn || (shell.txn && !line.etcd),
        etcd: line.etcd || (shell.etcd && !line.txn),
        escaped: line.escaped || shell.escaped,
        literal: is_typed("literal") || (shell.literal && !is_typed("escaped")),
        output: if is_typed("output") { line.output } else { shell.output },
        timeout: if is_typed("timeout") { line.timeout } else { shell.timeout },
        hex: line.hex || shell.hex,
        no_header: line.no_header || shell.no_header,
        null: line.null || shell.null,
        plain_writes: line.plain_writes || (shell.plain_writes && !line.etcd),
        ..shell.clone()
    })
}

fn print_line(text: &str) -> Result<Next, Failure> {
    writeln!(std::io::stdout(), "{text}").map(|()| Next::Continue).map_err(Failure::io("stdout"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_is_valid() {
        Line::command().debug_assert();
    }

    #[test]
    fn a_line_is_a_verb_with_options() {
        let line = Line::try_parse_from(["scan", "--prefix", "a", "-o", "json"]).unwrap();
        assert!(matches!(line.verb, ShellVerb::Data(DataVerb::Scan(_))));
        // The shell does not run servers.
        let server = Line::try_parse_from(["store"]).unwrap_err().kind();
        assert_eq!(server, clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand);
        let drain = Line::try_parse_from(["store", "drain", "4", "--yes"]).unwrap();
        assert!(matches!(drain.verb, ShellVerb::Store(_)));
        let quit = Line::try_parse_from(["quit"]).unwrap();
        assert!(matches!(quit.verb, ShellVerb::Exit));
    }
}

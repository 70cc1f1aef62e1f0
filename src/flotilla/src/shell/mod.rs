//! The interactive shell: the verbs of the command line, over one connection.
//!
//! `;` separates commands on a line. The shell adds `help [verb]`, `timing on|off`, `echo` and
//! `exit`. Ctrl-C cancels the running command or clears the line; Ctrl-D exits. Ctrl-C ends a
//! script on stdin. The history file is readable only by the user (mode 0600); lines that begin
//! with a space are not recorded.
//!
//! `begin` opens a transaction, which the prompt shows until it ends. If it is still open at exit,
//! it is rolled back.

mod complete;

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::time::Instant;

use clap::{CommandFactory, Parser};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Config, Editor};
use tokio::runtime::Runtime;

use crate::context::Context;
use crate::dirs;
use crate::failure::Failure;
use crate::interrupt::exit_if_blocked;
use crate::options::GlobalOptions;
use crate::output::note;
use crate::tokenizer;
use crate::transaction::OpenTxn;
use crate::verbs::txn::TxnVerb;
use crate::verbs::{self, ClusterVerb, DataVerb};
use complete::Completion;

#[derive(Debug, Parser)]
#[command(name = "", multicall = false, no_binary_name = true, disable_version_flag = true)]
#[command(max_term_width = 100, override_usage = "<COMMAND> …", after_help = NOTES)]
pub(crate) struct Line {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    verb: ShellVerb,
}

const NOTES: &str = "Raw data and transactional data are separate: a key can have a value in each. \
                     get, put, del, scan, … use raw data; between `begin` and `commit` or \
                     `rollback`, and with --at, they use transactional data.";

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
            // Handled by `Shell::command`.
            ShellVerb::Timing { .. } | ShellVerb::Echo { .. } | ShellVerb::Exit => Ok(()),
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
    /// The prompt without an open transaction.
    cluster_prompt: String,
    timing: bool,
}

/// Reads and runs lines until the end of input or `exit`. Returns the outcome of the last command,
/// so that a script on stdin has an exit code.
pub(crate) fn run(runtime: &Runtime, context: Context) -> Result<(), Failure> {
    let mut shell = Shell { runtime, context, cluster_prompt: String::new(), timing: false };
    shell.connect();
    let mut editor = editor()?;
    let history = history_file();
    if let Some(path) = &history {
        // The file does not exist before the first session.
        let _ = editor.load_history(path);
    }
    let is_script = !std::io::stdin().is_terminal();
    let reacted = is_script.then(|| exit_if_blocked(runtime));
    let mut last = Ok(());
    loop {
        match editor.readline(&shell.prompt()) {
            Ok(line) => {
                let _ = editor.add_history_entry(&line);
                match shell.line(&line) {
                    Ok(Next::Continue) => last = Ok(()),
                    Ok(Next::Exit) => break,
                    Err(failure) => {
                        note(&format!("error: {failure}"));
                        let is_interrupted = matches!(failure, Failure::Interrupted);
                        last = Err(failure);
                        if is_script && is_interrupted {
                            break;
                        }
                    }
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => {
                last = Err(Failure::Input(error.to_string()));
                break;
            }
        }
    }
    drop(reacted);
    runtime.block_on(verbs::txn::end_session(&mut shell.context));
    if let Some(path) = &history
        && let Err(error) = save_history(&mut editor, path)
    {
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
    /// Connects, and prints the cluster id. The shell also starts if this fails.
    fn connect(&mut self) {
        let status = self.runtime.block_on(async {
            let client = self.context.client().await?;
            Ok::<_, Failure>(client.status().await?)
        });
        self.cluster_prompt = match status {
            Ok(status) => {
                let up = status.stores.iter().filter(|store| store.is_up()).count();
                note(&format!(
                    "connected to cluster {}; `help` lists the commands",
                    status.cluster_id
                ));
                let state = if status.problems().is_empty() { "ok" } else { "unhealthy" };
                format!("({up} stores {state})> ")
            }
            Err(failure) => {
                note(&format!("{failure}\nEach command will try to connect again."));
                "(not connected)> ".to_owned()
            }
        };
    }

    fn prompt(&self) -> String {
        let state = self.context.txn.as_ref().map(OpenTxn::prompt);
        format!("flotilla{}", state.as_ref().unwrap_or(&self.cluster_prompt))
    }

    fn line(&mut self, line: &str) -> Result<Next, Failure> {
        for words in tokenizer::split(line).map_err(Failure::Usage)? {
            let is_begin = words.first().is_some_and(|verb| verb == "begin");
            let outcome = self.parse_and_run(words);
            if let Err(failure) = &outcome
                && is_begin
                && self.context.txn.is_none()
                && !std::io::stdin().is_terminal()
            {
                // A script continues with the next line, whose writes must not go to raw data.
                self.context.txn = Some(OpenTxn::not_started(failure));
            }
            if let Next::Exit = outcome? {
                return Ok(Next::Exit);
            }
        }
        Ok(Next::Continue)
    }

    fn parse_and_run(&mut self, words: Vec<String>) -> Result<Next, Failure> {
        match Line::try_parse_from(words) {
            Ok(line) => self.command(line),
            Err(error) => {
                let _ = error.print();
                // clap returns the text of `help` as an error for stdout.
                match error.use_stderr() {
                    false => Ok(Next::Continue),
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
            ShellVerb::Echo { words } => {
                let mut stdout = std::io::stdout().lock();
                writeln!(stdout, "{}", words.join(" ")).map_err(Failure::io("stdout"))?;
                return Ok(Next::Continue);
            }
            verb => verb,
        };
        let is_commit = matches!(verb, ShellVerb::Txn(TxnVerb::Commit));
        let global = inherit(line.global, &self.context.options);
        #[expect(clippy::disallowed_methods, reason = "for `timing on`")]
        let started = Instant::now();
        let outcome = self.runtime.block_on(async {
            // Connects the shell's own context, so that later lines use the same connection.
            tokio::select! {
                connected = self.context.client() => drop(connected?),
                _ = tokio::signal::ctrl_c() => return Err(Failure::Interrupted),
            }
            let mut context = self.context.for_line(global);
            let outcome = tokio::select! {
                outcome = verb.run(&mut context) => outcome,
                _ = tokio::signal::ctrl_c() => Err(interrupted(is_commit)),
            };
            if let Err(failure) = &outcome
                && let Some(open) = context.txn.take()
            {
                context.txn = Some(open.after(failure).await);
            }
            self.context.restore(context);
            outcome
        });
        if self.timing {
            note(&format!("{:.2} ms", started.elapsed().as_secs_f64() * 1e3));
        }
        outcome.map(|()| Next::Continue)
    }
}

/// The options of a line; those it does not set are inherited from the shell.
fn inherit(line: GlobalOptions, shell: &GlobalOptions) -> GlobalOptions {
    GlobalOptions {
        output: line.output.or(shell.output),
        timeout: if line.timeout == client::Settings::default().budget {
            shell.timeout
        } else {
            line.timeout
        },
        hex: line.hex || shell.hex,
        no_header: line.no_header || shell.no_header,
        null: line.null || shell.null,
        plain_writes: line.plain_writes || shell.plain_writes,
        ..shell.clone()
    }
}

fn editor() -> Result<Editor<Completion, FileHistory>, Failure> {
    let config = Config::builder().history_ignore_space(true).auto_add_history(false).build();
    let mut editor =
        Editor::with_config(config).map_err(|error| Failure::Input(error.to_string()))?;
    editor.set_helper(Some(Completion::new(&Line::command())));
    Ok(editor)
}

fn history_file() -> Option<PathBuf> {
    let dir = dirs::state_dir()?;
    std::fs::create_dir_all(&dir).ok()?;
    Some(dir.join("history"))
}

/// Writes the history so that only its owner can read it.
fn save_history(
    editor: &mut Editor<Completion, FileHistory>,
    path: &PathBuf,
) -> Result<(), ReadlineError> {
    use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
    let file = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    editor.save_history(path)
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
        assert!(Line::try_parse_from(["store"]).is_err(), "the shell does not run servers");
        let drain = Line::try_parse_from(["store", "drain", "4", "--yes"]).unwrap();
        assert!(matches!(drain.verb, ShellVerb::Store(_)));
        let quit = Line::try_parse_from(["quit"]).unwrap();
        assert!(matches!(quit.verb, ShellVerb::Exit));
    }
}

//! `txn [-f FILE | OPERATION…]`: runs a script as one transaction.
//!
//! The whole script is parsed first. Then the transaction starts, runs the operations in order, and
//! commits. What they read is buffered and printed only after the commit, so a script that fails
//! prints nothing, and one that is retried after a conflict prints the values of the successful
//! attempt.
//!
//! A script may begin with conditions: `if KEY = VALUE`, `if KEY != VALUE`, `if KEY exists` or
//! `if KEY absent`. If one does not hold, the operations after `else` run instead of the others, in
//! the same transaction; without `else` the script fails.

use std::io::Read;

use clap::{CommandFactory, Parser, Subcommand};
use client::Attempts;

use super::{Insert, Lock, commit, insert, lock, rollback};
use crate::context::Context;
use crate::escape::show;
use crate::failure::{Failure, describe_value};
use crate::interrupt::Stdin;
use crate::options::{GlobalOptions, ValueForm};
use crate::output::note;
use crate::space::Wanted;
use crate::timestamp_arg::TimestampArg;
use crate::tokenizer;
use crate::transaction::{OpenTxn, TxnArgs};
use crate::verbs::{get, scan, write};

const NOTES: &str = "Operations: get, put, insert, del, incr, mget, mput, scan, rscan, lock; `help \
                     OPERATION` in the shell describes them. # begins a comment. The keys and \
                     values read are printed after the commit; missing keys are omitted.\n\n\
                     Conditions come first, and lock their keys: `if KEY = VALUE`, `if KEY != \
                     VALUE`, `if KEY exists`, `if KEY absent`. If one does not hold, the operations \
                     after `else` run instead; without `else` the exit code is 6.\n\n\
                     Example: flotilla txn 'if stock/apples = 1' 'del stock/apples' 'put order/17 \
                     apples'";

#[derive(Debug, clap::Args)]
#[command(after_help = NOTES)]
pub(crate) struct Args {
    /// Operations, each in quotes [default: read from --file or stdin]
    #[arg(value_name = "OPERATION", conflicts_with = "file")]
    operations: Vec<String>,
    /// Read the operations from a file, one per line
    #[arg(long, short)]
    file: Option<String>,
    #[command(flatten)]
    txn: TxnArgs,
    /// After a conflict, retry until --timeout
    #[arg(long)]
    retry: bool,
}

#[derive(Debug, Parser)]
#[command(
    name = "",
    no_binary_name = true,
    disable_help_flag = true,
    disable_help_subcommand = true
)]
struct Line {
    #[command(subcommand)]
    operation: Operation,
}

/// The same as the verbs of these names, except for `if` and `else`.
#[derive(Clone, Debug, Subcommand)]
enum Operation {
    Get(get::Get),
    #[command(alias = "set")]
    Put(write::Put),
    Insert(Insert),
    #[command(alias = "delete")]
    Del(write::Del),
    Incr(write::Incr),
    Mget(get::Mget),
    Mput(write::Mput),
    Scan(scan::Scan),
    Rscan(scan::Scan),
    Lock(Lock),
    If(Condition),
    Else,
}

/// An operation with its place in the script.
struct Step {
    line: usize,
    operation: Operation,
}

#[derive(Default)]
struct Script {
    /// The conditions, then the operations that run if all of them hold.
    steps: Vec<Step>,
    /// The operations after `else`.
    otherwise: Option<Vec<Step>>,
}

impl Script {
    fn push(&mut self, step: Step) -> Result<(), &'static str> {
        let is_condition = |step: &Step| matches!(step.operation, Operation::If(_));
        match (&step.operation, &mut self.otherwise) {
            (Operation::If(condition), None) if self.steps.last().is_none_or(is_condition) => {
                condition.check()?;
                self.steps.push(step);
            }
            (Operation::If(_), _) => return Err("conditions must come before all operations"),
            (Operation::Else, None) if self.steps.first().is_some_and(is_condition) => {
                self.otherwise = Some(Vec::new());
            }
            (Operation::Else, _) => return Err("a script may have one `else`, after an `if`"),
            (_, otherwise) => otherwise.as_mut().unwrap_or(&mut self.steps).push(step),
        }
        Ok(())
    }

    /// Looks for the keys of the script in the other spaces. The transaction has ended by now, so
    /// the search holds no lock.
    async fn note_other_spaces(&self, context: &Context) {
        let steps = self.steps.iter().chain(self.otherwise.iter().flatten());
        let typed = steps.flat_map(|step| step.operation.locked_keys());
        let keys: Vec<_> = typed.filter_map(|key| context.key(key).ok()).collect();
        if !keys.is_empty() {
            context.note_other_space(Some(TimestampArg::Now), Wanted::Keys(keys)).await;
        }
    }

    /// An error comes with its line.
    async fn run(&self, context: &mut Context) -> Result<(), (usize, Failure)> {
        match (run_steps(context, &self.steps).await, &self.otherwise) {
            (Err((line, Failure::ConditionFailed(reason))), Some(otherwise)) => {
                note(&format!("line {line}: {reason}, so the operations after `else` run"));
                run_steps(context, otherwise).await
            }
            (outcome, _) => outcome,
        }
    }
}

async fn run_steps(context: &mut Context, steps: &[Step]) -> Result<(), (usize, Failure)> {
    for Step { line, operation } in steps {
        match operation.clone().run(context).await {
            // A missing key is omitted from the output.
            Ok(()) | Err(Failure::NotFound(_)) => {}
            Err(failure) => return Err((*line, failure)),
        }
    }
    Ok(())
}

impl Operation {
    /// The keys that it writes, locks or tests. A read reports by itself what it has missed.
    fn locked_keys(&self) -> Vec<&String> {
        match self {
            Operation::Put(args) => vec![&args.key],
            Operation::Insert(args) => vec![&args.key],
            Operation::Incr(args) => vec![&args.key],
            Operation::If(args) => vec![&args.key],
            Operation::Del(args) => args.keys.iter().collect(),
            Operation::Lock(args) => args.keys.iter().collect(),
            Operation::Mput(args) => args.pairs.iter().step_by(2).collect(),
            Operation::Get(_)
            | Operation::Mget(_)
            | Operation::Scan(_)
            | Operation::Rscan(_)
            | Operation::Else => Vec::new(),
        }
    }

    async fn run(self, context: &mut Context) -> Result<(), Failure> {
        match self {
            Operation::Get(args) => get::get(context, args).await,
            Operation::Put(args) => write::put(context, args).await,
            Operation::Insert(args) => insert(context, args).await,
            Operation::Del(args) => write::del(context, args).await,
            Operation::Mget(args) => get::mget(context, args).await,
            Operation::Mput(args) => write::mput(context, args).await,
            Operation::Scan(args) => scan::scan(context, args, false).await,
            Operation::Rscan(args) => scan::scan(context, args, true).await,
            Operation::Lock(args) => lock(context, args).await,
            Operation::Incr(args) => write::incr(context, args).await,
            Operation::If(args) => evaluate(context, args).await,
            // `Script::push` keeps no step for it.
            Operation::Else => Ok(()),
        }
    }
}

/// Runs the script until it is committed, or has failed with an error that a retry does not cure.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let script = parse(&args.lines()?, &context.options).map_err(|failure| match &args.file {
        Some(path) => Failure::Usage(format!("{path}: {failure}")),
        None => failure,
    })?;
    let db = context.database().await?;
    let mut attempts = Attempts::new(db.client());
    loop {
        let outcome = attempt(context, &args.txn, &script).await;
        let has_conflicted = matches!(&outcome, Err(Failure::Client(error)) if error.is_conflict());
        if !(args.retry && has_conflicted && attempts.pause().await) {
            script.note_other_spaces(context).await;
            return outcome;
        }
    }
}

impl Args {
    fn lines(&self) -> Result<Vec<String>, Failure> {
        if !self.operations.is_empty() {
            return Ok(self.operations.clone());
        }
        let mut text = String::new();
        match self.file.as_deref() {
            None | Some("-") => {
                let read = Stdin::open().and_then(|mut stdin| stdin.read_to_string(&mut text));
                read.map_err(Failure::io("stdin"))?;
            }
            Some(path) => text = std::fs::read_to_string(path).map_err(Failure::io(path))?,
        }
        Ok(text.trim_start_matches('\u{feff}').lines().map(str::to_owned).collect())
    }
}

fn parse(lines: &[String], options: &GlobalOptions) -> Result<Script, Failure> {
    let mut script = Script::default();
    let grammar = Line::command();
    for (line, text) in (1..).zip(lines) {
        let error = |what: &str| Failure::Usage(format!("line {line}: {what}"));
        for words in tokenizer::split(text).map_err(|reason| error(&reason))? {
            let arguments = words.arguments(&grammar, options.decodes_escapes());
            let Line { operation } = Line::try_parse_from(arguments).map_err(|parse_error| {
                // The usage, which follows an empty line, is left out.
                let text = parse_error.to_string();
                let reason = text.lines().take_while(|line| !line.is_empty()).map(str::trim);
                error(reason.collect::<Vec<_>>().join(" ").trim_start_matches("error: "))
            })?;
            words.warn_of_comment();
            script.push(Step { line, operation }).map_err(error)?;
        }
    }
    match script.steps.is_empty() {
        true => Err(Failure::Usage("the script has no operations".to_owned())),
        false => Ok(script),
    }
}

/// Runs the script once, in a new transaction.
async fn attempt(context: &mut Context, args: &TxnArgs, script: &Script) -> Result<(), Failure> {
    let db = context.database().await?;
    context.txn = Some(OpenTxn::begin(&db, args).await?);
    let output = context.output.clone();
    let buffered = context.output.buffer();
    let outcome = script.run(context).await;
    context.output = output;
    if let Err((line, failure)) = outcome {
        note(&format!("line {line} failed, so the transaction was rolled back"));
        // The first failure is reported. Locks that cannot be released now expire.
        let _ = rollback(context).await;
        return Err(failure);
    }
    commit(context).await?;
    context.output.all_pairs(&buffered.take())
}

#[derive(Clone, Debug, clap::Args)]
struct Condition {
    key: String,
    #[arg(value_enum, ignore_case = true)]
    test: Test,
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    #[command(flatten)]
    form: ValueForm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Test {
    #[value(name = "=", alias = "==")]
    Equal,
    #[value(name = "!=")]
    NotEqual,
    Exists,
    Absent,
}

impl Condition {
    /// Checks what the grammar does not.
    fn check(&self) -> Result<(), &'static str> {
        match (self.test, &self.value) {
            (Test::Equal | Test::NotEqual, None) => Err("= and != need a value"),
            (Test::Exists | Test::Absent, Some(_)) => Err("`exists` and `absent` take no value"),
            _ => Ok(()),
        }
    }
}

/// Fails with [`Failure::ConditionFailed`] unless the condition holds. It locks the key, so that
/// the result is still true at the commit.
async fn evaluate(context: &mut Context, args: Condition) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    let compared = args.value.map(|value| context.value(&value, args.form)).transpose()?;
    let current = match &mut context.txn {
        Some(OpenTxn::ReadWrite(transaction)) => transaction.get_for_update(key.clone()).await?,
        _ => context.read_source(None).await?.get(key.clone()).await?,
    };
    let holds = match args.test {
        Test::Equal => current == compared,
        Test::NotEqual => current != compared,
        Test::Exists => current.is_some(),
        Test::Absent => current.is_none(),
    };
    if holds {
        return Ok(());
    }
    let shown = show(&key);
    let found = describe_value(current.as_deref());
    Err(Failure::ConditionFailed(format!("the condition on '{shown}' does not hold: {found}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Vec<usize>, String> {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let options = crate::cli::Cli::parse_from(["flotilla"]).options;
        let script = parse(&lines, &options).map_err(|failure| failure.to_string())?;
        Ok(script.steps.iter().map(|step| step.line).collect())
    }

    #[test]
    fn operations_keep_the_numbers_of_their_lines() {
        Line::command().debug_assert();
        let script = "# a comment\nput a 'one two'; get a\n\nscan --prefix a -l 5\nlock a b\n";
        assert_eq!(parsed(script), Ok(vec![2, 2, 4, 5]));
    }

    #[test]
    fn errors_are_found_before_the_transaction_starts() {
        for (script, expected) in [
            ("get a\nappend a 1", "line 2: unrecognized subcommand 'append'"),
            ("commit", "line 1: unrecognized"),
            ("put a", "line 1: the following required"),
            ("get 'a", "line 1: missing closing '"),
            ("put a 1 --timeout 1s", "line 1: unexpected argument '--timeout'"),
            ("put a 1\nif a = 1", "line 2: conditions must come before"),
            ("if a exists; else; if b exists", "line 1: conditions must come before"),
            ("put a 1\nelse", "line 2: a script may have one `else`"),
            ("if a exists; else; else", "line 1: a script may have one `else`"),
            ("if a =", "need a value"),
            ("if a absent 1", "take no value"),
            ("if a < 1", "!=, exists, absent"),
            ("# nothing\n", "no operations"),
        ] {
            let error = parsed(script).unwrap_err();
            assert!(error.contains(expected), "{script}: {error}");
        }
    }
}

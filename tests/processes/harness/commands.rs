//! Runs commands of the binary against a cluster or a playground, and checks how they end.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// The exit code and the output of a command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    /// The exact bytes of stdout, which need not be UTF-8.
    pub(crate) bytes: Vec<u8>,
}

impl From<Output> for Outcome {
    fn from(Output { status, stdout: bytes, stderr }: Output) -> Outcome {
        let [stdout, stderr] = [&bytes, &stderr].map(|text| String::from_utf8_lossy(text).into());
        Outcome { code: status.code().expect("it was not killed"), stdout, stderr, bytes }
    }
}

impl Outcome {
    /// Runs a command to its end.
    pub(crate) fn of(command: &mut Command) -> Outcome {
        command.output().expect("the binary starts").into()
    }

    /// Checks the exit code.
    #[track_caller]
    pub(crate) fn ends(&self, code: i32) -> &Outcome {
        assert_eq!(self.code, code, "{}", self.stderr);
        self
    }

    /// Checks the exit code and stdout.
    #[track_caller]
    pub(crate) fn is(&self, code: i32, stdout: &str) -> &Outcome {
        assert_eq!((self.code, self.stdout.as_str()), (code, stdout), "{}", self.stderr);
        self
    }

    /// Checks that stderr contains `text`.
    #[track_caller]
    pub(crate) fn says(&self, text: &str) -> &Outcome {
        assert!(self.stderr.contains(text), "'{text}' is missing: {}", self.stderr);
        self
    }

    /// Checks that stderr does not contain `text`.
    #[track_caller]
    pub(crate) fn omits(&self, text: &str) -> &Outcome {
        assert!(!self.stderr.contains(text), "'{text}' is there: {}", self.stderr);
        self
    }

    /// Returns stdout followed by stderr.
    pub(crate) fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Servers against which commands run.
pub(crate) trait Commands {
    /// A command of the binary, without arguments, that reaches these servers.
    fn command(&self) -> Command;

    /// Runs a command with `input` on stdin.
    fn feed_args(&self, args: &[&str], input: &[u8]) -> Outcome {
        let mut command = self.command();
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let mut stdin = child.stdin.take().expect("piped");
        std::thread::scope(|scope| {
            // The write fails if the command does not read all of stdin.
            scope.spawn(move || drop(stdin.write_all(input)));
            child.wait_with_output().expect("it ends").into()
        })
    }

    fn run_args(&self, args: &[&str]) -> Outcome {
        self.feed_args(args, b"")
    }

    /// Runs a command whose arguments are separated by spaces, with `input` on stdin.
    fn feed(&self, line: &str, input: impl AsRef<[u8]>) -> Outcome {
        self.feed_args(&Vec::from_iter(line.split(' ')), input.as_ref())
    }

    /// Runs a command whose arguments are separated by spaces.
    fn run(&self, line: &str) -> Outcome {
        self.feed(line, "")
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        let outcome = self.run_args(args);
        assert_eq!(outcome.code, 0, "{args:?}: {}", outcome.stderr);
        String::from_utf8(outcome.bytes).expect("UTF-8")
    }

    /// Runs a command that must succeed with `-o json`, and parses its stdout.
    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        let text = self.ok(&[args, &["-o", "json"]].concat());
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{args:?}: {error}: {text}"))
    }

    /// Runs a command that must fail with `code`, print no data, and have `words` in its message.
    #[track_caller]
    fn fails(&self, args: &[&str], code: i32, words: &[&str]) {
        let outcome = self.run_args(args);
        let has_words = words.iter().all(|word| outcome.stderr.contains(word));
        let is_expected = outcome.code == code && outcome.stdout.is_empty() && has_words;
        assert!(is_expected, "{args:?} should end with {code} and {words:?}: {outcome:?}");
    }
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list"))
}

/// Parses an id or a counter, which commands print as a string of JSON.
pub(crate) fn number(value: &Value) -> u64 {
    text(value).parse().expect("a number")
}

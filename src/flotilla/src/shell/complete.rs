//! Tab completion of verbs, subcommands (`region sp…`) and flags.

use std::collections::BTreeMap;

use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper, Result};

/// The subcommands and flags of a command.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandWords {
    subcommands: BTreeMap<String, CommandWords>,
    flags: Vec<String>,
}

impl CommandWords {
    /// `common_flags` are accepted by every command.
    pub(super) fn of(command: &clap::Command, common_flags: &[String]) -> CommandWords {
        let flags = command.get_arguments().filter_map(|flag| flag.get_long());
        let flags = flags.map(|flag| format!("--{flag}")).chain(common_flags.iter().cloned());
        let subcommands = command.get_subcommands();
        let subcommands = subcommands.map(|subcommand| {
            let name = subcommand.get_name().to_owned();
            (name, CommandWords::of(subcommand, common_flags))
        });
        CommandWords { subcommands: subcommands.collect(), flags: flags.collect() }
    }
}

#[derive(Clone)]
pub(super) struct Completion {
    /// The verbs of the shell.
    root: CommandWords,
}

impl Completion {
    pub(super) fn new(line: &clap::Command) -> Completion {
        let flags = line.get_arguments().filter_map(|flag| flag.get_long());
        let common: Vec<String> = flags.map(|flag| format!("--{flag}")).collect();
        let mut root = CommandWords::of(line, &common);
        root.flags.clear();
        // `help` is followed by the same verbs.
        root.subcommands.insert("help".to_owned(), root.clone());
        Completion { root }
    }

    /// The position of the last word, and its possible completions.
    fn candidates(&self, line: &str) -> (usize, Vec<String>) {
        let command_start = line.rfind(';').map_or(0, |at| at + 1);
        let command = &line[command_start..];
        let word_start = command.rfind(char::is_whitespace).map_or(0, |at| at + 1);
        let word = &command[word_start..];
        let mut current = &self.root;
        for previous in command[..word_start].split_whitespace() {
            match current.subcommands.get(previous) {
                Some(subcommand) => current = subcommand,
                None => break,
            }
        }
        let known: Vec<&String> = match word.starts_with('-') {
            true => current.flags.iter().collect(),
            false => current.subcommands.keys().collect(),
        };
        let matching = known.into_iter().filter(|name| name.starts_with(word)).cloned();
        (command_start + word_start, matching.collect())
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> Result<(usize, Vec<String>)> {
        Ok(self.candidates(&line[..at]))
    }
}

impl Hinter for Completion {
    type Hint = String;
}
impl Highlighter for Completion {}
impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::shell::Line;

    #[test]
    fn verbs_subcommands_and_flags_are_completed() {
        let completion = Completion::new(&Line::command());
        let complete = |line| {
            let (at, found) = completion.candidates(line);
            (at, found.join(" "))
        };
        assert_eq!(complete("sc"), (0, "scan scheduler".to_owned()));
        assert_eq!(complete("get a; sc"), (7, "scan scheduler".to_owned()));
        assert_eq!(complete("scan --p"), (5, "--prefix --plain-writes".to_owned()));
        assert_eq!(complete("help sta"), (5, "status".to_owned()));
        assert_eq!(complete("scan a"), (5, String::new()));
        assert_eq!(complete("region tr"), (7, "transfer-leader".to_owned()));
        assert_eq!(complete("store drain 4 --can"), (14, "--cancel".to_owned()));
        assert_eq!(complete("help region sp"), (12, "split".to_owned()));
        assert!(complete("balance ").1.contains("pause"));
    }
}

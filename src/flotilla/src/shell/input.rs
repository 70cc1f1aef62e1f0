//! The input of the shell: line editor, history, type-ahead and pasted lines.
//!
//! The editor reads ahead, so answers to questions must be read through it as well. Pasted lines
//! never answer a question for confirmation.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{
    Cmd, CompletionType, ConditionalEventHandler, Config, Editor, Event, EventContext,
    EventHandler, KeyEvent, RepeatCount,
};

use super::complete::Completion;
use crate::context::Ask;
use crate::failure::Failure;
use crate::output::note;
use crate::{dirs, tokenizer};

type LineEditor = Editor<Completion, FileHistory>;

/// Ends the line at Ctrl-C, and records that. The editor's own reaction would drop what is typed
/// after it.
#[derive(Clone, Default)]
struct CancelKey(Arc<AtomicBool>);

impl ConditionalEventHandler for CancelKey {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, _: &EventContext<'_>) -> Option<Cmd> {
        self.0.store(true, Ordering::Relaxed);
        Some(Cmd::AcceptLine)
    }
}

pub(super) struct Input {
    editor: RefCell<LineEditor>,
    /// The lines of a pasted block that have not run yet.
    pasted: RefCell<VecDeque<String>>,
    cancel: CancelKey,
    history_file: Option<PathBuf>,
}

impl Input {
    pub(super) fn open(completion: Completion, is_script: bool) -> Result<Input, Failure> {
        let cancel = CancelKey::default();
        let history_file = if is_script { None } else { history_file() };
        let mut editor = editor(Some(completion), &cancel)?;
        if let Some(path) = &history_file {
            // The file does not exist before the first session.
            let _ = editor.load_history(path);
        }
        Ok(Input { editor: editor.into(), pasted: RefCell::default(), cancel, history_file })
    }

    /// The next line to run; `None` at the end of the input.
    pub(super) fn next_line(&self, prompt: &str) -> Result<Option<String>, Failure> {
        loop {
            if let Some(line) = self.pasted.borrow_mut().pop_front() {
                let _ = self.editor.borrow_mut().add_history_entry(security::hide_tokens(&line));
                return Ok(Some(line));
            }
            match self.read(prompt) {
                Ok(Some(text)) => self.pasted.borrow_mut().extend(lines(&text)),
                Err(Failure::Interrupted) => note("^C"),
                end_or_error => return end_or_error,
            }
        }
    }

    fn read(&self, prompt: &str) -> Result<Option<String>, Failure> {
        match self.editor.borrow_mut().readline(prompt) {
            _ if self.cancel.0.swap(false, Ordering::Relaxed) => Err(Failure::Interrupted),
            Ok(text) => Ok(Some(text)),
            Err(ReadlineError::Eof) => Ok(None),
            Err(error) => Err(failure(error)),
        }
    }

    /// Drops the lines that wait, as the terminal drops its own at Ctrl-C.
    pub(super) fn discard_pending(&self) -> Result<(), Failure> {
        let count = self.pasted.take().iter().filter(|line| !line.trim().is_empty()).count();
        if count > 0 {
            note(&format!("pasted lines that were not run: {count}"));
        }
        // An editor cannot be made to drop what it has read ahead.
        let mut old = self.editor.borrow_mut();
        let mut new = editor(old.helper().cloned(), &self.cancel)?;
        std::mem::swap(new.history_mut(), old.history_mut());
        *old = new;
        Ok(())
    }

    pub(super) fn clear_screen(&self) -> Result<(), Failure> {
        self.editor.borrow_mut().clear_screen().map_err(failure)
    }

    /// Writes the history so that only its owner can read it.
    pub(super) fn save_history(&self) -> Result<(), ReadlineError> {
        let Some(path) = &self.history_file else { return Ok(()) };
        let file = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
        self.editor.borrow_mut().save_history(path)
    }
}

impl Ask for Input {
    fn ask(&self, question: &str) -> Result<String, Failure> {
        self.read(question).map(Option::unwrap_or_default)
    }
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input").finish_non_exhaustive()
    }
}

fn editor(completion: Option<Completion>, cancel: &CancelKey) -> Result<LineEditor, Failure> {
    let config = Config::builder().history_ignore_space(true).auto_add_history(false);
    let config =
        config.completion_type(CompletionType::List).completion_show_all_if_ambiguous(true).build();
    let mut editor = Editor::with_config(config).map_err(failure)?;
    editor.set_helper(completion);
    editor.bind_sequence(KeyEvent::ctrl('C'), EventHandler::Conditional(Box::new(cancel.clone())));
    Ok(editor)
}

fn failure(error: ReadlineError) -> Failure {
    match error {
        ReadlineError::Interrupted => Failure::Interrupted,
        error => Failure::Input(error.to_string()),
    }
}

fn history_file() -> Option<PathBuf> {
    let dir = dirs::state_dir()?;
    std::fs::create_dir_all(&dir).ok()?;
    Some(dir.join("history"))
}

/// Splits a block at the line ends that are neither quoted nor escaped.
fn lines(block: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for line in block.strip_suffix('\n').unwrap_or(block).split('\n') {
        match lines.last_mut() {
            Some(open) if tokenizer::split(open).is_err() => open.extend(["\n", line]),
            _ => lines.push(line.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_end_within_quotes_belongs_to_the_value() {
        assert_eq!(lines("put a 1\nput b 'x\ny'\nget a\n"), ["put a 1", "put b 'x\ny'", "get a"]);
        assert_eq!(lines("put a 'x\ndel b"), ["put a 'x\ndel b"]);
        assert_eq!(lines(""), [""]);
    }
}

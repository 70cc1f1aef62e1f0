//! Where the changes of a watch go: to stdout, or to a command.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::num::NonZero;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use bytes::Bytes;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::cursor::Cursor;
use serde_json::{Map, json};
use tokio::io::AsyncWriteExt;

use crate::escape::show;
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::{Output, insert_bytes, note};
use crate::timestamp_arg;

pub(super) struct Event<'a> {
    pub(super) key: &'a Bytes,
    /// `None` for a delete.
    pub(super) value: Option<&'a Bytes>,
    /// The start and commit timestamps; `None` for raw data.
    pub(super) times: Option<(u64, u64)>,
}

impl Event<'_> {
    fn op(&self) -> &'static str {
        if self.value.is_some() { "put" } else { "delete" }
    }
}

/// When it is dropped, it says on stderr where to resume.
pub(super) struct Sink {
    output: Output,
    out: BufWriter<io::Stdout>,
    command: Vec<OsString>,
    /// The changes until the watch ends.
    left: u64,
    /// All changes up to this cursor were printed, or their commands have succeeded.
    delivered: Option<Cursor>,
}

impl Sink {
    pub(super) fn new(
        output: &Output,
        command: Vec<OsString>,
        limit: Option<NonZero<u64>>,
    ) -> Result<Sink, Failure> {
        if command.is_empty() && output.format == OutputFormat::Raw {
            let reason =
                "-o raw cannot tell changes apart: use -o jsonl, or `-- cat` for the values";
            return Err(Failure::Usage(reason.to_owned()));
        }
        let left = limit.map_or(u64::MAX, NonZero::get);
        let mut out = BufWriter::new(io::stdout());
        if command.is_empty() {
            output.header_to(&mut out, &["op", "key", "value", "timestamp"]).map_err(stdout)?;
        }
        Ok(Sink { output: output.clone(), out, command, left, delivered: None })
    }

    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    pub(super) async fn send(&mut self, event: Event<'_>) -> Result<(), Failure> {
        self.left = self.left.saturating_sub(1);
        if self.command.is_empty() {
            self.print(&event).map_err(stdout)
        } else {
            self.run(&event).await
        }
    }

    /// All changes up to `cursor` were sent. It is printed for programs if `is_shown`.
    pub(super) fn reach(&mut self, cursor: Cursor, is_shown: bool) -> Result<(), Failure> {
        let text = cursor.to_string();
        let is_table = self.output.format == OutputFormat::Table;
        if is_shown && self.command.is_empty() && !is_table {
            let printed = match self.output.is_json() {
                true => {
                    self.output.json_to(&mut self.out, &json!({ "op": "cursor", "cursor": text }))
                }
                false => self
                    .output
                    .row_to(&mut self.out, ["cursor", "", "", &text].map(Into::into).into()),
            };
            printed.map_err(stdout)?;
        } else if self.delivered.is_none() {
            note(&format!(
                "watching from {} (cursor {text})",
                timestamp_arg::show(cursor.timestamp)
            ));
        }
        if is_shown {
            self.flush()?;
        }
        if is_shown || !self.command.is_empty() {
            self.delivered = Some(cursor);
        }
        Ok(())
    }

    /// The watch has failed in a way that a restart at its cursor would repeat.
    pub(super) fn forget_cursor(&mut self) {
        self.delivered = None;
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(stdout)
    }

    fn print(&mut self, event: &Event<'_>) -> io::Result<()> {
        if self.output.is_json() {
            let mut object = Map::from_iter([("op".to_owned(), event.op().into())]);
            insert_bytes(&mut object, "key", event.key);
            event.value.iter().for_each(|value| insert_bytes(&mut object, "value", value));
            if let Some((start_ts, commit_ts)) = event.times {
                object.insert("start_ts".to_owned(), start_ts.to_string().into());
                object.insert("commit_ts".to_owned(), commit_ts.to_string().into());
            }
            return self.output.json_to(&mut self.out, &object.into());
        }
        let time = event.times.map(|(_, commit_ts)| match self.output.format {
            OutputFormat::Table => timestamp_arg::show(commit_ts),
            _ => commit_ts.to_string(),
        });
        let value = event.value.map(|value| show(value)).unwrap_or_default();
        let mut row = vec![event.op().to_owned(), show(event.key), value];
        row.extend(time.or((self.output.format == OutputFormat::Csv).then(String::new)));
        self.output.row_to(&mut self.out, row)
    }

    async fn run(&self, event: &Event<'_>) -> Result<(), Failure> {
        let failure = || Failure::io(show(self.command[0].as_encoded_bytes()));
        let commit_ts = event.times.map(|(_, commit_ts)| commit_ts.to_string());
        let mut command = tokio::process::Command::new(&self.command[0]);
        command.args(&self.command[1..]).stdin(Stdio::piped());
        command.env("WATCH_OP", event.op()).env("WATCH_KEY", show(event.key));
        command.env("WATCH_COMMIT_TS", commit_ts.unwrap_or_default());
        let Running(child) = &mut Running(command.spawn().map_err(failure())?);
        if let Some((mut stdin, value)) = child.stdin.take().zip(event.value) {
            // The command need not read the value.
            let _ = stdin.write_all(value).await;
        }
        let status = child.wait().await.map_err(failure())?;
        match status.code().or(status.signal().map(|signal| 128 + signal)) {
            Some(0) => Ok(()),
            code => {
                note(&format!(
                    "the command has failed for the key '{}': {status}",
                    show(event.key)
                ));
                Err(Failure::Child(code.unwrap_or(1) as u8))
            }
        }
    }
}

/// A command that gets SIGTERM if the watch ends before it.
struct Running(tokio::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id() {
            // The command may have ended just now.
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
        }
    }
}

fn stdout(error: io::Error) -> Failure {
    Failure::io("stdout")(error)
}

impl Drop for Sink {
    fn drop(&mut self) {
        let is_for_programs = self.command.is_empty() && self.output.format != OutputFormat::Table;
        if let Some(cursor) = self.delivered.filter(|_| !is_for_programs) {
            note(&format!("resume with --from {cursor}"));
        }
    }
}

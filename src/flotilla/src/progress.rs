//! Shows on stderr that a command is at work. Nothing is drawn unless stderr is a terminal.
//!
//! Every command runs in [`show_during`], which draws a *status line* once the command has printed
//! nothing for a second. The command describes its work with [`report`]. One that knows the size of
//! its work creates a [`bar`], which replaces the status line until it is finished.
//!
//! The command's own task draws the status line. So it is not drawn while the command is blocked,
//! for example by a question to the user or by a pager.
//!
//! Tests: `tests/processes/terminal.rs`.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::pin::Pin;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use admin::{Clock, SystemClock, text};
use console::Term;
use futures::future::BoxFuture;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike, WeakProgressBar};
use tokio::time::{Instant, sleep};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The status line appears after this many intervals without output.
const QUIET_INTERVALS: u32 = 5;
/// A bar that changes often is drawn at most this many times a second.
const REDRAWS_PER_SECOND_MAX: u8 = 20;
/// The text of the status line until the command reports something.
const DEFAULT_TEXT: &str = "working";

static SCREEN: Mutex<Screen> = Mutex::new(Screen { status: None, bar: None });

/// What is drawn on stderr.
struct Screen {
    /// It exists while a command runs on a terminal.
    status: Option<StatusLine>,
    /// The bar that was created last.
    bar: Option<WeakProgressBar>,
}

struct StatusLine {
    started: Instant,
    text: String,
    quiet_intervals: u32,
    /// Whether what is written to stdout may appear on the terminal, perhaps through a pipe.
    shares_terminal: bool,
    /// Stdout has ended within a line, which the status line would overwrite.
    is_within_line: bool,
    drawn: Option<ProgressBar>,
}

fn screen() -> MutexGuard<'static, Screen> {
    SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Screen {
    fn running_bar(&self) -> Option<ProgressBar> {
        self.bar.as_ref()?.upgrade().filter(|bar| !bar.is_finished())
    }

    fn erase_status(&mut self) {
        if let Some(status) = &mut self.status {
            status.erase();
        }
    }

    fn on_interval(&mut self) {
        if self.running_bar().is_none()
            && let Some(status) = &mut self.status
        {
            status.on_interval();
        }
    }
}

impl StatusLine {
    fn new() -> StatusLine {
        StatusLine {
            started: Instant::now(),
            text: DEFAULT_TEXT.to_owned(),
            quiet_intervals: 0,
            shares_terminal: !*STDOUT_IS_FILE,
            is_within_line: false,
            drawn: None,
        }
    }

    fn on_interval(&mut self) {
        self.quiet_intervals = self.quiet_intervals.saturating_add(1);
        if self.quiet_intervals < QUIET_INTERVALS || self.is_within_line {
            return;
        }
        let line = self.drawn.get_or_insert_with(|| line(None, "{spinner} {prefix}  {wide_msg}"));
        line.set_prefix(format!("{}s", self.started.elapsed().as_secs()));
        line.set_message(self.text.clone());
        line.tick();
    }

    /// Removes the line until the command has been quiet again.
    fn erase(&mut self) {
        self.quiet_intervals = 0;
        if let Some(line) = self.drawn.take() {
            line.finish_and_clear();
        }
    }

    fn before_output(&mut self, bytes: &[u8]) {
        if self.shares_terminal
            && let Some(last) = bytes.last()
        {
            self.erase();
            self.is_within_line = *last != b'\n';
        }
    }
}

/// Whether stdout is a file, or a device such as `/dev/null`, and no terminal, pipe or socket.
static STDOUT_IS_FILE: LazyLock<bool> = LazyLock::new(|| {
    let stdout = io::stdout();
    let file = stdout.as_fd().try_clone_to_owned().map(std::fs::File::from);
    let kind = file.and_then(|file| file.metadata()).map(|metadata| metadata.file_type());
    kind.is_ok_and(|kind| !kind.is_fifo() && !kind.is_socket()) && !stdout.is_terminal()
});

/// Runs a command with a status line. Dropping the future removes the line.
pub(crate) async fn show_during<T>(mut command: Pin<Box<impl Future<Output = T>>>) -> T {
    struct EndOnDrop;
    impl Drop for EndOnDrop {
        fn drop(&mut self) {
            end();
        }
    }

    if !io::stderr().is_terminal() {
        return command.await;
    }
    screen().status = Some(StatusLine::new());
    let _end = EndOnDrop;
    while screen().status.is_some() {
        tokio::select! {
            biased;
            () = sleep(REDRAW_INTERVAL) => screen().on_interval(),
            outcome = &mut command => return outcome,
        }
    }
    command.await
}

/// Sets the text of the status line: what the command does, or how far it has got.
pub(crate) fn report(text: &str) {
    if let Some(status) = &mut screen().status {
        status.text = text::line(&security::hide_tokens(text));
    }
}

/// Reports a number, as in `1,000 keys counted`.
pub(crate) fn report_count(count: u64, what: &str) {
    report(&format!("{} {what}", text::count(count)));
}

/// Ends the step that was reported last.
pub(crate) fn end_step() {
    report(DEFAULT_TEXT);
}

/// Keeps the status line while the command writes to a pipe, because its output is not for reading.
pub(crate) fn keep_beside_pipe() {
    if let Some(status) = &mut screen().status {
        status.shares_terminal = io::stdout().is_terminal();
    }
}

/// Removes the status line for good. A command that runs until it is interrupted calls this once it
/// has started.
pub(crate) fn end() {
    let mut screen = screen();
    screen.erase_status();
    screen.status = None;
}

/// Removes the status line before the user is asked for input.
pub(crate) fn erase() {
    screen().erase_status();
}

/// Runs `print`, which writes whole lines to stderr, with the status line and the bar removed.
pub(crate) fn suspend(print: impl FnOnce()) {
    let mut screen = screen();
    screen.erase_status();
    match screen.running_bar() {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Stdout, which removes the status line before it writes to the same terminal.
pub(crate) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(status) = &mut screen().status {
            status.before_output(bytes);
        }
        io::stdout().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// The system's clock for procedures that poll the cluster. It reports what they wait for.
pub(crate) struct ReportingClock;

impl Clock for ReportingClock {
    fn now(&self) -> Duration {
        SystemClock.now()
    }

    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        SystemClock.sleep(duration)
    }

    fn on_wait(&self, state: &str) {
        report(if state.is_empty() { "waiting for the cluster" } else { state });
    }
}

/// A bar that counts `length` steps.
pub(crate) fn steps(length: u64) -> ProgressBar {
    bar(Some(length), "{bar:32} {pos}/{len}  {msg}  {elapsed}")
}

/// Shows `text` while the command's task is busy, and so cannot draw the status line.
pub(crate) fn spinner(text: &'static str) -> ProgressBar {
    bar(None, "{spinner} {elapsed}  {msg}").with_message(text)
}

/// A bar with a template of `indicatif`.
pub(crate) fn bar(length: Option<u64>, template: &str) -> ProgressBar {
    end_step();
    let mut screen = screen();
    screen.erase_status();
    let bar = line(length, template);
    bar.enable_steady_tick(REDRAW_INTERVAL);
    screen.bar = Some(bar.downgrade());
    bar
}

fn line(length: Option<u64>, template: &str) -> ProgressBar {
    let mut target = ProgressDrawTarget::stderr();
    if !target.is_hidden() {
        let terminal = Box::new(Terminal(Term::buffered_stderr()));
        target = ProgressDrawTarget::term_like_with_hz(terminal, REDRAWS_PER_SECOND_MAX);
    }
    let style = ProgressStyle::with_template(template).expect("templates are constants");
    ProgressBar::with_draw_target(length, target).with_style(style)
}

/// A terminal whose cursor rests at the start of the line that was drawn.
///
/// `indicatif` leaves it at the right edge. There the echo of Ctrl-C would begin a new line, which
/// would then be erased instead of the drawn one.
#[derive(Debug)]
struct Terminal(Term);

impl TermLike for Terminal {
    fn width(&self) -> u16 {
        self.0.width()
    }

    fn height(&self) -> u16 {
        self.0.height()
    }

    fn move_cursor_up(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_up(lines)
    }

    fn move_cursor_down(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_down(lines)
    }

    fn move_cursor_right(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_right(columns)
    }

    fn move_cursor_left(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_left(columns)
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.0.write_line(text)
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        TermLike::write_str(&self.0, text)
    }

    fn clear_line(&self) -> io::Result<()> {
        self.0.clear_line()
    }

    fn flush(&self) -> io::Result<()> {
        self.write_str("\r")?;
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_drawn_after(status: &mut StatusLine, intervals: u32) -> bool {
        (0..intervals).for_each(|_| status.on_interval());
        status.drawn.is_some()
    }

    #[test]
    fn the_status_line_needs_a_quiet_second_and_a_free_line() {
        let status = &mut StatusLine { shares_terminal: true, ..StatusLine::new() };
        assert!(!is_drawn_after(status, QUIET_INTERVALS - 1));
        assert!(is_drawn_after(status, 1));
        status.before_output(b"a line\n");
        assert!(!is_drawn_after(status, QUIET_INTERVALS - 1));
        assert!(is_drawn_after(status, 1));
        status.before_output(b"a value without an end");
        assert!(!is_drawn_after(status, 2 * QUIET_INTERVALS));
    }

    #[test]
    fn output_to_a_file_leaves_the_status_line() {
        let status = &mut StatusLine { shares_terminal: false, ..StatusLine::new() };
        assert!(is_drawn_after(status, QUIET_INTERVALS));
        status.before_output(b"a part of a line");
        assert!(is_drawn_after(status, 1));
        status.erase();
    }
}

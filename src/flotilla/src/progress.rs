//! Progress bars. They are drawn on stderr, and only if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// A bar that counts `length` steps.
pub(crate) fn steps(length: u64) -> ProgressBar {
    bar(Some(length), "{bar:32} {pos}/{len}  {msg}  {elapsed}")
}

/// A bar with a template of `indicatif`.
pub(crate) fn bar(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("templates are constants");
    let bar = length.map_or_else(ProgressBar::no_length, ProgressBar::new).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

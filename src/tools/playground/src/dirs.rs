//! The user's directories for state and data (XDG base directories).

use std::path::PathBuf;

/// `$XDG_STATE_HOME/flotilla`, by default `~/.local/state/flotilla`. `None` without a home
/// directory.
pub fn state_dir() -> Option<PathBuf> {
    xdg_dir("XDG_STATE_HOME", ".local/state")
}

/// `$XDG_DATA_HOME/flotilla`, by default `~/.local/share/flotilla`. `None` without a home
/// directory.
pub(crate) fn data_dir() -> Option<PathBuf> {
    xdg_dir("XDG_DATA_HOME", ".local/share")
}

fn xdg_dir(variable: &str, default: &str) -> Option<PathBuf> {
    let base = match std::env::var_os(variable).filter(|value| !value.is_empty()) {
        Some(base) => PathBuf::from(base),
        None => PathBuf::from(std::env::var_os("HOME")?).join(default),
    };
    base.is_absolute().then(|| base.join("flotilla"))
}

//! The parts of a login that need threads, files or the wall clock: `passwords` and `web_tokens`.

pub(super) mod passwords;
pub(super) mod web_tokens;

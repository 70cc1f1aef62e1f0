//! etcd's authentication: the `calls` that read and change users and roles, and the `tokens` of
//! those who have logged in. `state::accounts` has what is stored, and `kv::access` the checks.
//!
//! No password comes here. The server hashes and compares them, on other threads.

pub(super) mod calls;
pub(super) mod tokens;

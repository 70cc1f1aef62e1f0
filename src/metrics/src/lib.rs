//! What stores and schedulers share to serve `/metrics`.
//!
//! There is no registry: each part of a process owns its counters and [`Histogram`]s, and the
//! handler of `/metrics` writes them into an [`Exposition`]. Every name needs a text in `help`.
//!
//! Tests: in the modules; with Prometheus in `tests/watching`.

mod exposition;
mod help;
mod histogram;
pub mod process;

pub use exposition::{CONTENT_TYPE, Exposition};
pub use histogram::{Distribution, Histogram};

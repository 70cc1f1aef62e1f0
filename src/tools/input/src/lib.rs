//! Parsers for what users type or pass as files. A library, so that fuzzers can link them.
//!
//! - [`parse`]: sizes and durations.
//! - [`settings`]: flags, environment and configuration file of a server.
//! - [`text`], [`records`]: the input of `flotilla load`.

mod memory;
pub mod parse;
pub mod records;
pub mod settings;
pub mod text;

//! The effects: a real cluster, and the file system of this machine.

mod cluster;
mod files;

pub use cluster::Connection;
pub use files::LocalFiles;

//! The effects: a real cluster, the file system of this machine, and S3.

mod cluster;
mod files;
mod s3;

pub use cluster::Connection;
pub use files::LocalFiles;
pub use s3::S3Files;

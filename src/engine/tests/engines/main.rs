//! Tests of both engines. They are one test binary, because linking RocksDB takes longer than
//! running the tests.

#[cfg(feature = "rocksdb")]
mod compression;
mod golden;
mod model;
#[cfg(feature = "rocksdb")]
mod open_directory;
#[cfg(feature = "rocksdb")]
mod power_cuts;
#[cfg(feature = "rocksdb")]
mod reads;
#[cfg(feature = "rocksdb")]
mod required_version;
#[cfg(feature = "rocksdb")]
mod rocks;
#[cfg(feature = "rocksdb")]
mod sampling;
mod test_engine;
#[cfg(feature = "rocksdb")]
mod versions;

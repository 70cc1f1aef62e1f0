//! Tests of both engines. They are one test binary, because linking RocksDB takes longer than
//! running the tests.

mod golden;
mod model;
#[cfg(feature = "rocksdb")]
mod power_cuts;
mod published_names;
#[cfg(feature = "rocksdb")]
mod rocks;
mod test_engine;
#[cfg(feature = "rocksdb")]
mod versions;

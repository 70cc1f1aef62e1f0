//! Compiles the extensions of RocksDB against the headers of the one that is linked.

const EXTENSIONS: [&str; 4] = [
    "src/rocks/compression.cc",
    "src/rocks/file_reads.cc",
    "src/rocks/partitioner.cc",
    "src/rocks/wal_zeros.cc",
];

fn main() {
    for file in EXTENSIONS {
        println!("cargo:rerun-if-changed={file}");
    }
    #[cfg(feature = "rocksdb")]
    {
        let sources = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
        let sources = sources.expect("librocksdb-sys names its directory");
        cc::Build::new()
            .cpp(true)
            .std("c++23")
            .define("NDEBUG", "1")
            .include(format!("{sources}/rocksdb/include"))
            .files(EXTENSIONS)
            // The files register themselves, so no symbol makes the linker take them.
            .link_lib_modifier("+whole-archive")
            .compile("flotilla_extensions");
    }
}

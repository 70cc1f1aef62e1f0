//! Compiles `src/rocks/partitioner.cc` against the headers of the RocksDB that is linked.

fn main() {
    println!("cargo:rerun-if-changed=src/rocks/partitioner.cc");
    #[cfg(feature = "rocksdb")]
    {
        let sources = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
        let sources = sources.expect("librocksdb-sys names its directory");
        cc::Build::new()
            .cpp(true)
            .std("c++20")
            .define("NDEBUG", "1")
            .include(format!("{sources}/rocksdb/include"))
            .file("src/rocks/partitioner.cc")
            // The file registers itself, so no symbol makes the linker take it.
            .link_lib_modifier("+whole-archive")
            .compile("flotilla_partitioner");
    }
}

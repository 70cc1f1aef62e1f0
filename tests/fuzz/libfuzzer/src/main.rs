//! Runs the target that `FLOTILLA_FUZZ_TARGET` names under libFuzzer. Started by `run`.

#![no_main]

use std::sync::LazyLock;

use fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("FLOTILLA_FUZZ_TARGET").unwrap_or_default();
    Target::named(&name).expect("FLOTILLA_FUZZ_TARGET names a folder of tests/fuzz/seeds")
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    TARGET.run(input);
});

// Changes of single bytes rarely keep nested protobuf messages valid.
libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], length: usize, length_max: usize, seed: u32| {
    if seed % 4 != 0 {
        return libfuzzer_sys::fuzzer_mutate(buffer, length, length_max);
    }
    let changed = TARGET.extend(&buffer[..length], seed.into());
    let length = changed.len().min(length_max);
    buffer[..length].copy_from_slice(&changed[..length]);
    length
});

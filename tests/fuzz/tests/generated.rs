//! The fuzz targets with their kept seeds and with generated inputs, and generated messages to the
//! services. Environment variables raise the counts; see `docs/internals/testing.md`.

use std::path::Path;

use fuzz::{Target, services};

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(format!("FLOTILLA_FUZZ_{name}")).map_or(default, |text| text.parse().expect(name))
}

fn check_target(name: &str) {
    let target = Target::named(name).expect(name);
    let run = |input: &[u8]| {
        let outcome = std::panic::catch_unwind(|| target.run(input));
        outcome.unwrap_or_else(|_| panic!("the input was b\"{}\"", input.escape_ascii()))
    };
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(name);
    for file in std::fs::read_dir(seeds).expect("a folder of seeds") {
        run(&std::fs::read(file.expect("a seed").path()).expect("a seed"));
    }
    let first = setting("SEED", 1) << 32;
    let count = setting("INPUTS", 2000);
    let mut input = Vec::new();
    let mut valid = 0;
    for seed in first..first + count {
        input = target.extend(&input, seed);
        valid += u64::from(run(&input));
    }
    assert!(valid * 10 > count, "only {valid} of {count} inputs got past validation");
}

macro_rules! target_tests {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            super::check_target(stringify!($name));
        }
    )*};
}

mod parsers {
    target_tests!(commands config etcd_file keys load raft records snapshot);
}

#[test]
fn store_in_process() {
    println!("{}", services::store_in_process(setting("SEED", 1), setting("MESSAGES", 50_000)));
}

#[test]
fn store_on_the_wire() {
    println!("{}", services::store_on_the_wire(setting("SEED", 1), setting("MESSAGES", 4000)));
}

#[test]
fn scheduler_on_the_wire() {
    println!("{}", services::scheduler_on_the_wire(setting("SEED", 1), setting("MESSAGES", 4000)));
}

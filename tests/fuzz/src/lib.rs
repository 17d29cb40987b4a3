//! Runs fuzz targets, as seeded tests or under libFuzzer. Only tests depend on this crate.
//! docs/fuzzing.md explains how to run and add a target.

mod mutate;
mod tar;

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::{env, fs};

use mutate::Random;
pub use tar::tar;

/// Checks `target` on the valid inputs `seeds`, and on `runs` mutations of them that are the same
/// on every run.
///
/// `target` panics if an invariant is broken, and returns whether the parser accepted the input.
/// It must accept every seed and at least 1% of the mutations, so that the test cannot decay into
/// a test of the parser's first check.
pub fn check(runs: usize, seeds: &[impl AsRef<[u8]>], target: impl Fn(&[u8]) -> bool) {
    let seeds: Vec<&[u8]> = seeds.iter().map(AsRef::as_ref).collect();
    if let Some(corpus) = env::var_os("SKIFF_FUZZ_CORPUS") {
        run_guided(corpus.as_ref(), &seeds, &target);
    } else if let Some(file) = env::var_os("SKIFF_FUZZ_INPUT") {
        run_one(&fs::read(file).expect("read SKIFF_FUZZ_INPUT"), &target);
    } else {
        run_seeded(runs, &seeds, &target);
    }
}

/// Splits `input` as a network might. The split depends only on the input.
pub fn pieces(mut input: &[u8]) -> Vec<&[u8]> {
    let hash = input.iter().fold(0, |hash: u64, byte| hash.wrapping_mul(31) ^ u64::from(*byte));
    let mut random = Random::new(hash);
    let max_bytes = random.pick(&[2, 8, 64]);
    let mut pieces = Vec::new();
    while !input.is_empty() {
        let (piece, rest) = input.split_at(1 + random.below(input.len().min(max_bytes)));
        pieces.push(piece);
        input = rest;
    }
    pieces
}

type Target<'a> = &'a dyn Fn(&[u8]) -> bool;

fn run_seeded(runs: usize, seeds: &[&[u8]], target: Target<'_>) {
    for seed in seeds {
        assert!(run_one(seed, target), "a seed was rejected: b\"{}\"", seed.escape_ascii());
    }
    let mut random = Random::new(0);
    let accepted = (0..runs).filter(|_| run_one(&random.mutation(seeds), target)).count();
    assert!(accepted * 100 >= runs, "only {accepted} of {runs} mutations were accepted");
}

fn run_one(input: &[u8], target: Target<'_>) -> bool {
    struct PrintOnPanic<'a>(&'a [u8]);
    impl Drop for PrintOnPanic<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("failing input: b\"{}\"", self.0.escape_ascii());
            }
        }
    }
    let _guard = PrintOnPanic(input);
    target(input)
}

/// `deploy/fuzz.sh` builds bolero with libFuzzer, and passes the corpus directory to both.
fn run_guided(corpus: &Path, seeds: &[&[u8]], target: Target<'_>) {
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).expect("write a seed");
    }
    let target = AssertUnwindSafe(target);
    bolero::check!().for_each(|input: &[u8]| {
        (*target)(input);
    });
}

//! A small mutation fuzzer for parsers, which runs in unit tests on stable Rust.
//!
//! Every parser of untrusted input has a test that calls [`fuzz`]. That function parses each file of a checked-in
//! corpus, and then parses a fixed number of mutations of those files. If an input has a new outcome, such as a
//! different error or shape of result, it joins the pool of inputs to mutate. This guides the search without coverage
//! instrumentation. A parser fails the test by panicking, so assertions on its result belong in the closure.
//!
//! `OZONE_FUZZ_INPUTS` sets that number (default 20,000), and `OZONE_FUZZ_SEED` reproduces a run on any machine. On
//! failure, the fuzzer prints a shell command that adds the input to the corpus.

mod mutate;

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// LIMIT: Maximum size of an input in bytes.
const INPUT_MAX: usize = 64 << 10;
/// LIMIT: Maximum number of inputs kept for mutation. When the pool is full, a new input replaces a random one.
const POOL_MAX: usize = 4096;

/// Parses every file in the `corpus` directory, and then mutations of those files.
///
/// `dictionary` contains tokens of the format, which mutations occasionally insert. `parse` returns a value that
/// distinguishes outcomes, such as the error message or the name of the variant.
///
/// # Panics
/// Panics and prints the input if `parse` panics. Also panics if the corpus is empty or cannot be read.
pub fn fuzz<T: Hash>(corpus: impl AsRef<Path>, dictionary: &[&[u8]], parse: impl Fn(&[u8]) -> T) {
    let corpus = corpus.as_ref();
    let inputs = env_number("OZONE_FUZZ_INPUTS").unwrap_or(20_000);
    let seed = env_number("OZONE_FUZZ_SEED").unwrap_or_else(|| rand::make_rng::<StdRng>().random());
    let mut run = Run { corpus, seed, parse, outcomes: HashSet::new() };

    let mut pool = read_corpus(corpus);
    for input in &pool {
        run.check(input);
    }
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..inputs {
        let mut input = pool[rng.random_range(0..pool.len())].clone();
        for _ in 0..rng.random_range(1..=4) {
            let other = rng.random_range(0..pool.len());
            mutate::mutate(&mut input, &pool[other], dictionary, &mut rng);
        }
        input.truncate(INPUT_MAX);
        if run.check(&input) {
            match pool.len() < POOL_MAX {
                true => pool.push(input),
                false => {
                    let index = rng.random_range(0..POOL_MAX);
                    pool[index] = input;
                }
            }
        }
    }
}

fn env_number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is `{value}`")))
}

/// Reads the corpus files in order of name, so that a seed is reproducible.
fn read_corpus(dir: &Path) -> Vec<Vec<u8>> {
    let list = || -> std::io::Result<Vec<Vec<u8>>> {
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            paths.push(entry?.path());
        }
        paths.sort();
        paths.iter().map(std::fs::read).collect()
    };
    let inputs = list().unwrap_or_else(|error| panic!("failed to read the corpus {}: {error}", dir.display()));
    assert!(!inputs.is_empty(), "the corpus {} is empty: add at least one valid input", dir.display());
    inputs
}

struct Run<'a, P> {
    corpus: &'a Path,
    seed: u64,
    parse: P,
    outcomes: HashSet<u64>,
}

impl<T: Hash, P: Fn(&[u8]) -> T> Run<'_, P> {
    /// Parses an input and returns whether its outcome is new.
    fn check(&mut self, input: &[u8]) -> bool {
        // Asserting unwind safety is sound, because the parser's state is never used after a panic.
        let Ok(outcome) = catch_unwind(AssertUnwindSafe(|| (self.parse)(input))) else {
            let mut hasher = DefaultHasher::new();
            input.hash(&mut hasher);
            panic!(
                "the parser panicked (OZONE_FUZZ_SEED={}); add the input to the corpus with:\nprintf '{}' > {}/{:016x}",
                self.seed,
                printf_escape(input),
                self.corpus.display(),
                hasher.finish()
            );
        };
        let mut hasher = DefaultHasher::new();
        outcome.hash(&mut hasher);
        self.outcomes.insert(hasher.finish())
    }
}

/// Escapes the input as a portable `printf` format string.
fn printf_escape(input: &[u8]) -> String {
    let mut text = String::new();
    for &byte in input {
        match byte {
            b'a'..=b'z'
            | b'A'..=b'Z'
            | b'0'..=b'9'
            | b' '
            | b'-'
            | b'_'
            | b'.'
            | b'/'
            | b':'
            | b'='
            | b';'
            | b'<'
            | b'>' => text.push(byte as char),
            _ => text.push_str(&format!("\\{byte:03o}")),
        }
    }
    text
}

/// Checks that the corpus contains the samples that a test generates, each in a file named after the sample. With
/// `OZONE_KEEP=1`, writes the samples to the corpus first.
///
/// # Panics
/// Panics with the file's name if a sample is missing or differs.
#[expect(clippy::disallowed_methods, reason = "the corpus is part of the repository")]
pub fn check_corpus(corpus: impl AsRef<Path>, samples: impl IntoIterator<Item = (String, Vec<u8>)>) {
    let mut names = BTreeMap::new();
    for (name, bytes) in samples {
        let count = names.entry(name.clone()).or_insert(0);
        *count += 1;
        let file = corpus.as_ref().join(if *count == 1 { name } else { format!("{name}{count}") });
        if std::env::var_os("OZONE_KEEP").is_some() {
            std::fs::write(&file, &bytes).expect("failed to write to the corpus");
        }
        assert!(
            std::fs::read(&file).is_ok_and(|stored| stored == bytes),
            "{} is missing or differs from the sample; set OZONE_KEEP=1 to write it",
            file.display()
        );
    }
}

/// Returns the name of an enum variant, taken from its `Debug` output.
pub fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").split(['(', ' ']).next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A parser with a bug behind two conditions. Meeting the first condition produces a new outcome.
    fn buggy_parser(input: &[u8]) -> u8 {
        if input.len() < 3 || input[0] != b'O' {
            return 0;
        }
        if input[1] != 0xff {
            return 1;
        }
        assert!(input[2] != 0, "injected bug");
        2
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test corpus is not user data")]
    fn finds_a_bug_and_prints_its_input() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        std::fs::write(dir.path().join("good"), b"Oxx").expect("failed to write the corpus file");
        let failure = catch_unwind(|| fuzz(&dir, &[], buggy_parser)).expect_err("the fuzzer should find the bug");
        let message = failure.downcast_ref::<String>().expect("the panic should have a message");
        assert!(message.contains("OZONE_FUZZ_SEED=") && message.contains("printf 'O\\377\\000"), "{message}");
    }

    #[test]
    #[should_panic(expected = "the corpus /nowhere")]
    fn panics_on_a_missing_corpus() {
        fuzz("/nowhere", &[], |_| ());
    }

    #[test]
    fn escaped_inputs_round_trip_through_printf() {
        let input: Vec<u8> = (0..=255).collect();
        let shell =
            std::process::Command::new("sh").arg("-c").arg(format!("printf '{}'", printf_escape(&input))).output();
        assert_eq!(shell.expect("failed to run sh").stdout, input);
    }
}

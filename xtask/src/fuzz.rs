//! `cargo xtask fuzz`: runs the fuzz targets of `tools/fuzz`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use crate::setup::{machine, root, run, target};

const TARGETS: [&str; 5] = ["frames", "sql", "login", "dynamodb", "wal"];

/// Compiler flags that make libFuzzer see code coverage and the operands of comparisons.
const FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares \
    --cfg fuzzing";

/// Options of `cargo xtask fuzz`.
#[derive(Debug, Args)]
pub struct Fuzz {
    /// Seconds for each target.
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Directory of the corpus: inputs that reach new code, where the next run continues. Default:
    /// in the target directory.
    #[arg(long, value_name = "DIR")]
    corpus: Option<PathBuf>,
    /// Only run the seeds of all targets, as ordinary tests.
    #[arg(long, exclusive = true)]
    seeds: bool,
    /// Targets: frames, sql, login, dynamodb, wal. Default: all.
    targets: Vec<String>,
}

/// Builds and runs the targets. An input that fails ends the run, and is saved in the corpus below
/// `found`.
pub fn fuzz(options: &Fuzz) -> Result<()> {
    if options.seeds {
        return seeds();
    }
    for name in &options.targets {
        ensure!(
            TARGETS.contains(&name.as_str()),
            "there is no target {name}: use {}",
            TARGETS.join(", ")
        );
    }
    let manifest = root()?.join("tools/fuzz/Cargo.toml").display().to_string();
    let dir = target()?.join("fuzz");
    let to = dir.display().to_string();
    let build = ["cargo", "build", "--release", "--locked", "--manifest-path", &manifest];
    // With --target, cargo does not apply RUSTFLAGS to build scripts.
    let machine = machine()?;
    let places = ["--target", &machine, "--target-dir", &to];
    run(&[&build[..], &places].concat(), &[("RUSTFLAGS", FLAGS)])?;
    let corpus = options.corpus.clone().unwrap_or(dir.join("corpus"));
    let found = corpus.join("found");
    fs::create_dir_all(&found)?;
    let seconds = format!("-max_total_time={}", options.seconds);
    for name in TARGETS {
        if !options.targets.is_empty() && !options.targets.iter().any(|t| t == name) {
            continue;
        }
        let inputs = corpus.join(name);
        fs::create_dir_all(&inputs)?;
        let program = dir.join(&machine).join("release").join(name).display().to_string();
        let inputs = inputs.display().to_string();
        let prefix = format!("-artifact_prefix={}/{name}-", found.display());
        let words = root()?.join("tools/fuzz").join(format!("{name}.dict"));
        let words = format!("-dict={}", words.display());
        let limits = ["-max_len=8192", "-timeout=10", "-rss_limit_mb=1024", "-malloc_limit_mb=256"];
        let given = [&program, &inputs, &seconds, &prefix, &words, "-print_final_stats=1"];
        run(&[&given[..], &limits].concat(), &[("QUORATE_FUZZ_SEEDS", &inputs)])?;
    }
    Ok(())
}

/// Runs all targets with their seeds only, as ordinary tests. Needs no C++ compiler.
pub fn seeds() -> Result<()> {
    without_libfuzzer("test")
}

/// Checks that the targets compile. They are outside the workspace, so its checks miss them.
pub fn check() -> Result<()> {
    without_libfuzzer("check")
}

fn without_libfuzzer(command: &str) -> Result<()> {
    let manifest = root()?.join("tools/fuzz/Cargo.toml").display().to_string();
    let to = target()?.display().to_string();
    let places = ["--locked", "--manifest-path", &manifest, "--target-dir", &to];
    let words = [&["cargo", command, "--lib", "--no-default-features"], &places[..]].concat();
    // The targets count the memory of the whole process.
    run(&words, &[("RUST_TEST_THREADS", "1")])
}

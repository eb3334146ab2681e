//! `cargo xtask metrics`: checks `/metrics`, the rules and the dashboard with promtool and Prometheus.

use anyhow::Result;

use crate::setup::{on_path, promtool, run};

/// Unpacks both programs if they are missing, and runs the tests that use them.
pub fn metrics() -> Result<()> {
    let mut path = std::env::var("PATH")?;
    if !(on_path("promtool") && on_path("prometheus")) {
        path = format!("{path}:{}", promtool()?);
    }
    for tests in [
        "-p quorate-server --lib -- --include-ignored metrics::",
        "-p quorate-e2e --test it -- --include-ignored prometheus::",
    ] {
        let words: Vec<_> = ["cargo", "test", "-q"].into_iter().chain(tests.split(' ')).collect();
        run(&words, &[("PATH", &path)])?;
    }
    Ok(())
}

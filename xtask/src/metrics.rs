//! `cargo xtask metrics`: checks the Prometheus rules and the dashboard's expressions with
//! promtool.

use anyhow::Result;

use crate::setup::{install, on_path, run};

/// Installs promtool if it is missing, and runs the tests that use it.
pub fn metrics() -> Result<()> {
    if !on_path("promtool") {
        install(&["prometheus"])?;
    }
    run(
        &[
            "cargo",
            "test",
            "-q",
            "-p",
            "quorate-server",
            "--lib",
            "--",
            "--include-ignored",
            "metrics::",
        ],
        &[],
    )
}

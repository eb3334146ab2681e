//! Quorum tables on real nodes.

mod archive;
mod clients;
mod distance;
mod histories;
mod nodes;

/// A number from an environment variable, for longer runs than the default.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

//! Passes fjall's warnings and errors to the log file. They alone have the cause of a failed flush
//! or compaction.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::limits;

/// fjall and the crates that it is made of.
const CRATES: [&str; 3] = ["fjall", "lsm_tree", "sfa"];
/// The beginnings of messages whose rest has an item's key.
const WITH_KEYS: [&str; 2] =
    ["Failed to deserialize blob indirection", "failed to read referenced blob file"];

static FORWARDER: Forwarder = Forwarder(Mutex::new(BTreeMap::new()));

/// Begins to forward messages. Further calls do nothing.
pub(super) fn forward() {
    if log::set_logger(&FORWARDER).is_ok() {
        log::set_max_level(LevelFilter::Warn);
    }
}

/// The recent messages, each with the time at which it was logged.
struct Forwarder(Mutex<BTreeMap<String, Instant>>);

impl Forwarder {
    /// The text to log, unless the message is another crate's or a repetition.
    fn text(&self, record: &Record<'_>) -> Option<String> {
        let text = self.enabled(record.metadata()).then(|| record.args().to_string())?;
        let start = WITH_KEYS.into_iter().find(|start| text.starts_with(start));
        let text = start.map_or(text, str::to_owned);
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, at| at.elapsed() < limits::ENGINE_MESSAGE_EVERY);
        if recent.contains_key(&text) {
            return None;
        }
        recent.insert(text.clone(), Instant::now());
        Some(text)
    }
}

impl Log for Forwarder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let name = metadata.target().split("::").next().unwrap_or_default();
        metadata.level() <= Level::Warn && CRATES.contains(&name)
    }

    fn log(&self, record: &Record<'_>) {
        let Some(error) = self.text(record) else { return };
        match record.level() {
            Level::Error => tracing::error!(%error, "the engine of quorum tables reports an error"),
            _ => tracing::warn!(%error, "the engine of quorum tables reports a problem"),
        }
    }

    fn flush(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engines_errors_are_logged_once_and_without_keys() {
        let forwarder = Forwarder(Mutex::default());
        let text = |target, message: &str| {
            let mut record = Record::builder();
            record.target(target).level(Level::Error);
            forwarder.text(&record.args(format_args!("{message}")).build())
        };
        assert_eq!(text("fjall::flush::worker", "Flush error").as_deref(), Some("Flush error"));
        assert_eq!(text("fjall::flush::worker", "Flush error"), None);
        assert_eq!(text("rustls::conn", "alert"), None);
        let with_key = text("lsm_tree::compaction", "Failed to deserialize blob indirection kim");
        assert_eq!(with_key.as_deref(), Some("Failed to deserialize blob indirection"));
    }
}

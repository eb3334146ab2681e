//! The marks of tests, such as `#[ignore = "long, alone, 3 min"]`.
//!
//! A test without a mark runs in every `cargo xtask test`. ARCHITECTURE.md explains the words.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::upgrade::{Release, release};

const WORDS: &str = "long, alone, faketime, aws, patroni, slapd, pg16, balancers, stores, optimized, release VERSION, N min";

/// When and how a test runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mark {
    pub is_long: bool,
    /// Whether the test's load must meet time limits, so that it needs the machine for itself.
    pub is_alone: bool,
    pub needs: BTreeSet<Need>,
    /// The duration of a test that takes much longer than most.
    pub expected: Option<Duration>,
}

/// Something that must be installed or built before a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    Faketime,
    /// Clients and other servers for DynamoDB's protocol.
    Aws,
    /// Patroni and etcd.
    Patroni,
    /// OpenLDAP's server.
    Slapd,
    /// PostgreSQL 16, the oldest version whose standbys keep logical slots.
    Postgres16,
    /// HAProxy and keepalived.
    Balancers,
    /// Object stores, and the program `age`.
    Stores,
    /// The test's own program, built with the optimization of `cargo test`.
    Optimized,
    /// The program of an earlier release.
    Release(&'static Release),
}

impl Mark {
    /// Reads the reason of an `#[ignore]`.
    pub fn parse(reason: &str) -> Result<Self> {
        let mut mark = Self::default();
        for word in reason.split(',').map(str::trim) {
            let need = match word.split_once(' ').unwrap_or((word, "")) {
                ("long", "") => {
                    mark.is_long = true;
                    continue;
                }
                ("alone", "") => {
                    mark.is_alone = true;
                    continue;
                }
                (minutes, "min") if minutes.parse::<u32>().is_ok() => {
                    mark.expected = Some(Duration::from_secs(60) * minutes.parse()?);
                    continue;
                }
                ("faketime", "") => Need::Faketime,
                ("aws", "") => Need::Aws,
                ("patroni", "") => Need::Patroni,
                ("slapd", "") => Need::Slapd,
                ("pg16", "") => Need::Postgres16,
                ("balancers", "") => Need::Balancers,
                ("stores", "") => Need::Stores,
                ("optimized", "") => Need::Optimized,
                ("release", version) => Need::Release(release(version)?),
                _ => bail!("the mark {reason:?} has the unknown word {word:?}: use {WORDS}"),
            };
            mark.needs.insert(need);
        }
        ensure!(
            mark.is_long || mark.release().is_some(),
            "the mark {reason:?} does not say when the test runs: add `long`"
        );
        Ok(mark)
    }

    /// The earlier release that the test runs.
    pub fn release(&self) -> Option<&'static Release> {
        self.needs.iter().find_map(|need| match need {
            Need::Release(release) => Some(*release),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read() {
        let mark = Mark::parse("long, alone, faketime, 3 min").unwrap();
        let (needs, expected) = ([Need::Faketime].into(), Some(Duration::from_secs(180)));
        assert_eq!(mark, Mark { is_long: true, is_alone: true, needs, expected });
        let upgrade = Mark::parse("release 0.2.0").unwrap();
        assert_eq!((upgrade.is_long, upgrade.release().unwrap().version), (false, "0.2.0"));
    }

    #[test]
    fn no_mark_switches_a_test_off() {
        for reason in ["", "flaky", "alone", "long, alnoe", "long, x min", "release 9.9.9"] {
            assert!(Mark::parse(reason).is_err(), "{reason}");
        }
    }
}

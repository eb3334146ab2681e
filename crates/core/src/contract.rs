//! Contracts: how late a copy may be, and what happens if it is later.
//!
//! Only the writer's node checks contracts. Routing, alerts and reviews use its result.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Moment;
use crate::document::Invalid;
use crate::human_readable::seconds;
use crate::lag::Behind;
use crate::role::Role;

/// Quorate's action while a standby's replication lag violates its contract. An alert is raised in
/// any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Its reads go to other copies, or to the writer.
    #[default]
    RouteToWriter,
    /// It continues to serve reads, and clients get a WARNING with the lag.
    WarnReader,
    /// It continues to serve reads. Logical consumers on the writer wait, so that it can catch up.
    PauseConsumers,
    /// It continues to serve reads, and the alert is critical.
    Page,
    /// It continues to serve reads.
    None,
}

impl Action {
    /// The name in the cluster document.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::RouteToWriter => "route_to_writer",
            Self::WarnReader => "warn_reader",
            Self::PauseConsumers => "pause_consumers",
            Self::Page => "page",
            Self::None => "none",
        }
    }
}

/// A contract in the cluster document. Missing fields have the defaults of the node's role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ContractSpec {
    /// The purpose of the copy.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub purpose: String,
    /// The copy's owner, as a contact.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub owner: String,
    /// Greatest replication lag, in milliseconds. 0: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag_ms: Option<u64>,
    /// Greatest number of bytes of WAL not yet replayed. 0: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag_bytes: Option<u64>,
    /// The action when replication lag exceeds these limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
    /// Milliseconds within the limits until a broken contract counts as kept again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recover_ms: Option<u64>,
}

/// A contract with the defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Contract {
    /// The purpose of the copy.
    pub purpose: String,
    /// The copy's owner. Empty: none is named.
    pub owner: String,
    /// Greatest replication lag. `None`: no limit.
    pub max_lag: Option<Duration>,
    /// Greatest number of bytes of WAL not yet replayed. `None`: no limit.
    pub max_bytes: Option<u64>,
    /// The action when replication lag exceeds these limits.
    pub action: Action,
    /// Time within the limits until a broken contract counts as kept again.
    pub recover: Duration,
}

/// The allowed range of `max_lag_ms`.
const LAG_MS: std::ops::RangeInclusive<u64> = 50..=30 * 24 * 60 * 60 * 1000;
const RECOVER_MS_MAX: u64 = 60 * 60 * 1000;

impl ContractSpec {
    /// The contract of a node with this role, whose replay is delayed on purpose by `delay`.
    pub fn of(&self, role: Role, delay: Duration) -> Contract {
        const SECOND: Duration = Duration::from_secs(1);
        let (purpose, lag, action) = match role {
            Role::Ha => ("takes over when the writer fails", SECOND * 10, Action::RouteToWriter),
            Role::Read => ("answers reads", SECOND * 10, Action::RouteToWriter),
            Role::Reporting => ("runs reports", SECOND * 15 * 60, Action::WarnReader),
            Role::Analytics => ("runs analyses", SECOND * 6 * 60 * 60, Action::WarnReader),
            Role::Delayed => ("replays WAL with a delay", SECOND * 10 * 60, Action::None),
            Role::Dr => ("survives the loss of all other nodes", SECOND * 60, Action::Page),
        };
        let zero_is_none = |n: &u64| *n != 0;
        let max_lag = match self.max_lag_ms {
            Some(ms) => Some(ms).filter(zero_is_none).map(Duration::from_millis),
            None => Some(lag + delay),
        };
        let recover = self.recover_ms.map_or(SECOND * 3, Duration::from_millis);
        Contract {
            purpose: or(&self.purpose, purpose),
            owner: self.owner.clone(),
            max_lag,
            max_bytes: self.max_lag_bytes.filter(zero_is_none),
            action: self.action.unwrap_or(action),
            recover,
        }
    }

    /// Whether no field is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self, path: &str, role: Role, problems: &mut Vec<Invalid>) {
        let mut bad = |field: &str, problem: String| {
            problems.push(Invalid { field: format!("{path}.{field}"), problem });
        };
        if self.max_lag_ms.is_some_and(|ms| ms != 0 && !LAG_MS.contains(&ms)) {
            let problem = format!("use 50 to {} ms (30 days), or 0 for no limit", LAG_MS.end());
            bad("max_lag_ms", problem);
        }
        if self.recover_ms.is_some_and(|ms| ms > RECOVER_MS_MAX) {
            bad("recover_ms", format!("use {RECOVER_MS_MAX} ms (an hour) or less"));
        }
        let serves = matches!(self.action, Some(Action::RouteToWriter | Action::WarnReader));
        if serves && !role.serves() {
            let action = self.action.unwrap_or_default().as_str();
            bad(
                "action",
                format!("{action} is for reads, but nodes with node role {role} answer none"),
            );
        }
    }
}

fn or(own: &str, otherwise: &str) -> String {
    if own.is_empty() { otherwise.to_owned() } else { own.to_owned() }
}

impl Contract {
    /// The limit that a copy's lag exceeds, as a sentence. `None` within the limits.
    pub fn breach(&self, replay: &Behind) -> Option<String> {
        if let Some(max) = self.max_lag.filter(|max| replay.time > *max) {
            let (late, max) = (seconds(replay.time), seconds(max));
            return Some(format!("replication lag is {late}, and the contract allows {max}"));
        }
        let max = self.max_bytes.filter(|max| replay.bytes > *max)?;
        let bytes = replay.bytes;
        Some(format!("{bytes} bytes of WAL wait for replay, and the contract allows {max} bytes"))
    }

    /// For a broken contract whose copy is within the limits again: the time that must still pass,
    /// as the rest of a sentence about the copy. `None` while the copy exceeds a limit.
    pub fn recovers(&self, late: Duration, bytes: u64) -> Option<String> {
        let replay = Behind { bytes, time: late, or_more: false };
        let recover = seconds(self.recover);
        let words = || format!("must stay within its contract for {recover} to recover");
        self.breach(&replay).is_none().then(words)
    }

    /// The limits as text, such as `replication lag of at most 10 s`.
    pub fn words(&self) -> String {
        match (self.max_lag, self.max_bytes) {
            (None, None) => "no replication lag limit".to_owned(),
            (Some(lag), None) => format!("replication lag of at most {}", seconds(lag)),
            (None, Some(bytes)) => format!("replication lag of at most {bytes} bytes"),
            (Some(lag), Some(bytes)) => {
                format!("replication lag of at most {} and {bytes} bytes", seconds(lag))
            }
        }
    }
}

/// State of a contract over time. It is broken at once, and kept again only after
/// [`Contract::recover`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Standing {
    broken: Option<Moment>,
    /// Since when the copy has been within the limits again.
    good: Option<Moment>,
}

impl Standing {
    /// Checks the present lag. Returns since when the contract is broken, or `None` while it is
    /// kept.
    pub fn see(&mut self, contract: &Contract, replay: &Behind, now: Moment) -> Option<Moment> {
        if contract.breach(replay).is_some() {
            self.good = None;
            self.broken.get_or_insert(now);
        } else if self.broken.is_some() {
            let good = *self.good.get_or_insert(now);
            if now.since(good) >= contract.recover {
                *self = Self::default();
            }
        }
        self.broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(at: u64) -> Moment {
        Moment(at * 1_000_000)
    }

    fn late(ms: u64) -> Behind {
        Behind { bytes: ms * 10, time: Duration::from_millis(ms), or_more: false }
    }

    #[test]
    fn broken_at_once_and_kept_again_only_after_a_while() {
        let spec = ContractSpec {
            max_lag_ms: Some(1000),
            recover_ms: Some(500),
            ..ContractSpec::default()
        };
        let contract = spec.of(Role::Read, Duration::ZERO);
        let mut standing = Standing::default();
        assert_eq!(standing.see(&contract, &late(1000), ms(0)), None, "the limit itself is kept");
        assert_eq!(standing.see(&contract, &late(1001), ms(100)), Some(ms(100)));
        assert_eq!(standing.see(&contract, &late(5), ms(200)), Some(ms(100)));
        // One good sample is no recovery, and a second spike restarts the wait.
        assert_eq!(standing.see(&contract, &late(2000), ms(600)), Some(ms(100)));
        assert_eq!(standing.see(&contract, &late(5), ms(700)), Some(ms(100)));
        assert_eq!(standing.see(&contract, &late(5), ms(1199)), Some(ms(100)));
        assert_eq!(standing.see(&contract, &late(5), ms(1200)), None);
    }

    #[test]
    fn a_contract_that_is_almost_kept_again_has_its_own_text() {
        let contract = ContractSpec::default().of(Role::Ha, Duration::ZERO);
        let at = |ms, bytes| contract.recovers(Duration::from_millis(ms), bytes);
        assert_eq!(at(10_001, 0), None);
        let words = "must stay within its contract for 3 s to recover";
        assert_eq!(at(160, 9).as_deref(), Some(words));
        let bytes = ContractSpec { max_lag_bytes: Some(99), ..ContractSpec::default() };
        assert_eq!(bytes.of(Role::Ha, Duration::ZERO).recovers(Duration::ZERO, 100), None);
    }

    #[test]
    fn zero_means_no_limit_and_bytes_have_their_own() {
        let none = ContractSpec { max_lag_ms: Some(0), ..ContractSpec::default() };
        let contract = none.of(Role::Ha, Duration::ZERO);
        assert_eq!(contract.breach(&late(10_000_000)), None);
        assert_eq!(contract.words(), "no replication lag limit");
        let bytes = ContractSpec { max_lag_bytes: Some(99), ..none };
        let contract = bytes.of(Role::Ha, Duration::ZERO);
        assert_eq!(contract.breach(&late(9)), None);
        assert!(contract.breach(&late(10)).unwrap().contains("100 bytes"));
    }

    #[test]
    fn the_limit_of_a_delayed_copy_includes_its_delay() {
        let hour = Duration::from_secs(3600);
        let contract = ContractSpec::default().of(Role::Delayed, hour);
        assert_eq!(contract.breach(&late(3_700_000)), None);
        assert!(contract.breach(&late(4_300_000)).is_some());
    }
}

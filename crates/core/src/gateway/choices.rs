//! Tells an operator's choices from defaults, and names the promises that settings weaken.
//!
//! A stored document has a value for every setting of the section. That value cannot show whether
//! anybody has asked for it, so `gateway.chosen` records this where it matters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Consistency, Gateway, Pool};

/// A value that is, or once was, a default.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "GatewayChoice")]
pub enum Choice {
    /// `consistency = "strong"`, the default of a new cluster.
    Consistency,
    /// `pool.reuse_unnamed = true`, the default of releases before 0.7.0.
    ReuseUnnamed,
}

impl Choice {
    /// The choice that a key of the cluster document stands for.
    pub fn of_key(key: &str) -> Option<Self> {
        match key {
            "gateway.consistency" => Some(Self::Consistency),
            "gateway.pool.reuse_unnamed" => Some(Self::ReuseUnnamed),
            _ => None,
        }
    }

    /// Whether the section has this value.
    pub fn is_in(self, gateway: &Gateway) -> bool {
        match self {
            Self::Consistency => gateway.consistency == Consistency::Strong,
            Self::ReuseUnnamed => gateway.pool.reuse_unnamed,
        }
    }
}

impl Gateway {
    /// Completes a new section from the one in force. Otherwise a file from before a setting would
    /// silently make a cluster less safe. `names_level`: the new section has its own `consistency`.
    pub fn keep_choices_of(&mut self, present: &Self, names_level: bool) {
        if !names_level {
            self.consistency = present.consistency.when_left_out();
        }
        self.pool.on_lost_work = self.pool.on_lost_work.or(present.pool.on_lost_work);
        let holds = |choice: &&Choice| self.names(**choice, names_level);
        self.chosen = self.chosen.union(&present.chosen).filter(holds).copied().collect();
    }

    /// Records the values that this section sets, and the one in force lacks.
    pub fn record_choices(&mut self, present: &Self, names_level: bool) {
        for choice in [Choice::Consistency, Choice::ReuseUnnamed] {
            if self.names(choice, names_level) && !choice.is_in(present) {
                self.chosen.insert(choice);
            }
        }
    }

    fn names(&self, choice: Choice, names_level: bool) -> bool {
        choice.is_in(self) && (names_level || choice != Choice::Consistency)
    }

    /// Whether the section has this value, and nobody is known to have asked for it.
    pub fn is_unchosen(&self, choice: Choice) -> bool {
        choice.is_in(self) && !self.chosen.contains(&choice)
    }

    /// Whether `consistency` is only the default, which `read_from` may lower.
    pub(super) fn has_default_level(&self) -> bool {
        self.is_unchosen(Choice::Consistency)
    }

    /// A sentence for each setting that gives clients less than the rest of the section promises.
    pub fn weakened_promises(&self) -> Vec<String> {
        let section = self.default_pool();
        let mut sentences = Vec::new();
        for (path, pool) in self.each_pool() {
            let is_section = path == "gateway";
            let is_inherited = section.lowered_from.is_some() && pool.only_reads.is_none();
            if is_section || !is_inherited {
                sentences.extend(lowered_level(&path, &pool));
            }
            if pool.is_direct() && (is_section || !section.is_direct()) {
                sentences.push(format!(
                    "clients in the mode direct ({path}) can lower synchronous_commit, and a \
                     failover may then lose their commits"
                ));
            }
        }
        sentences
    }
}

fn lowered_level(path: &str, pool: &Pool) -> Option<String> {
    let stated = pool.lowered_from?.as_str();
    let cause = match pool.only_reads {
        Some(_) => "only_reads".to_owned(),
        None => format!("read_from = {}", pool.read_from.as_str()),
    };
    // `config set` cannot address a rule.
    let remedy = match path {
        "gateway" => "Set gateway.consistency",
        _ => "Add consistency to that rule",
    };
    Some(format!(
        "{path}.{cause} implies the consistency level {} instead of {stated}, so reads can miss \
         other sessions' commits. {remedy} to choose the level yourself",
        pool.consistency.as_str()
    ))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::gateway::ReadFrom;

    fn section(text: &str) -> Gateway {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn read_from_lowers_only_the_default_level() {
        for read_from in ReadFrom::ALL {
            let needs_replicas = !matches!(read_from, ReadFrom::Writer | ReadFrom::Prefer);
            let default = Gateway { read_from, ..Gateway::of_new_cluster() };
            assert_eq!(default.default_pool().lowered_from.is_some(), needs_replicas);
            assert_eq!(default.weakened_promises().len(), usize::from(needs_replicas));
            let strong = Gateway { chosen: [Choice::Consistency].into(), ..default.clone() };
            let fresh = Gateway { consistency: Consistency::Fresh, ..default };
            for set in [strong, fresh] {
                assert_eq!(set.pool_for("shop", "app").consistency, set.consistency);
                assert_eq!(set.weakened_promises(), [""; 0]);
            }
        }
    }

    #[test]
    fn each_weaker_promise_is_named_once() {
        let gateway = section(
            "consistency = 'strong'\nread_from = 'nearest'\n\
             [[pools]]\nsize = 5\n\
             [[pools]]\nonly_reads = true\n\
             [[pools]]\nonly_reads = true\nconsistency = 'fresh'\n\
             [[pools]]\nmode = 'direct'",
        );
        expect![[r#"
            gateway.read_from = nearest implies the consistency level read_your_writes instead of strong, so reads can miss other sessions' commits. Set gateway.consistency to choose the level yourself
            gateway.pools[1].only_reads implies the consistency level read_your_writes instead of strong, so reads can miss other sessions' commits. Add consistency to that rule to choose the level yourself
            clients in the mode direct (gateway.pools[3]) can lower synchronous_commit, and a failover may then lose their commits"#]].assert_eq(&gateway.weakened_promises().join("\n"));
    }

    #[test]
    fn a_choice_lasts_as_long_as_its_value() {
        let apply = |present: &Gateway, text: &str| {
            let mut next = section(text);
            next.keep_choices_of(present, text.contains("consistency"));
            next.record_choices(present, text.contains("consistency"));
            next
        };
        let both = "consistency = 'strong'\npool.reuse_unnamed = true";
        let upgraded = section(both);
        assert!(apply(&upgraded, both).is_unchosen(Choice::ReuseUnnamed));
        let fresh = apply(&upgraded, "consistency = 'fresh'");
        assert!(!fresh.pool.reuse_unnamed);
        assert!(apply(&fresh, "").has_default_level());
        let chosen = apply(&apply(&fresh, both), both);
        assert_eq!(chosen.chosen, [Choice::Consistency, Choice::ReuseUnnamed].into());
        assert_eq!(apply(&chosen, "").chosen, [].into());
    }

    #[test]
    fn the_mode_direct_takes_no_limits_on_statements() {
        let problems = section("pool.mode = 'direct'\n[[pools]]\nrows_max = 1").validate();
        assert_eq!(Vec::from_iter(problems.iter().map(|it| &it.field)), ["gateway.pools[0]"]);
        let shared = "pool.mode = 'direct'\n[[pools]]\nrows_max = 1\nmode = 'session'";
        assert_eq!(section(shared).validate(), []);
    }
}

//! Which changes nodes of older releases can read, while a cluster is upgraded node by node.
//!
//! Each node reports the newest format that it reads. Format 1 is that of commit 2612401, whose
//! nodes report none. A new field is omitted while it has its default, so that older nodes need not
//! know it (`tests/it/format.rs` checks this). A new setting has a row in [`SETTINGS`], and
//! anything else that is new has one in [`FEATURES`]. A change that uses it is refused until every member reads that row's format.
//!
//! An older node meets something that it does not know:
//!
//! | where | new field | new value or variant |
//! |---|---|---|
//! | cluster document | stops its consensus | stops its consensus |
//! | changes, replicated state | drops it: its state differs from the others' | stops its consensus |
//! | heartbeat | ignores it | ignores the heartbeat, and grants no lease |
//! | Raft messages, WAL and join streams | ignores it | closes the stream |
//! | requests to another node's HTTP API | refuses the request | refuses the request |
//!
//! The version numbers of streams and of the consensus store stay as they are: an older node
//! refuses any other number.

use self::parts::{documents, drills, rules};
use crate::NodeId;
use crate::alert::Rule;
use crate::drill::Drill;
use crate::scrub::SCRUB_FORMAT;
use crate::settings::{DECLARED_FORMAT, SETTINGS};
use crate::slots::GapCause;
use crate::state::{Change, LeadChange, Source, State};
use crate::status::NodeStatus;
use crate::streams::Stream;
use crate::tables::TablesChange;
use crate::upgrade::Upgrade;

mod parts;

/// The newest format that this program reads.
pub const FORMAT: u32 = 29;

/// The first format that has a second archive, and weekly, monthly and yearly backups.
const SECOND_ARCHIVE_FORMAT: u32 = 28;

/// The first format that has the mode `direct`, and records choices in `gateway.chosen`.
pub const CHOICES_FORMAT: u32 = 26;

/// The first format whose standbys take turns with backups.
pub const TURNS_FORMAT: u32 = 26;

/// The first format whose pools can close a connection whose work is lost.
pub const LOST_WORK_FORMAT: u32 = 21;

/// The first format whose clusters can replace their CA.
const CA_ROTATION_FORMAT: u32 = 19;

/// The first format whose writers keep an anchor slot.
pub const ANCHOR_FORMAT: u32 = 19;

/// The first format whose followers mirror their leader's records, and whose upgrades take slots,
/// subscriptions, followers and regions along.
pub const TOGETHER_FORMAT: u32 = 16;

/// The first format whose streams have webhooks with headers, and whose writers add tables to them.
pub const STREAM_EDITS_FORMAT: u32 = 13;

/// The first format whose nodes can be drained, and report that their gateways hold clients.
pub const DRAIN_FORMAT: u32 = 19;

/// The first format that has change streams.
const STREAMS_FORMAT: u32 = 10;

/// The first format whose clusters can follow each other.
const FOLLOW_FORMAT: u32 = 8;

/// The first format whose writers follow the schema changes of other regions.
pub const WHOLE_SCHEMAS_FORMAT: u32 = 7;

/// The first format that has major upgrades and copies of tables.
const UPGRADE_FORMAT: u32 = 9;

/// The first format with sharded databases.
const SHARDS_FORMAT: u32 = 12;

/// The first format that has quorum tables.
const TABLES_FORMAT: u32 = 4;

/// The first format whose quorum tables can store a set's name once for all its elements.
const PACKED_SETS_FORMAT: u32 = 5;

/// The first format whose quorum tables have indexes, limited keys, restores and a default kind.
const INDEXES_FORMAT: u32 = 11;

/// The first format whose nodes tell their archive's folder from that of another copy. They also
/// take over a failed backup, and fill the holes that parallel uploads leave.
pub const FOLDER_FORMAT: u32 = 5;

/// Something that older formats lack.
#[derive(Debug)]
pub struct Feature {
    /// The first format that has it.
    pub format: u32,
    /// The name that users know, such as "`backups` in the cluster document".
    pub name: &'static str,
    /// Whether a change uses it.
    pub is_used: fn(&Change) -> bool,
}

/// Everything that format 1 lacks, apart from the fields of the cluster document.
pub const FEATURES: &[Feature] = &[
    Feature {
        format: 2,
        name: "the alerts `backup-missing` and `restore-failed`",
        is_used: |change| {
            rules(change).iter().any(|r| matches!(r, Rule::BackupMissing | Rule::RestoreFailed))
        },
    },
    Feature {
        format: 2,
        name: "`quorate restore --replace`",
        is_used: |change| match change {
            Change::Adopt { state } => state.authority.replacement.is_some(),
            change => matches!(change, Change::Replace { .. }),
        },
    },
    Feature {
        format: 3,
        name: "the alerts about regions",
        is_used: |change| {
            let about_regions = [Rule::RegionLag, Rule::RegionClock, Rule::RegionAttention];
            rules(change).iter().any(|rule| about_regions.contains(rule))
        },
    },
    Feature {
        format: 3,
        name: "the drill `region-cut`",
        is_used: |change| drills(change).contains(&Drill::RegionCut),
    },
    Feature {
        format: TABLES_FORMAT,
        name: "quorum tables",
        is_used: |change| match change {
            Change::Adopt { state } => !state.tables.is_unused(),
            change => matches!(change, Change::Tables { .. }),
        },
    },
    Feature {
        format: INDEXES_FORMAT,
        name: "indexes, limited keys, restores and newer settings of quorum tables",
        is_used: |change| match change {
            Change::Adopt { state } => state.tables.is_extended(),
            change => matches!(change, Change::Tables { change } if change.is_extended()),
        },
    },
    Feature {
        format: PACKED_SETS_FORMAT,
        name: "large sets with long names in quorum tables",
        is_used: |change| match change {
            Change::Adopt { state } => state.tables.packs_sets,
            change => matches!(change, Change::Tables { change: TablesChange::PackSets }),
        },
    },
    Feature {
        format: FOLDER_FORMAT,
        name: "a change of the archive's folder",
        is_used: |change| match change {
            Change::Adopt { state } => !state.archive.is_unused(),
            change => matches!(change, Change::Archive { .. }),
        },
    },
    Feature {
        format: FOLDER_FORMAT,
        name: "the alerts `archive-conflict`, `attention`, `page-damaged`, `node-copied` and \
               `wraparound`",
        is_used: |change| {
            let new = [
                Rule::ArchiveConflict,
                Rule::PageDamaged,
                Rule::NodeCopied,
                Rule::Wraparound,
                Rule::Attention,
            ];
            rules(change).iter().any(|rule| new.contains(rule))
        },
    },
    Feature {
        format: SHARDS_FORMAT,
        name: "`quorate shards`",
        is_used: |change| match change {
            Change::Adopt { state } => state.shards.is_some(),
            change => matches!(change, Change::PutShards { .. }),
        },
    },
    Feature {
        format: UPGRADE_FORMAT,
        name: "`quorate upgrade` and `quorate copy`",
        is_used: |change| match change {
            Change::Adopt { state } => upgrades_or_copies(state),
            change => matches!(
                change,
                Change::PutCopy { .. } | Change::PutUpgrade { .. } | Change::SwitchVersion { .. }
            ),
        },
    },
    Feature {
        format: STREAMS_FORMAT,
        name: "change streams",
        is_used: |change| match change {
            Change::Adopt { state } => !state.streams.is_empty(),
            change => matches!(change, Change::Stream { .. }),
        },
    },
    Feature {
        format: STREAM_EDITS_FORMAT,
        name: "headers of webhooks",
        is_used: |change| match change {
            Change::Adopt { state } => state.streams.values().any(Stream::has_headers),
            change => matches!(change, Change::Stream { change } if change.stream.has_headers()),
        },
    },
    Feature {
        format: 14,
        name: "the newer settings of access rules, maps, LDAP and certificates in `gateway`",
        is_used: |change| documents(change).iter().any(|d| d.gateway.has_extended_logins()),
    },
    Feature {
        format: 15,
        name: "shards beside streams or copies of other databases",
        is_used: |change| matches!(change, Change::PutShards { by_database: true, .. }),
    },
    Feature {
        format: 15,
        name: "`sslrootcert` for a server that the cluster follows",
        is_used: |change| {
            let source = match change {
                Change::Adopt { state } => state.lead.other.as_ref(),
                Change::Lead { change } => match &**change {
                    LeadChange::Follow { source, .. } => Some(source),
                    _ => None,
                },
                _ => None,
            };
            matches!(source, Some(Source::Server { login, .. }) if login.0.contains("sslrootcert"))
        },
    },
    Feature {
        format: TOGETHER_FORMAT,
        name: "a leader's settings and streams in its follower, and several followers",
        is_used: |change| match change {
            Change::Adopt { state } => state.lead.is_extended(),
            Change::Lead { change } => matches!(
                **change,
                LeadChange::Add { .. }
                    | LeadChange::Remove { .. }
                    | LeadChange::Mirror(_)
                    | LeadChange::SettleVersion { .. }
                    | LeadChange::Plan { to: Some(_), .. }
            ),
            _ => false,
        },
    },
    Feature {
        format: TOGETHER_FORMAT,
        name: "an upgrade with slots, subscriptions, followers or regions",
        is_used: |change| match change {
            Change::Adopt { state } => has_taken_slots_along(state),
            Change::PutUpgrade { upgrade: Some(upgrade), .. } => upgrade.is_extended(),
            Change::SwitchVersion { switch } => switch.consumers.is_some(),
            Change::Stream { change } => change.in_upgrade,
            _ => false,
        },
    },
    Feature {
        format: 17,
        name: "`overlap_flush` in the cluster document",
        is_used: |change| matches!(change, Change::Adopt { state } if state.has_overlapped),
    },
    Feature {
        format: DRAIN_FORMAT,
        name: "`quorate drain`",
        is_used: |change| match change {
            Change::Adopt { state } => !state.drained.is_empty(),
            change => matches!(change, Change::Drain { .. }),
        },
    },
    Feature {
        format: crate::fitness::FITNESS_FORMAT,
        name: "the comparison of hosts with the writer's",
        is_used: |change| match change {
            Change::Adopt { state } => !state.baseline.is_unused(),
            change => matches!(change, Change::SetBaseline { .. } | Change::AllowUnfit { .. }),
        },
    },
    Feature {
        format: 6,
        name: "the consistency level `fresh`",
        is_used: |change| documents(change).iter().any(|d| d.gateway.uses_fresh()),
    },
    Feature {
        format: FOLLOW_FORMAT,
        name: "a cluster that follows",
        is_used: |change| match change {
            Change::Adopt { state } => !state.lead.is_unused(),
            change => matches!(change, Change::Lead { .. }),
        },
    },
    Feature {
        format: CA_ROTATION_FORMAT,
        name: "`quorate ca rotate`",
        is_used: |change| match change {
            Change::Adopt { state } => !state.ca_rotation.is_unused(),
            change => matches!(change, Change::Ca { .. }),
        },
    },
    Feature {
        format: CHOICES_FORMAT,
        name: "the mode `direct` of pools",
        is_used: |change| documents(change).iter().any(|d| d.gateway.uses_direct()),
    },
    Feature {
        format: SCRUB_FORMAT,
        name: "scrubs and repairs of pages",
        is_used: |change| match change {
            Change::Adopt { state } => !state.scrubs.is_unused(),
            change => matches!(change, Change::Scrub { .. }),
        },
    },
    Feature {
        format: SCRUB_FORMAT,
        name: "the drill `bad-page`",
        is_used: |change| drills(change).contains(&Drill::BadPage),
    },
    Feature {
        format: SECOND_ARCHIVE_FORMAT,
        name: "the drill `restore-second`",
        is_used: |change| drills(change).contains(&Drill::RestoreSecond),
    },
    Feature {
        format: DECLARED_FORMAT,
        name: "`quorate start --keep-applied`",
        is_used: |change| match change {
            Change::Adopt { state } => state.applied_file.is_some(),
            change => matches!(change, Change::ApplyFile { .. }),
        },
    },
    Feature {
        format: DECLARED_FORMAT,
        name: "a maintenance window",
        is_used: |change| match change {
            Change::Adopt { state } => !state.maintenance.is_unused(),
            change => matches!(change, Change::Maintain { .. }),
        },
    },
];

fn upgrades_or_copies(state: &State) -> bool {
    state.upgrade.is_some() || state.authority.version.is_some() || !state.copies.is_empty()
}

fn has_taken_slots_along(state: &State) -> bool {
    let mut gaps = state.slots.values().filter_map(|record| record.gap.as_ref());
    state.upgrade.as_ref().is_some_and(Upgrade::is_extended)
        || state.streams.values().any(|stream| !stream.breaks.is_empty())
        || gaps.any(|gap| gap.cause == GapCause::Upgrade)
}

/// The newest thing that a change uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    /// The first format that has it.
    pub format: u32,
    /// The name that users know.
    pub name: String,
}

/// The newest of the settings and of these features that a change uses.
pub fn needed(change: &Change, features: &[Feature]) -> Option<Need> {
    let trees = Vec::from_iter(documents(change).into_iter().map(|it| serde_json::json!(it)));
    let settings = SETTINGS.iter().rev().filter(|it| it.format > 1);
    let settings = settings.filter(|it| trees.iter().any(|tree| it.is_in(tree))).map(|it| Need {
        format: it.format,
        name: format!("`{}` in the cluster document", it.path),
    });
    let features = features.iter().filter(|it| (it.is_used)(change));
    let features = features.map(|it| Need { format: it.format, name: it.name.to_owned() });
    features.chain(settings).max_by_key(|need| need.format)
}

/// Checks that every other member can read a change, by what each reported last.
///
/// # Errors
/// Which node cannot, and what to do.
pub fn check<'a>(
    change: &Change,
    features: &[Feature],
    mut others: impl Iterator<Item = (NodeId, Option<&'a NodeStatus>)>,
) -> Result<(), String> {
    let Some(Need { format, name }) = needed(change, features) else { return Ok(()) };
    let reads = |status: &NodeStatus| status.format >= format;
    match others.find(|(_, status)| !status.is_some_and(reads)) {
        None => Ok(()),
        Some((node, Some(status))) => Err(format!(
            "{node} runs Quorate {}, which does not support {name}. Upgrade {node}, then try again",
            status.version
        )),
        Some((node, None)) => Err(format!(
            "{node} has not reported its version, and may not support {name}. Start or remove \
             {node}, then try again"
        )),
    }
}

/// The newest format that quorum tables, the archive or the cluster document in force use. Every
/// member reads it, also a silent one: the change was accepted only then, and a host that lacks it cannot join.
pub fn in_use(state: &State) -> u32 {
    let change = Change::SetDocument { expect_version: 0, document: state.document_copy() };
    let least = if state.tables.is_unused() { 1 } else { TABLES_FORMAT };
    let least = if state.tables.packs_sets { PACKED_SETS_FORMAT } else { least };
    let least = if state.archive.is_unused() { least } else { FOLDER_FORMAT };
    let least = if state.lead.is_unused() { least } else { FOLLOW_FORMAT };
    let least = if upgrades_or_copies(state) { UPGRADE_FORMAT } else { least };
    let least = if state.streams.is_empty() { least } else { STREAMS_FORMAT };
    let least = if state.tables.is_extended() { INDEXES_FORMAT } else { least };
    let least = if state.shards.is_some() { SHARDS_FORMAT } else { least };
    let has_headers = state.streams.values().any(Stream::has_headers);
    let least = if has_headers { STREAM_EDITS_FORMAT } else { least };
    let is_together = state.lead.is_extended() || has_taken_slots_along(state);
    let least = if is_together { TOGETHER_FORMAT } else { least };
    let least = if state.ca_rotation.is_unused() { least } else { CA_ROTATION_FORMAT };
    let least = if state.drained.is_empty() { least } else { DRAIN_FORMAT };
    let least = if state.baseline.is_unused() { least } else { crate::fitness::FITNESS_FORMAT };
    let least = if state.scrubs.is_unused() { least } else { SCRUB_FORMAT };
    let is_declared = state.applied_file.is_some() || !state.maintenance.is_unused();
    let least = if is_declared { DECLARED_FORMAT } else { least };
    needed(&change, FEATURES).map_or(1, |feature| feature.format).max(least)
}

/// Checks that a host that wants to join can read the state, all of which it gets.
///
/// # Errors
/// If the host's version lacks a feature that the state uses. The message names the feature and the
/// remedy.
pub fn check_joining(
    state: &State,
    features: &[Feature],
    name: NodeId,
    format: u32,
) -> Result<(), String> {
    match needed(&Change::Adopt { state: Box::new(state.clone()) }, features) {
        Some(feature) if feature.format > format => Err(format!(
            "{name} runs an older Quorate, which does not support {}. Install the other nodes' \
             version on {name}, then join again with the same join token",
            feature.name
        )),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Because;
    use crate::document::Document;
    use crate::state::DocumentVersion;

    const PAUSE: Feature = Feature {
        format: 2,
        name: "`pause`",
        is_used: |change| matches!(change, Change::Pause { .. }),
    };

    fn node(name: &str, format: u32) -> NodeStatus {
        let version = format!("0.{format}.0");
        NodeStatus { version, format, ..NodeStatus::new(NodeId::new(name).unwrap()) }
    }

    fn asked(change: &Change, statuses: &[NodeStatus]) -> Result<(), String> {
        check(change, &[PAUSE], statuses.iter().map(|s| (s.node, Some(s))))
    }

    #[test]
    fn a_change_waits_until_every_member_can_read_it() {
        let pause = Change::Pause { paused: true, because: Because::default() };
        let refused = asked(&pause, &[node("n1", 2), node("n2", 1)]).unwrap_err();
        let expected =
            "n2 runs Quorate 0.1.0, which does not support `pause`. Upgrade n2, then try again";
        assert_eq!(refused, expected);
        assert_eq!(asked(&pause, &[node("n1", 2), node("n2", 3)]), Ok(()));
        assert_eq!(asked(&Change::Noop, &[node("n1", 1)]), Ok(()));
    }

    #[test]
    fn backups_need_format_2_of_members_and_of_hosts_that_join() {
        let mut document = Document::default();
        let set = |document: &Document| Change::SetDocument {
            expect_version: 1,
            document: document.clone(),
        };
        assert!(needed(&set(&document), FEATURES).is_none());
        document.archive.to = Some("/mnt/backups".to_owned());
        assert_eq!(needed(&set(&document), FEATURES).map(|f| f.format), Some(2));

        let mut state = State::default();
        let n4 = NodeId::new("n4").unwrap();
        assert_eq!(check_joining(&state, FEATURES, n4, 1), Ok(()));
        // A host gets former versions of the document, too.
        for (version, document) in [(1, document), (2, Document::default())] {
            state.documents.push_back(DocumentVersion {
                version,
                at: 0,
                document: document.into(),
            });
        }
        assert_eq!(check_joining(&state, FEATURES, n4, 2), Ok(()));
        let refused = check_joining(&state, FEATURES, n4, 1).unwrap_err();
        let expected = "n4 runs an older Quorate, which does not support `archive` in the \
             cluster document. Install the other nodes' version on n4, then join again with the \
             same join token";
        assert_eq!(refused, expected);
    }

    #[test]
    fn alerts_and_the_drill_of_regions_need_format_3() {
        let format = |change| needed(&change, FEATURES).map(|feature| feature.format);
        let conductor = NodeId::new("n1").unwrap();
        let begin = |drill| Change::BeginDrill { drill, conductor, until: 0 };
        assert_eq!(format(begin(Drill::RegionCut)), Some(3));
        assert_eq!(format(begin(Drill::Partition)), None);
        // An operator can silence an alert before the cluster is a region.
        let rule = Some(Rule::RegionLag);
        assert_eq!(format(Change::EndSilence { rule, subject: None }), Some(3));
    }

    #[test]
    fn settings_that_older_releases_own_need_a_newer_format() {
        let format = |name: &str| {
            let mut document = Document::default();
            document.postgresql.insert(name.to_owned(), "10".to_owned());
            needed(&Change::SetDocument { expect_version: 1, document }, FEATURES).map(|f| f.format)
        };
        assert_eq!((format("max_wal_senders"), format("max_connections")), (Some(5), None));
        assert_eq!(format("wal_receiver_timeout"), Some(19));
    }

    #[test]
    fn defaults_need_format_17() {
        let document = toml::from_str("[defaults]\nsized = true").unwrap();
        let change = Change::SetDocument { expect_version: 1, document };
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(17));
    }

    #[test]
    fn a_failback_needs_format_20() {
        let document = toml::from_str("failback_after_ms=0").unwrap();
        let change = Change::SetDocument { expect_version: 1, document };
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(20));
    }

    #[test]
    fn a_budget_for_replay_and_a_rate_for_clones_need_format_18() {
        for text in ["replay_budget_ms=0", "defaults.replay_budget_ms=3000", "clone_max_rate_mb=9"]
        {
            let document = toml::from_str(text).unwrap();
            let change = Change::SetDocument { expect_version: 1, document };
            assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(18), "{text}");
        }
    }

    #[test]
    fn only_tables_and_keys_with_newer_parts_need_format_11() {
        use crate::tables::{Scope, Table, TableKind};
        let format = |change| needed(&Change::Tables { change }, FEATURES).map(|f| f.format);
        let create = |table| {
            format(TablesChange::Create {
                name: "t".into(),
                table: Box::new(table),
                layout: 0,
                sets: vec![],
            })
        };
        let old = Table { kind: TableKind::Conditional, n: 3, w: 2, r: 2, ..Table::default() };
        assert_eq!(create(Table { last_index: 1, ..old.clone() }), Some(11));
        assert_eq!(create(Table { r: 1, ..old.clone() }), Some(11));
        assert_eq!(create(old), Some(4));
        let (mut state, scope) = (State::default(), Scope { read_only: true, tables: vec![] });
        let key = TablesChange::AddLimitedKey { id: "k".into(), name: "k".into(), scope };
        state.tables.apply(0, &key).unwrap();
        assert_eq!((format(key), in_use(&state)), (Some(11), 11));
    }

    #[test]
    fn packed_sets_need_format_5_of_members_and_of_hosts_that_join() {
        let change = Change::Tables { change: TablesChange::PackSets };
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(5));
        let mut state = State::default();
        state.tables.apply(0, &TablesChange::PackSets).unwrap();
        assert_eq!(in_use(&state), 5);
        assert!(check_joining(&state, FEATURES, NodeId::new("n4").unwrap(), 4).is_err());
    }

    #[test]
    fn quorum_tables_need_format_4_of_members_and_of_hosts_that_join() {
        let change = Change::Tables { change: TablesChange::Serve { on: true } };
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(4));
        let mut state = State::default();
        state.apply(&crate::Command { at: 0, change });
        assert_eq!(in_use(&state), 4);
        assert!(check_joining(&state, FEATURES, NodeId::new("n4").unwrap(), 3).is_err());
    }

    #[test]
    fn a_new_folder_needs_format_5_of_members_and_of_hosts_that_join() {
        let change = crate::state::ArchiveChange::Move { suffix: "0a".to_owned() };
        let change = Change::Archive { change };
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(5));
        let mut state = State::default();
        state.apply(&crate::Command { at: 0, change });
        assert_eq!(in_use(&state), 5);
        assert!(check_joining(&state, FEATURES, NodeId::new("n4").unwrap(), 4).is_err());
    }

    #[test]
    fn a_follower_needs_format_8_of_members_and_of_hosts_that_join() {
        use crate::state::{LeadChange, Partner, Source};
        let change =
            LeadChange::Follow { source: Source::Cluster(Partner::default()), number: 0 }.into();
        assert_eq!(needed(&change, FEATURES).map(|feature| feature.format), Some(8));
        let mut state = State::default();
        state.apply(&crate::Command { at: 0, change });
        assert_eq!(in_use(&state), 8);
        assert!(check_joining(&state, FEATURES, NodeId::new("n4").unwrap(), 7).is_err());
    }

    #[test]
    fn only_a_webhook_with_headers_needs_format_13() {
        let old = serde_json::json!({
            "name": "s", "revision": 0, "generation": 0, "id": 1, "database": "d", "tables": [],
            "messages": [], "has_snapshots": true, "format": "quorate", "token_hash": "",
            "budget": { "owner": "o", "consumer": "c", "max_bytes": 1, "drop": "auto" },
            "webhook": { "url": "u", "secret": "s" }, "stage": "dropping",
        });
        let mut stream: Stream = serde_json::from_value(old.clone()).unwrap();
        assert_eq!(serde_json::json!(stream.webhook), old["webhook"]);
        let format = |stream: &Stream| {
            let (stream, term, because) = (stream.clone(), Default::default(), Because::default());
            let change = crate::streams::StreamChange {
                term,
                stream,
                removes: false,
                in_upgrade: false,
                because,
            };
            needed(&Change::Stream { change: Box::new(change) }, FEATURES).map(|it| it.format)
        };
        assert_eq!(format(&stream), Some(10));
        stream.webhook.as_mut().unwrap().headers.push(crate::Secret("a: b".to_owned()));
        assert_eq!(format(&stream), Some(13));
        let mut state = State::default();
        state.streams.insert("s".to_owned(), stream);
        assert_eq!(in_use(&state), 13);
        assert!(check_joining(&state, FEATURES, NodeId::new("n4").unwrap(), 12).is_err());
    }

    #[test]
    fn each_newer_setting_of_logins_needs_format_14() {
        let format = |gateway: &str| {
            let document = toml::from_str(&format!("[gateway]\n{gateway}")).unwrap();
            needed(&Change::SetDocument { expect_version: 1, document }, FEATURES).map(|f| f.format)
        };
        let of_rule = |rule: &str| format(&format!("[[gateway.access]]\n{rule}"));
        assert_eq!(of_rule("action = 'trust'\ntls = 'certificate'\naddress = ['local']"), None);
        for action in ["scram", "peer", "ldap"] {
            assert_eq!(of_rule(&format!("action = '{action}'")), Some(14), "{action}");
        }
        let of_rules = "database_regex = ['a'];database_is = 'sameuser';role_regex = ['a'];\
            member_of = ['a'];address = ['socket'];tls = 'off';client_certificate = 'verify-ca';\
            client_name = 'cn';map = 'a';ldap = 'a'";
        for setting in of_rules.split(';') {
            assert_eq!(of_rule(&format!("action = 'reject'\n{setting}")), Some(14), "{setting}");
        }
        let others = "tls_min_version = '1.2';certificate_names = ['a'];client_ca = '';\
            client_crl = '';maps.a = [];ldap.a = {}";
        others.split(';').for_each(|setting| assert_eq!(format(setting), Some(14), "{setting}"));
    }

    #[test]
    fn a_member_that_was_never_heard_may_be_an_old_one() {
        let pause = Change::Pause { paused: true, because: Because::default() };
        let silent = [(NodeId::new("n3").unwrap(), None)];
        let refused = check(&pause, &[PAUSE], silent.into_iter()).unwrap_err();
        assert!(refused.starts_with("n3 has not reported its version"), "{refused}");
        assert_eq!(check(&Change::Noop, &[PAUSE], silent.into_iter()), Ok(()));
    }
}

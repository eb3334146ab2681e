//! Tests that this program reads all data of released programs, and that they can read its data.
//!
//! The code of commit 2612401 wrote `format/1.json`, which never changes: examples of all data that
//! nodes store or exchange as JSON, and the names of all fields and variants in it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::authority::{commit_rule as rule, lease};
use quorate_core::gateway::access;
use quorate_core::settings::SETTINGS;
use quorate_core::{
    alert, authority, backup, because, contract, document, drill, gateway, health, invariant,
    report, role, state, status, validation,
};
use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserializer, Serialize, forward_to_deserialize_any};
use serde_json::Value;

const FORMAT_1: &str = include_str!("format/1.json");

/// Fields and variants that format 1 lacks, apart from the top of the cluster document. Before you add one here:
///
/// - Omit a field while it has its default.
/// - Add a row to `quorate_core::settings::SETTINGS` if users can set it, or to
///   `quorate_core::compatibility::FEATURES` if a change carries it.
/// - Send no new variant in a heartbeat while a member does not read it: such a member ignores the
///   heartbeat and grants no lease.
const NEWER: &[(&str, &str)] = &[
    ("access::AccessRule", "client_certificate"),
    ("access::AccessRule", "client_name"),
    ("access::AccessRule", "database_is"),
    ("access::AccessRule", "database_regex"),
    ("access::AccessRule", "ldap"),
    ("access::AccessRule", "map"),
    ("access::AccessRule", "member_of"),
    ("access::AccessRule", "role_regex"),
    ("access::Action", "ldap"),
    ("access::Action", "peer"),
    ("access::Action", "scram"),
    ("access::TlsNeed", "off"),
    ("alert::Rule", "archive-conflict"),
    ("alert::Rule", "attention"),
    ("alert::Rule", "backup-missing"),
    ("alert::Rule", "node-copied"),
    ("alert::Rule", "page-damaged"),
    ("alert::Rule", "region-attention"),
    ("alert::Rule", "region-clock"),
    ("alert::Rule", "region-lag"),
    ("alert::Rule", "restore-failed"),
    ("alert::Rule", "wraparound"),
    ("authority::Authority", "inherited"),
    ("authority::Authority", "replacement"),
    ("authority::Authority", "version"),
    ("authority::Switchover", "to_follower"),
    ("backup::ArchiveSpec", "encrypt_to"),
    ("backup::ArchiveSpec", "every_ms"),
    ("backup::ArchiveSpec", "second"),
    ("backup::ArchiveSpec", "to"),
    ("backup::Archived", "end"),
    ("backup::Archived", "error"),
    ("backup::Archived", "gap"),
    ("backup::Archived", "is_gap_open"),
    ("backup::Archived", "read_error"),
    ("backup::Archived", "since_ms"),
    ("backup::Archived", "timeline"),
    ("backup::BackupSpec", "at"),
    ("backup::BackupSpec", "drill"),
    ("backup::BackupSpec", "from"),
    ("backup::BackupSpec", "keep_days"),
    ("backup::BackupSpec", "keep_monthly"),
    ("backup::BackupSpec", "keep_weekly"),
    ("backup::BackupSpec", "keep_yearly"),
    ("backup::BackupSpec", "max_rate_mb"),
    ("backup::BackupSpec", "threads"),
    ("backup::Gap", "from"),
    ("backup::Gap", "to"),
    ("drill::Drill", "bad-page"),
    ("drill::Drill", "region-cut"),
    ("drill::Drill", "restore-second"),
    ("drill::Measures", "page"),
    ("drill::Measures", "region"),
    ("drill::Measures", "restore"),
    ("drill::Targets", "archive_lag_ms"),
    ("drill::Targets", "restore_ms"),
    ("gateway::Consistency", "fresh"),
    ("gateway::Gateway", "application_name_add_host"),
    ("gateway::Gateway", "certificate_names"),
    ("gateway::Gateway", "chosen"),
    ("gateway::Gateway", "client_ca"),
    ("gateway::Gateway", "client_crl"),
    ("gateway::Gateway", "drain_ms"),
    ("gateway::Gateway", "drain_notice_ms"),
    ("gateway::Gateway", "ldap"),
    ("gateway::Gateway", "maps"),
    ("gateway::Gateway", "stateful_functions"),
    ("gateway::Gateway", "stateless_functions"),
    ("gateway::Gateway", "tls_min_version"),
    ("gateway::PoolMode", "direct"),
    ("gateway::PoolRule", "on_lost_work"),
    ("gateway::PoolSpec", "on_lost_work"),
    ("health::Beat", "lease_ms"),
    ("health::BeatAnswer", "lease_ms"),
    ("slots::GapCause", "forced_lead"),
    ("slots::GapCause", "upgrade"),
    ("state::Change", "allow_unfit"),
    ("state::Change", "apply_file"),
    ("state::Change", "archive"),
    ("state::Change", "ca"),
    ("state::Change", "drain"),
    ("state::Change", "lead"),
    ("state::Change", "maintain"),
    ("state::Change", "put_copy"),
    ("state::Change", "put_shards"),
    ("state::Change", "put_upgrade"),
    ("state::Change", "replace"),
    ("state::Change", "scrub"),
    ("state::Change", "set_baseline"),
    ("state::Change", "stream"),
    ("state::Change", "switch_version"),
    ("state::Change", "tables"),
    ("state::State", "applied_file"),
    ("state::State", "archive"),
    ("state::State", "baseline"),
    ("state::State", "ca_rotation"),
    ("state::State", "copies"),
    ("state::State", "drained"),
    ("state::State", "has_overlapped"),
    ("state::State", "lead"),
    ("state::State", "maintenance"),
    ("state::State", "scrubs"),
    ("state::State", "shards"),
    ("state::State", "streams"),
    ("state::State", "tables"),
    ("state::State", "upgrade"),
    ("status::NodeStatus", "age_ms"),
    ("status::NodeStatus", "anchor_restart_ms"),
    ("status::NodeStatus", "backups"),
    ("status::NodeStatus", "copying"),
    ("status::NodeStatus", "damage"),
    ("status::NodeStatus", "drain"),
    ("status::NodeStatus", "format"),
    ("status::NodeStatus", "nested_sessions"),
    ("status::NodeStatus", "ready_slots"),
    ("status::NodeStatus", "symptoms"),
    ("status::Surrender", "end"),
    ("status::SurrenderReason", "unfit"),
    ("status::SurrenderReason", "wrong_tail"),
    ("status::Vitals", "altered"),
    ("status::Vitals", "failing_statements"),
    ("status::Vitals", "findings"),
    ("status::Vitals", "fitness"),
    ("status::Vitals", "host"),
    ("status::Vitals", "load_percent"),
    ("status::Vitals", "maintenance_due"),
    ("status::Vitals", "missing_libraries"),
    ("status::Vitals", "refused_copies"),
    ("status::Vitals", "sessions_sampled"),
    ("status::Vitals", "tls"),
    ("status::Vitals", "wraparound"),
    ("status::WriterStatus", "archived"),
    ("status::WriterStatus", "coverage"),
    ("status::WriterStatus", "folder"),
    ("status::WriterStatus", "region"),
    ("status::WriterStatus", "replay"),
    ("status::WriterStatus", "second"),
    ("status::WriterStatus", "writes_stopped"),
];

#[test]
fn data_of_format_1_is_read_whole_and_written_the_same() {
    let written: BTreeMap<String, Value> = serde_json::from_str(FORMAT_1).unwrap();
    rewrite::<document::Document>(&written["documents"]);
    rewrite::<state::State>(&written["states"]);
    rewrite::<state::Command>(&written["commands"]);
    rewrite::<state::Answer>(&written["answers"]);
    rewrite::<health::Beat>(&written["beats"]);
    rewrite::<health::BeatAnswer>(&written["beat_answers"]);
}

fn rewrite<T: Serialize + DeserializeOwned>(examples: &Value) {
    for example in examples.as_array().unwrap() {
        let read: T = serde_json::from_value(example.clone()).unwrap();
        let written = serde_json::to_value(read).unwrap();
        assert_eq!(difference("", Some(example), Some(&written)), None);
    }
}

/// The first place where format 1 and this program wrote different values, or only one wrote any.
fn difference(path: &str, old: Option<&Value>, new: Option<&Value>) -> Option<String> {
    match (old, new) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let names = a.keys().chain(b.keys());
            names.into_iter().find_map(|n| difference(&format!("{path}.{n}"), a.get(n), b.get(n)))
        }
        _ => (old != new).then(|| format!("{path}: {old:?} in format 1, {new:?} now")),
    }
}

#[test]
fn new_fields_and_variants_are_listed() {
    let written: Value = serde_json::from_str(FORMAT_1).unwrap();
    let known: BTreeMap<String, BTreeSet<String>> =
        serde_json::from_value(written["names"].clone()).unwrap();
    let declared = SETTINGS.iter().filter(|it| it.format > 1 && !it.path.contains('.'));
    let newer = NEWER.iter().copied().chain(declared.map(|it| ("document::Document", it.path)));
    let newer = BTreeSet::from_iter(newer.map(|(of, name)| (of.to_owned(), name.to_owned())));
    let now = names_now();
    let now =
        now.iter().flat_map(|(of, names)| names.iter().map(|n| ((*of).to_owned(), n.clone())));
    let old =
        known.into_iter().flat_map(|(of, names)| names.into_iter().map(move |n| (of.clone(), n)));
    let (now, old): (BTreeSet<_>, BTreeSet<_>) = (now.collect(), old.collect());
    // The notes were a local file, which the anchor slot does not need.
    let lost: Vec<_> = old.difference(&now).filter(|(of, _)| of != "slots::CarryNote").collect();
    assert!(lost.is_empty(), "fields or variants of format 1 are gone: {lost:?}");
    let new: BTreeSet<_> = now.difference(&old).cloned().collect();
    assert_eq!(new, newer, "fields or variants are new: NEWER says what to do");
}

/// Fields of every struct and variants of every enum that nodes store or exchange, by type. `Alert`
/// and `Validated` are missing, because serde does not name the fields of types that it flattens.
fn names_now() -> BTreeMap<&'static str, BTreeSet<String>> {
    /// Some types had other names in format 1.
    mod slots {
        pub(super) use quorate_core::slots::{SlotsSummary as SlotsWord, *};
    }
    macro_rules! names {
        ($($type:ty),* $(,)?) => { [$((stringify!($type), names::<$type>())),*].into() };
    }
    names![
        // The cluster document.
        document::Document,
        document::Timing,
        document::Level,
        document::NodeSpec,
        role::Role,
        contract::ContractSpec,
        contract::Action,
        drill::Targets,
        gateway::Gateway,
        gateway::Tls,
        gateway::Consistency,
        gateway::ReadFrom,
        gateway::SynchronousCommit,
        gateway::PoolSpec,
        gateway::PoolMode,
        gateway::PoolRule,
        access::AccessRule,
        access::TlsNeed,
        access::Action,
        slots::SlotSpec,
        slots::DropPolicy,
        slots::DiskSpec,
        validation::ValidationSpec,
        backup::ArchiveSpec,
        backup::BackupSpec,
        // The replicated state, and its changes.
        state::State,
        state::Node,
        state::NodeKind,
        state::CertificateAuthority,
        state::DocumentVersion,
        state::Event,
        state::About,
        state::Command,
        state::Change,
        state::Answer,
        authority::Authority,
        authority::Phase,
        authority::Reign,
        authority::Switchover,
        rule::Rule,
        rule::Policy,
        report::Report,
        report::Position,
        because::Because,
        alert::Alerts,
        alert::Key,
        alert::Rule,
        alert::Severity,
        alert::Silence,
        drill::Drill,
        drill::Running,
        drill::Record,
        drill::Outcome,
        drill::Measures,
        drill::Check,
        slots::SlotRecord,
        slots::SlotChange,
        slots::Gap,
        slots::GapCause,
        slots::Origin,
        // Heartbeats.
        health::Beat,
        health::BeatAnswer,
        health::LogEnd,
        lease::VotersVersion,
        status::NodeStatus,
        status::Doing,
        status::Surrender,
        status::SurrenderReason,
        status::ServerStatus,
        status::Archive,
        status::Replay,
        status::OpenTransaction,
        status::WriterStatus,
        backup::Archived,
        backup::Gap,
        status::StandbyLink,
        status::Lag,
        status::Hearing,
        status::Vitals,
        invariant::Invariant,
        slots::SlotsWord,
        slots::Trouble,
        slots::Level,
        slots::Next,
        slots::Carried,
        slots::CarryStage,
        slots::DiskStanding,
        slots::Disk,
        slots::DiskLevel,
    ]
}

/// Collects the names that a type would read, and gives it no data.
struct Spy<'a>(&'a mut BTreeSet<String>);

impl<'de> Deserializer<'de> for Spy<'_> {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("nothing"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend(fields.iter().map(|f| (*f).to_owned()));
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend(variants.iter().map(|v| (*v).to_owned()));
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

fn names<T: DeserializeOwned>() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    assert!(T::deserialize(Spy(&mut found)).is_err());
    assert!(!found.is_empty(), "{} has no names", std::any::type_name::<T>());
    found
}

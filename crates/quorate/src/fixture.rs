//! A made-up cluster status, for tests of its texts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_agent::cluster_status::{ClusterStatus, Member};
use quorate_core::authority::{Authority, Phase};
use quorate_core::backup::{Archived, BackupId, Coverage, Standing};
use quorate_core::candidates::Candidate;
use quorate_core::document::NodeSpec;
use quorate_core::drill::LastRestore;
use quorate_core::region::{PeerReport, RegionStage, RegionSummary, RegionsSpec};
use quorate_core::role::Role;
use quorate_core::state::{Node, NodeKind};
use quorate_core::status::{Doing, NodeStatus, ServerStatus, StandbyLink, WriterStatus};
use quorate_core::{Because, Lsn, NodeId, Policy, Rule, Term};

pub(crate) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub(crate) fn nodes(names: &[&str]) -> BTreeSet<NodeId> {
    names.iter().map(|n| node(n)).collect()
}

pub(crate) fn member(name: &str, doing: Doing, zone: &str) -> Member {
    let server = ServerStatus {
        flushed: Lsn(1 << 30),
        replayed: Lsn(1 << 30),
        reads: doing == Doing::Following,
        ..ServerStatus::default()
    };
    let status = NodeStatus { doing, server: Some(server), ..NodeStatus::new(node(name)) };
    Member {
        node: Node {
            kind: NodeKind::Data,
            link: String::new(),
            gateway: String::new(),
            web: String::new(),
            zone: zone.to_owned(),
        },
        role: Role::Ha,
        contract: NodeSpec::default().contract(),
        lag: None,
        late_because: None,
        lately: None,
        heard_ms: Some(10),
        gone: false,
        status: Some(status),
    }
}

pub(crate) fn candidate(name: &str, eligible: bool, because: &str) -> Candidate {
    Candidate { node: node(name), eligible, because: because.to_owned() }
}

/// A healthy cluster: n1 is the writer, n2 and n3 are standbys, each in its own zone.
pub(crate) fn good() -> ClusterStatus {
    let mut members: BTreeMap<NodeId, Member> = [
        (node("n1"), member("n1", Doing::Writing, "a")),
        (node("n2"), member("n2", Doing::Following, "b")),
        (node("n3"), member("n3", Doing::Following, "c")),
    ]
    .into();
    let link = StandbyLink::default();
    let writer = WriterStatus {
        term: Term(3),
        serving: true,
        standbys: [(node("n2"), link), (node("n3"), link)].into(),
        ..WriterStatus::default()
    };
    if let Some(status) = members.get_mut(&node("n1")).and_then(|m| m.status.as_mut()) {
        status.writer = Some(writer);
    }
    let cohort = nodes(&["n1", "n2", "n3"]);
    let rule = Rule { generation: 4, cohort, policy: Policy::Copies(2) };
    ClusterStatus {
        cluster_id: "c".to_owned(),
        me: node("n1"),
        at: 0,
        term: Term(3),
        phase: Phase::Serving,
        writer: Some(node("n1")),
        leader: Some(node("n2")),
        voters: nodes(&["n1", "n2", "n3"]),
        paused: false,
        because: Because::new("serving", "n1 writes in term 3"),
        document_version: 1,
        authority: Authority { rules: vec![rule], ..Authority::default() },
        candidates: vec![candidate("n2", true, "follows"), candidate("n3", true, "follows")],
        warnings: Vec::new(),
        breaches: Vec::new(),
        alerts: Vec::new(),
        backups: None,
        region: None,
        nodes: members,
    }
}

/// An archive with two backups, one of which a drill has restored.
pub fn backups() -> Standing {
    let (since, newest) = (Some(1_797_733_838_000), Some(BackupId::at(1_797_820_200)));
    let coverage = Coverage { listed: 0, since, newest, bytes: 2 << 30, backups: 2 };
    let (timeline, end) = (quorate_core::TimelineId(2), quorate_core::Lsn(1 << 32));
    let sentence = "passed: 2.0 GB restored in 41.0 s".to_owned();
    Standing {
        coverage: Some(coverage),
        archived: Some(Archived { timeline, end, since_ms: 700, error: None, gap: None }),
        drill: Some(LastRestore { at: 0, passed: true, took_ms: Some(41_000), sentence }),
        ..Standing::default()
    }
}

/// The healthy region us, with the peers ap and eu.
pub(crate) fn region() -> RegionSummary {
    let peer = |lag_ms| PeerReport {
        lag_ms: Some(lag_ms),
        clock_ahead_ms: Some(-3),
        compared_at: Some(1_799_999_700_000),
        ..PeerReport::default()
    };
    let peers = [("ap".to_owned(), peer(1200)), ("eu".to_owned(), peer(400))].into();
    let (name, stage) = ("us".to_owned(), RegionStage::Active);
    RegionSummary { name, stage, peers, ..RegionSummary::default() }
}

/// `[regions]` of [`region`].
pub(crate) fn regions_spec() -> RegionsSpec {
    let text = r#"
        name = "us"
        database = "shop"
        peers = ["ap", "eu"]
        tables."public.orders" = { writes = "owner", owner = "region" }
        tables."public.profiles" = { writes = "anywhere", conflict = "latest" }"#;
    toml::from_str(text).unwrap()
}

/// Quorum tables in trouble: n2 copies items, and n3 is away.
pub(crate) fn tables() -> quorate_tables::status::Status {
    use quorate_core::tables::{Step, TableKind};
    use quorate_tables::status::{Hints, NodeStatus, Progress, Report, Status, TableStatus};
    let (kind, items, bytes) = (TableKind::KeepAll, 120_000, 4 << 30);
    let carts = TableStatus { kind, n: 3, w: 2, r: 1, sloppy: true, down: 1, items, bytes };
    let first = Report {
        address: Some("10.0.0.1:8000".to_owned()),
        stored: [(1, (items, bytes))].into(),
        hints: [(node("n3"), Hints { count: 5200, bytes: 900_000 })].into(),
        ..Report::default()
    };
    let second =
        Report { copying: Some(Progress { bytes: 1 << 30, total: bytes }), ..Report::default() };
    let nodes = [("n1", Some(first)), ("n2", Some(second)), ("n3", None)];
    Status {
        serving: true,
        step: Step::Copy,
        awaited: vec![node("n2")],
        tables: [("carts".to_owned(), carts)].into(),
        nodes: nodes
            .map(|(name, report)| (node(name), NodeStatus { partitions: 256, report }))
            .into(),
        keys: [("shop".to_owned(), "QK00".to_owned())].into(),
        problems: vec![
            "n3 does not answer for quorum tables: start n3, or run `quorate remove n3`".to_owned(),
        ],
    }
}

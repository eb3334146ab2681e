use std::fmt::Write as _;

use expect_test::expect;
use quorate_core::Because;
use quorate_core::alert::{Condition, RULES, Rule, WITHOUT_ALERT};
use quorate_core::authority::Phase;
use quorate_core::finding::Severity;
use quorate_core::status::NodeStatus;
use quorate_fixture::{healthy, judged, node};

use super::*;
use crate::metrics::{Snapshot, exposition};
use crate::page::fixture::picture;

/// The top of the page of a healthy cluster after a change.
fn top(change: impl FnOnce(&mut ClusterStatus)) -> String {
    let mut status = healthy();
    change(&mut status);
    let verdict = verdict(&Picture { status: judged(status), ..picture() });
    let lines = verdict.troubles.iter().map(|t| format!("{}: {}\n", t.level.word(), t.text));
    format!("{}\n{}", verdict.sentence, lines.collect::<String>())
}

fn member<'a>(status: &'a mut ClusterStatus, name: &str) -> &'a mut Member {
    status.nodes.get_mut(&node(name)).unwrap()
}

fn said<'a>(status: &'a mut ClusterStatus, name: &str) -> &'a mut NodeStatus {
    member(status, name).status.as_mut().unwrap()
}

#[test]
fn a_healthy_cluster_has_no_troubles() {
    assert_eq!(top(|_| {}), "All is well: n1 writes, n2 and n3 stream.\n");
}

#[test]
fn the_headline_is_not_green_without_evidence() {
    expect![[r#"
        n1 is the writer, but it is not confirmed that commits succeed: n1 has no recent sample of its sessions.
    "#]]
    .assert_eq(&top(|status| said(status, "n1").vitals.sessions_sampled = false));
}

#[test]
fn the_headline_says_what_clients_see() {
    let with = |finding: Finding| top(|status| said(status, "n1").vitals.findings.push(finding));
    let blocked = Finding::new("database", "clients-blocked", "…").about("n2/4711");
    assert!(with(blocked).starts_with("Clients wait for a lock on n2.\n"));
    let stopped = Finding::new("slots", "writes-stopped", "…").critical();
    assert!(with(stopped).starts_with("Writes fail on n1, because a disk is almost full.\n"));
}

#[test]
fn a_note_does_not_hide_that_there_is_no_standby() {
    let text = top(|status| {
        let n1 = node("n1");
        status.nodes.retain(|name, _| *name == n1);
        status.voters = [n1].into();
        status.authority.rules[0].policy = quorate_core::Policy::Copies(1);
        let note = Finding::new("cluster", "drill", "a drill runs").severity(Severity::Info);
        said(status, "n1").vitals.findings.push(note);
    });
    assert!(
        text.starts_with("All is well: n1 writes. There is no standby. There is one"),
        "{text}"
    );
}

#[test]
fn a_problem_of_a_subsystem_on_another_node_changes_the_headline() {
    let broken = Finding::new("tables", "tables-unavailable", "requests fail").critical();
    expect![[r#"
        n1 writes, but there is one critical problem.
        critical: requests fail
    "#]]
    .assert_eq(&top(|status| said(status, "n3").vitals.findings.push(broken)));
}

#[test]
fn a_missing_writer_comes_before_warnings() {
    expect![[r#"
        No node takes writes: an election is under way.
        critical: n1 knows no serving writer: term 4: not enough promises. See `quorate alerts runbook writer-down`
        warning: automation is paused: no node takes over from a failed writer. Run `quorate resume`
    "#]].assert_eq(&top(|status| {
        (status.phase, status.writer, status.paused) = (Phase::Electing, None, true);
        status.because = Because::new("R5", "term 4: not enough promises");
    }));
}

#[test]
fn a_node_that_is_cut_off_names_no_writer() {
    expect![[r#"
        This node is cut off, and does not know which node takes writes.
        critical: n2 knows no serving writer: n2 cannot reach a majority of the voters. See `quorate alerts runbook writer-down`
        critical: n2 cannot reach n1 and n3. No client can write and Quorate sends no other alert, unless the unreachable voters choose a coordinator. See `quorate alerts runbook no-majority`
        warning: n1 has sent no heartbeat for 20 s. See `quorate alerts runbook node-down`
        warning: n3 has sent no heartbeat for 20 s. See `quorate alerts runbook node-down`
    "#]].assert_eq(&top(|status| {
        (status.me, status.writer, status.leader) = (node("n2"), None, None);
        ["n1", "n3"].into_iter().for_each(|name| member(status, name).heard_ms = Some(25_000));
    }));
}

#[test]
fn a_node_that_takes_over_shows_its_progress() {
    expect![[r#"
        No node takes writes: n1 is elected, but does not serve yet.
        critical: n1 knows no serving writer: n1 won the election for term 3, but does not serve yet. Cause: waiting for the term's first commit. See `quorate alerts runbook writer-down`
    "#]].assert_eq(&top(|status| {
        status.phase = Phase::Granted;
        let n1 = said(status, "n1");
        (n1.doing, n1.writer) = (Doing::Opening, None);
        n1.because = Because::new("R10", "waiting for the term's first commit");
    }));
}

#[test]
fn a_silent_writer_may_be_down_and_a_gone_one_is() {
    let seen_by_n2 = |heard_ms, gone| {
        top(|status| {
            status.me = node("n2");
            let n1 = member(status, "n1");
            (n1.heard_ms, n1.gone) = (Some(heard_ms), gone);
        })
    };
    expect![[r#"
        Probably no node takes writes: the writer n1 is silent.
        critical: n2 knows no serving writer: n1 has sent no heartbeat for 3 s. See `quorate alerts runbook writer-down`
        warning: n1 has sent no heartbeat for 3 s. See `quorate alerts runbook node-down`
    "#]].assert_eq(&seen_by_n2(3500, false));
    expect![[r#"
        No node takes writes: the writer n1 is down, and another node should take over.
        critical: n2 knows no serving writer: n1 is gone: its host answers, but Quorate is not running. See `quorate alerts runbook writer-down`
        warning: n1 is gone: its host answers, but Quorate is not running. See `quorate alerts runbook node-down`
    "#]].assert_eq(&seen_by_n2(10, true));
}

/// `quorate status` has the same test in `cli/show.rs`, with the same findings.
#[test]
fn each_finding_has_one_severity_in_the_api_the_page_metrics_and_alerts() {
    let mut table = String::new();
    for finding in quorate_fixture::findings() {
        let Finding { id, subject, severity, .. } = &finding;
        let status = healthy().with_findings(vec![finding.clone()]);
        let api = serde_json::to_value(&status).unwrap();
        assert_eq!(api["findings"][0]["severity"], severity.as_str());
        assert_eq!(api["warnings"][0] == finding.text(), *severity != Severity::Info, "{id}");

        let page = verdict(&Picture { status: status.clone(), ..picture() });
        let level = if *severity == Severity::Info { "notice" } else { severity.as_str() };
        assert_eq!((page.level.word(), page.troubles[0].level.word()), (level, level), "{id}");
        assert_eq!(page.sentence.starts_with("All is well"), *severity == Severity::Info, "{id}");

        let (gateway, process) = Default::default();
        let metrics = exposition(
            &Snapshot { status, gateway, events: 0, raft_timeouts: Vec::new(), process },
            |_, _| Ok(()),
        );
        let series = format!("{{id={id:?},subject={subject:?},severity=\"{severity}\"}} 1.0");
        assert!(metrics.unwrap().contains(&format!("quorate_finding{series}")), "{series}");

        let alert = Condition::of(&finding).map(|(key, condition)| {
            assert_eq!(condition.severity, *severity);
            assert!(*severity <= key.rule.definition().severity, "{id} exceeds its rule");
            key.to_string()
        });
        writeln!(table, "{id:22}{severity:10}{}", alert.as_deref().unwrap_or("no alert")).unwrap();
    }
    expect![[r#"
        alter-system          warning   attention/alter-system
        archive-behind        warning   archive-behind/n1
        archive-conflict      critical  archive-conflict
        automation-paused     warning   automation-paused
        backup-missing        critical  backup-missing
        backup-unscheduled    info      no alert
        certificate-expiry    warning   certificate-expiry/n2
        certificate-expiry    critical  certificate-expiry/n1
        clock                 warning   clock/n3
        cluster-degraded      warning   cluster-degraded
        commits-wait          critical  commits-wait
        consensus-behind      warning   attention/n3/consensus-behind
        disk                  warning   disk/n2
        disk                  critical  disk/n1
        disk-failed           critical  attention/n2/disk-failed
        disk-slow             warning   attention/n3/disk-slow
        even-voters           warning   even-voters
        gateway-closed        warning   attention/n2/gateway-closed
        host-overloaded       warning   attention/n2/host-overloaded
        lag-over-contract     warning   lag-over-contract/n3
        large-packets-lost    warning   attention/n1/n3/large-packets-lost
        line-slow             warning   attention/n1/n2/line-slow
        missing-libraries     warning   attention/n2/missing-libraries
        more-slots            warning   no alert
        no-candidate          warning   no alert
        no-coordinator        warning   no alert
        no-majority           critical  no-majority
        node-copied           warning   node-copied/n3
        node-down             warning   node-down/n1
        node-stalled          warning   attention/n3/node-stalled
        packet-loss           warning   attention/n1/n2/packet-loss
        page-damaged          critical  page-damaged/n2
        postgres-slow         warning   attention/n1/postgres-slow
        region-attention      warning   region-attention/parked
        region-attention      critical  region-attention/removed
        region-clock          warning   region-clock/eu
        region-lag            warning   region-lag/eu
        replication-broken    warning   replication-broken/n4
        restart-pending       warning   no alert
        restore-failed        critical  restore-failed
        settings-kept         warning   no alert
        slot-gap              critical  slot-gap/cdc
        slot-near-budget      warning   slot-near-budget/near
        slot-over-budget      critical  slot-over-budget/over
        slot-unknown          warning   slot-unknown/unknown
        statements-fail       warning   attention/n2/statements-fail
        switchover            info      no alert
        tables-node-problem   warning   attention/n1/tables-node-problem
        tables-node-silent    warning   attention/n3/tables-node-silent
        tables-too-few-nodes  warning   attention/tables-too-few-nodes
        tables-unavailable    critical  attention/tables-unavailable
        too-few-zones         warning   attention/too-few-zones
        two-writers           critical  two-writers/n2/one-writer-per-term
        validation-failed     critical  validation-failed/orders
        version-skew          warning   version-skew
        wraparound            critical  wraparound
        writer-down           critical  writer-down
        writes-stopped        critical  writes-stopped/n1
        zone-loss             warning   attention/zone-loss
    "#]]
    .assert_eq(&table);
}

#[test]
fn the_table_of_findings_is_complete_and_agrees_with_the_runbook() {
    let findings = quorate_fixture::findings();
    let ids: BTreeSet<&str> = findings.iter().map(|finding| finding.id.as_str()).collect();
    let rules = RULES.iter().map(|r| r.rule).filter(|r| !r.is_event() && *r != Rule::Attention);
    for id in rules.map(Rule::as_str).chain(WITHOUT_ALERT) {
        assert!(ids.contains(id), "the fixture lacks {id}");
    }
    let is_attention = |f: &&Finding| Condition::of(f).is_some_and(|c| c.0.rule == Rule::Attention);
    for Finding { id, severity, .. } in findings.iter().filter(is_attention) {
        let runbook = quorate_advisor::runbooks::page(id).unwrap_or_default();
        assert!(runbook.contains(&format!("Severity: {severity}")), "the runbook lacks {id}");
    }
}

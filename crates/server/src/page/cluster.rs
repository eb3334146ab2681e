//! Sections about the nodes: where each gets its WAL, its contract, the candidates for the next
//! writer, and every node's positions.

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{Html, html};
use quorate_advisor::commit_waits::end;
use quorate_advisor::explain::by_number;
use quorate_api::status::{self as operate, ClusterStatus, Member, serving};
use quorate_core::NodeId;
use quorate_core::because::list;
use quorate_core::candidates::Candidate;
use quorate_core::human_readable::bytes;
use quorate_core::lag::Percentiles;
use quorate_core::role::Role;
use quorate_core::state::NodeKind;
use quorate_core::status::{Doing, StandbyLink};

use super::limits::{CANDIDATES_OPEN_MAX, CARDS_FULL_MAX, NODES_FEW_MAX};
use super::verdict::{is_heard, state};
use crate::markup::Head::{Explained, Figure, Text};
use crate::markup::{Level, head, ms, or_dash, plain, prose, sideways, tag, wide};

/// The writer, and below it all other nodes by zone.
pub(super) fn map(status: &ClusterStatus) -> Html {
    let writer = status.writer;
    let mut zones: BTreeMap<&str, Vec<(NodeId, &Member)>> = BTreeMap::new();
    for (name, member) in ordered(status).into_iter().filter(|(n, _)| writer != Some(*n)) {
        zones.entry(&member.node.zone).or_default().push((name, member));
    }
    let many = status.nodes.len() > CARDS_FULL_MAX;
    let few = status.nodes.len() <= NODES_FEW_MAX;
    html! {
        div.map.many[many].few[few] {
            @match writer.and_then(|w| Some((w, status.nodes.get(&w)?))) {
                Some((name, member)) => (writer_card(status, name, member)),
                None => div.card.source.critical {
                    @if status.is_cut_off() {
                        b.name { "Writer unknown" }
                        p.line.soft { (status.why_cut_off()) }
                    } @else {
                        b.name { "No writer" }
                        p.line.soft { "term " (status.term) @if status.led_by_other().is_some() { " · this cluster does not lead" } @else { " · an election is under way" } }
                    }
                },
            }
            ul.zones { @for (zone, members) in &zones {
                li.zone {
                    h3 { @if zone.is_empty() { "No zone" } @else { "Zone " (zone) }
                        @if members.len() > 4 { span.soft { " · " (members.len()) " nodes" } } }
                    @let (healthy, others): (Vec<_>, Vec<_>) =
                        members.iter().partition(|(n, m)| many && is_unremarkable(status, *n, m));
                    ul.cards {
                        @for (name, member) in others { (card(status, name, member, many)) }
                    }
                    (chips(status, &healthy))
                }
            } }
        }
    }
}

fn writer_card(status: &ClusterStatus, name: NodeId, member: &Member) -> Html {
    let (level, word) = state(member);
    let level = if is_heard(status, name) { level } else { Level::Critical };
    let server = member.status.as_ref().and_then(|s| s.server.as_ref());
    html! {
        div class={ "card source " (level.word()) } id={ "node-" (name) } {
            p.line {
                b.name { (name) }
                (plain("writer"))
                (tag(level, word))
                (coordinator(status, name))
            }
            p.line.soft {
                "term " (status.term)
                @if !member.node.zone.is_empty() { " · zone " (member.node.zone) }
                @if let Some(server) = server {
                    @if let Some(timeline) = server.timeline { " · timeline " (timeline) }
                    " · WAL ends at " code { (server.flushed) }
                    @if !server.version.is_empty() { " · PostgreSQL " (server.version) }
                }
            }
        }
    }
}

fn coordinator(status: &ClusterStatus, name: NodeId) -> Html {
    html! {
        @if status.leader == Some(name) {
            span.tag title="The Raft leader, which runs elections" { "coordinator" }
        }
    }
}

/// How far a standby has received the WAL, from the writer or from another standby. `None` if it
/// receives none, or if the writer does not report any more.
fn link(status: &ClusterStatus, name: NodeId) -> Option<StandbyLink> {
    let writer = status.writer.filter(|w| is_heard(status, *w))?;
    let writer = status.nodes.get(&writer)?.status.as_ref()?.writer.as_ref()?;
    let direct = writer.standbys.get(&name).copied();
    direct.or_else(|| upstream(status, name).map(|(_, link)| link))
}

/// The standby that sends this node its WAL, if the writer does not, and how far the node has it.
fn upstream(status: &ClusterStatus, name: NodeId) -> Option<(NodeId, StandbyLink)> {
    status.nodes.get(&name)?.status.as_ref()?.cascaded()
}

/// The same standby, and the bytes of WAL that it has on disk and this node lacks.
fn behind_upstream(status: &ClusterStatus, name: NodeId) -> Option<(NodeId, u64)> {
    let (upstream, link) = upstream(status, name)?;
    let server = status.nodes.get(&upstream)?.status.as_ref()?.server.as_ref()?;
    Some((upstream, server.flushed.bytes_since(link.flushed)))
}

/// Whether a chip is enough for a node: it is healthy, and neither coordinator nor next in line.
fn is_unremarkable(status: &ClusterStatus, name: NodeId, member: &Member) -> bool {
    let well = state(member).0 == Level::Good && status.writer.is_some_and(|w| is_heard(status, w));
    let has_feed = link(status, name).is_some() || member.node.kind == NodeKind::Witness;
    let broken = member.lag.is_some_and(|lag| lag.broken_ms.is_some());
    well && has_feed && !broken && next(status) != Some(name) && status.leader != Some(name)
}

/// Healthy nodes of a large cluster, each with its lag.
fn chips(status: &ClusterStatus, nodes: &[(NodeId, &Member)]) -> Html {
    let chip = |name: NodeId, member: &Member| {
        let witness = member.node.kind == NodeKind::Witness;
        let role = if witness { "witness" } else { member.role.as_str() };
        let lag = member.lag.map(|lag| (ms(lag.replay_ms), bytes(lag.bytes)));
        let title = lag.as_ref().map(|(lag, bytes)| format!("Replication lag: {lag}, {bytes}"));
        html! { li.chip.good id={ "node-" (name) } title=[title] {
            b { (name) }
            @if witness || member.role != Role::Ha { " " span.soft { (role) } }
            @if let Some((by, _)) = upstream(status, name) { " " span.soft { "via " (by) } }
            @if let Some((lag, _)) = lag { " " (lag) }
        } }
    };
    html! { @if !nodes.is_empty() {
        p.soft.healthy { (nodes.len()) " healthy, with replication lag:" }
        ul.chips { @for (name, member) in nodes { (chip(*name, member)) } }
    } }
}

/// The standby that would become the writer if the writer failed now.
fn next(status: &ClusterStatus) -> Option<NodeId> {
    status.candidates.iter().find(|c| c.eligible).map(|c| c.node)
}

/// A node other than the writer. `many`: the cluster is large, so the card leaves out positions.
fn card(status: &ClusterStatus, name: NodeId, member: &Member, many: bool) -> Html {
    let (level, word) = state(member);
    // A standby of a lost writer may still report that it follows.
    let lost = status.writer.is_some_and(|w| !is_heard(status, w));
    let level = if lost { level.max(Level::Notice) } else { level };
    let broken = member.lag.is_some_and(|lag| lag.broken_ms.is_some());
    let worst = if broken { level.max(Level::Warning) } else { level };
    let has_feed = link(status, name).is_some();
    let witness = member.node.kind == NodeKind::Witness;
    let next = next(status) == Some(name);
    let server = member.status.as_ref().and_then(|s| s.server.as_ref());
    html! {
        li class={ "card " (worst.word()) @if !has_feed && !witness { " cut" } }
            id={ "node-" (name) } {
            p.line {
                b.name { (name) }
                (plain(if witness { "witness" } else { member.role.as_str() }))
                (tag(level, word))
                @if next { span.tag title="This node takes over if the writer fails" { "next" } }
                (coordinator(status, name))
            }
            @if !witness { (hop(status, name, member)) }
            @if broken { p.line { (tag(Level::Warning, "contract broken")) } }
            @if !many && !witness { @if let Some(server) = server {
                p.line.soft.positions {
                    "received " code { (server.flushed) } " replayed " code { (server.replayed) }
                }
            } }
        }
    }
}

/// Where a standby gets its WAL, and its lag.
fn hop(status: &ClusterStatus, name: NodeId, member: &Member) -> Html {
    let Some(link) = link(status, name) else { return no_hop(status, member) };
    let missing = end(status).map(|end| end.bytes_since(link.flushed));
    html! {
        p.line.hop {
            span.arrow aria-hidden="true" { "→" }
            span {
                @if let Some((by, missing)) = behind_upstream(status, name) {
                    span.tag title={ (name) " gets its WAL from " (by) ", not from the writer" } {
                        "via " (by) @if missing > 0 { ", " (bytes(missing)) " behind " (by) }
                        @if let Some(hop) = member.lag.and_then(|l| l.hop_ms).filter(|ms| *ms > 0) {
                            ", " (ms(hop)) " later"
                        }
                    } " "
                }
                @if let Some(lag) = member.lag {
                    span title="Replication lag: age and size of the WAL not yet replayed" {
                        "lag " b { @if lag.or_more { "≥" } (ms(lag.replay_ms)) }
                        @if lag.bytes > 0 { ", " (bytes(lag.bytes)) span.more { " to replay" } }
                    }
                } @else if let Some(missing) = missing {
                    span title="WAL the standby has not flushed" { (bytes(missing)) " behind" }
                }
            }
        }
    }
}

/// Why a standby receives no WAL, in the sentence that the standby reported.
fn no_hop(status: &ClusterStatus, member: &Member) -> Html {
    let report = member.status.as_ref().filter(|_| operate::is_heard(member));
    // This rule's sentence only says that the standby follows.
    let why = report.map(|s| &s.because).filter(|b| b.rule != "following");
    let why = why.map(|b| b.sentence.as_str()).filter(|s| !s.is_empty());
    let ready = report.is_some_and(|s| s.doing == Doing::Following)
        && status.writer.is_some_and(|w| is_heard(status, w));
    let line = match (status.writer, why) {
        // Without a writer no standby gets WAL, which needs no mention.
        (None, None) => return html! {},
        (None, Some(why)) => html! { (prose(why)) },
        (Some(_), _) if ready => html! { "waits for WAL" },
        (Some(_), None) => html! { "receives no WAL" },
        (Some(_), Some(why)) => html! { "receives no WAL: " (prose(why)) },
    };
    html! { p.line.hop { span.arrow aria-hidden="true" { "⇢" } span { (line) } } }
}

/// Nodes in the order of their numbers: n2 before n10.
pub(super) fn ordered(status: &ClusterStatus) -> Vec<(NodeId, &Member)> {
    let mut members: Vec<(NodeId, &Member)> = status.nodes.iter().map(|(n, m)| (*n, m)).collect();
    members.sort_by_cached_key(|(name, _)| by_number(*name));
    members
}

/// The purpose, the limit and the lag of each copy, and whether it keeps its contract.
pub(super) fn contracts(status: &ClusterStatus) -> Html {
    let copies = ordered(status).into_iter().filter(|(_, m)| m.node.kind == NodeKind::Data);
    let many = status.nodes.len() > CARDS_FULL_MAX;
    let kept = |name: NodeId, member: &Member| {
        status.writer == Some(name) || member.lag.is_some_and(|lag| lag.broken_ms.is_none())
    };
    let (kept, others): (Vec<_>, Vec<_>) = copies.partition(|(n, m)| many && kept(*n, m));
    let (unknown, others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|(_, m)| many && m.lag.is_none());
    let table = |copies: &[(NodeId, &Member)]| {
        html! { table {
            (head(&[
                Text("Node"), Text("Purpose"), Text("Limit"), Figure("Lag"), Text("Contract"),
                Explained("Last 10 min: 50 · 95 · 99 % · max", LATELY),
            ]))
            tbody { @for (name, member) in copies { (contract(status, *name, member)) } }
        } }
    };
    html! {
        @if !others.is_empty() { (wide("Contracts", &table(&others))) }
        @if !unknown.is_empty() {
            p { "Replication lag unknown: " (list(unknown.iter().map(|(name, _)| name))) "." }
        }
        @if !kept.is_empty() {
            details #contracts-kept {
                summary { (kept.len()) " standbys are within their contracts" } (grouped(&kept))
            }
        }
    }
}

/// Copies grouped by equal contracts, each with its lag.
fn grouped(copies: &[(NodeId, &Member)]) -> Html {
    let mut kinds: BTreeMap<_, Vec<&(NodeId, &Member)>> = BTreeMap::new();
    for copy in copies {
        let contract = &copy.1.contract;
        let kind = (contract.purpose.as_str(), contract.owner.as_str(), contract.words());
        kinds.entry(kind).or_default().push(copy);
    }
    html! { ul { @for ((purpose, owner, limits), copies) in kinds { li {
        (purpose) @if !owner.is_empty() { span.soft { " (" (owner) ")" } } ", " (limits) ": "
        @for (i, (name, member)) in copies.into_iter().enumerate() {
            @if i > 0 { ", " }
            b { (name) } @match member.lag {
                Some(lag) => { " " @if lag.or_more { "≥" } (ms(lag.replay_ms)) }
                None => " (writer)",
            }
        }
    } } } }
}

const LATELY: &str =
    "50th, 95th and 99th percentile and maximum of the replication lag in the last ten minutes";

fn lately(late: Percentiles) -> String {
    [late.p50_ms, late.p95_ms, late.p99_ms, late.max_ms].map(ms).join(" · ")
}

fn contract(status: &ClusterStatus, name: NodeId, member: &Member) -> Html {
    let contract = &member.contract;
    let is_writer = status.writer == Some(name);
    html! { tr {
        th scope="row" data-label="Node" { (name) " " span.soft { (member.role) } }
        td data-label="Purpose" { (contract.purpose)
            @if !contract.owner.is_empty() { span.soft { " (" (contract.owner) ")" } } }
        td data-label="Limit" { (contract.words()) }
        td.n data-label="Lag" { @match member.lag {
            Some(lag) => { @if lag.or_more { "≥" } (ms(lag.replay_ms)) }
            None => "—",
        } }
        td data-label="Contract" {
            @match member.lag {
                _ if is_writer => span.soft { "writer" },
                None => span.soft { "unknown" },
                Some(lag) => @match lag.broken_ms {
                    None => (tag(Level::Good, "kept")),
                    Some(broken) => {
                        (tag(Level::Warning, "broken")) " for " (ms(broken / 1000 * 1000))
                        span.soft { ", action: " (contract.action.as_str().replace('_', " ")) }
                        @if let Some(recovers) =
                            contract.recovers(Duration::from_millis(lag.replay_ms), lag.bytes)
                        { div.evidence { (name) " " (recovers) "." } }
                    }
                }
            }
            @if let Some(cause) = &member.late_because { div.evidence { (prose(&cause.evidence)) } }
        }
        td.n data-label="Last 10 min" {
            (or_dash(member.lately.map(lately)))
        }
    } }
}

/// The standbys in the order in which they would become the writer, and why some cannot.
pub(super) fn candidates(status: &ClusterStatus) -> Html {
    let all: Vec<(usize, &Candidate)> = status.candidates.iter().enumerate().collect();
    let few = all.len() <= CANDIDATES_OPEN_MAX;
    let matters = |c: &Candidate| few || c.eligible || should_be_able(status, c.node);
    let (mut open, mut folded): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, c)| matters(c));
    folded.splice(0..0, open.split_off(open.len().min(CANDIDATES_OPEN_MAX)));
    folded.sort_by_key(|(place, _)| *place);
    let lines = |candidates: &[(usize, &Candidate)]| {
        html! { ol.next { @for (place, candidate) in candidates {
            li value=(place + 1) {
                b.name { (candidate.node) } " "
                @if candidate.eligible { (tag(Level::Good, "can take over")) }
                @else if should_be_able(status, candidate.node) { (tag(Level::Warning, "cannot")) }
                @else { (plain("cannot")) }
                " " span { (candidate.because) }
            }
        } } }
    };
    html! {
        @if status.candidates.is_empty() { p { "There is no standby." } }
        (lines(&open))
        @if !folded.is_empty() {
            details #next-others { summary { (folded.len()) " more" } (lines(&folded)) }
        }
        @if let Some(forecast) = status.forecast_words() { p { "Forecast: " (forecast) "." } }
        @if status.paused {
            p {
                (tag(Level::Warning, "automation is paused"))
                " No standby takes over until you resume automation."
            }
        }
    }
}

/// Whether a standby's role is to take over. If it cannot, the page shows a warning.
fn should_be_able(status: &ClusterStatus, node: NodeId) -> bool {
    status.nodes.get(&node).is_some_and(|m| m.role == Role::Ha)
}

/// All nodes with their last reports.
pub(super) fn nodes(status: &ClusterStatus) -> Html {
    let table = html! { table {
        (head(&[
            Text("Node"), Text("State"), Figure("Timeline"), Figure("WAL end"),
            Figure("Replayed"), Explained("Promised", "The node has promised to follow no writer of an earlier term"),
            Explained("Disk", "Duration of the node's last disk probe"), Text("Version"),
            Text("Reason"),
        ]))
        tbody { @for (name, member) in ordered(status) { (node(status, name, member)) } }
    } };
    // On phones, one card for each row would make the page of a large cluster too long.
    match status.nodes.len() > CARDS_FULL_MAX {
        true => sideways("Every node", &table),
        false => wide("Every node", &table),
    }
}

fn node(status: &ClusterStatus, name: NodeId, member: &Member) -> Html {
    let (level, word) = state(member);
    let report = member.status.as_ref();
    let server = report.and_then(|s| s.server.as_ref());
    let is_writer = serving(status) == Some(name);
    let label = |text| (status.nodes.len() <= CARDS_FULL_MAX).then_some(text);
    html! { tr {
        th scope="row" data-label=[label("Node")] { (name) @if is_writer { " " (plain("writer")) } }
        td data-label=[label("State")] { (tag(level, word)) }
        td.n data-label=[label("Timeline")] { (or_dash(server.and_then(|s| s.timeline))) }
        td.n data-label=[label("WAL end")] { code { (or_dash(server.map(|s| s.flushed))) } }
        td.n data-label=[label("Replayed")] { code { (or_dash(server.map(|s| s.replayed))) } }
        td.n data-label=[label("Promised")] { (or_dash(report.and_then(|s| s.promised))) }
        td.n data-label=[label("Disk")] { (or_dash(report.and_then(|s| s.disk_ms).map(ms))) }
        td data-label=[label("Version")] {
            (report.map_or("", |s| s.version.as_str()))
            @if let Some(server) = server.filter(|s| !s.version.is_empty()) {
                " / PostgreSQL " (server.version)
            }
        }
        td data-label=[label("Reason")] { (report.map_or("", |s| s.because.sentence.as_str())) }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::fixture::{huge, large, troubled};

    #[test]
    fn nodes_are_sorted_by_number() {
        let picture = large(12);
        let names: Vec<String> =
            ordered(&picture.status).into_iter().map(|(n, _)| n.to_string()).collect();
        assert_eq!(names[..3], ["n1", "n2", "n3"]);
        assert_eq!(names[9..], ["n10", "n11", "n12"]);
    }

    #[test]
    fn a_standby_without_wal_shows_the_reason() {
        let map = map(&troubled().status).into_string();
        let card = |name: &str| {
            let at = map.find(&format!("id=\"node-{name}\"")).unwrap();
            map[..at].rsplit("<li").next().unwrap().to_owned()
                + map[at..].split("</li>").next().unwrap()
        };
        let (n2, n4) = (card("n2"), card("n4"));
        assert!(n2.contains("cut") && n2.contains("receives no WAL<"), "{n2}");
        assert!(n4.contains("receives no WAL: copying the data directory from n1"), "{n4}");
        assert!(card("n3").contains("contract broken") && !card("n3").contains("cut"));
        assert!(!card("n6").contains("WAL"), "a witness needs none");
    }

    #[test]
    fn in_a_large_cluster_only_troubled_nodes_have_cards() {
        let status = huge().status;
        let map = map(&status).into_string();
        for name in status.nodes.keys() {
            assert_eq!(
                map.matches(&format!("id=\"node-{name}\"")).count(),
                1,
                "{name} is there once"
            );
        }
        let cards = map.matches("class=\"card ").count();
        assert!((10..20).contains(&cards), "{cards} cards");
        for name in ["n7", "n13", "n31", "n38", "n41"] {
            assert!(
                !map.contains(&format!("<li class=\"chip good\" id=\"node-{name}\"")),
                "{name}"
            );
        }
        assert!(map.contains("Zone us-east-1") && map.contains("via n2"), "{map}");
        let contracts = contracts(&status).into_string();
        let (open, folded) = contracts.split_once("<details").unwrap();
        assert_eq!(open.matches("<tr>").count(), 4, "three are broken: {open}");
        assert!(open.contains("unknown: n7, n11, n13,") && open.contains(">broken<"), "{open}");
        assert!(!folded.contains(">broken<"));
        let next = candidates(&status).into_string();
        let (open, folded) = next.split_once("<details").unwrap();
        assert_eq!(open.matches("<li ").count(), CANDIDATES_OPEN_MAX);
        assert_eq!(folded.matches("<li ").count(), status.candidates.len() - CANDIDATES_OPEN_MAX);
    }

    #[test]
    fn during_an_election_each_standby_shows_its_part() {
        let mut status = troubled().status;
        status.writer = None;
        let n3 = status.nodes.get_mut(&quorate_fixture::node("n3")).unwrap();
        let report = n3.status.as_mut().unwrap();
        report.doing = Doing::Freezing;
        report.because = quorate_core::Because::new("R3", "freezing to report for term 4");
        let map = map(&status).into_string();
        assert!(map.contains("No writer") && !map.contains("receives no WAL"), "{map}");
        assert!(map.contains("<span>freezing to report for term 4</span>"), "{map}");
    }

    #[test]
    fn while_the_writer_is_lost_no_lag_is_shown() {
        let mut status = troubled().status;
        status.nodes.get_mut(&quorate_fixture::node("n1")).unwrap().gone = true;
        let map = map(&status).into_string();
        assert!(map.contains("card source critical"), "{map}");
        assert!(!map.contains("lag <b>"), "the lag is unknown: {map}");
        assert!(!map.contains("waits for WAL"), "none will come: {map}");
        assert!(!map.contains("card good"), "no node is healthy: {map}");
    }
}

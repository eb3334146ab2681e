//! Puts the sections together to the page. Pure.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use maud::{DOCTYPE, Html, html};
use quorate_advisor::explain::explain;
use quorate_api::clients::ClientsReport;
use quorate_core::NodeId;
use quorate_core::state::WallMillis;

use super::limits::TROUBLES_OPEN_MAX;
use super::picture::{LagHistory, Period, Picture};
use super::summary::summary;
use super::verdict::{Trouble, Verdict, verdict};
use super::views::{address, views};
use super::{actions, assets, charts, checks, clients, cluster, commits, database, history};
use crate::markup::{Level, prose};

/// A part of the page. When it changes, browsers get all of it again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Section {
    /// The element's `id`.
    pub id: &'static str,
    /// The heading.
    pub title: &'static str,
    /// The content.
    pub html: Arc<str>,
    /// A hash of `html`: browsers send it, to get only what has changed.
    pub mark: u64,
}

impl Section {
    fn new(id: &'static str, title: &'static str, content: Html) -> Self {
        let html: Arc<str> = quorate_core::visible::html(&content.into_string()).into();
        let mut hasher = DefaultHasher::new();
        html.hash(&mut hasher);
        Self { id, title, html, mark: hasher.finish() }
    }
}

/// The permission of the page's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Viewer {
    /// May only read.
    Reader,
    /// May also act: has logged in or sent the admin token, or uses the control socket or a link.
    Operator,
}

impl Viewer {
    /// Both of them.
    pub(crate) const ALL: [Self; 2] = [Self::Reader, Self::Operator];
}

/// All sections but the charts, the clients, the load, the actions and the login. [`views`] gives each its
/// address.
pub(super) fn sections(picture: &Picture) -> Vec<Section> {
    let Picture { status, document, events, running, drills, review, traffic, panels, .. } =
        picture;
    let traffic = traffic.as_ref();
    let mut all = vec![
        Section::new("now", "Now", now(&verdict(picture))),
        Section::new("cluster", "Cluster", cluster::map(status)),
        Section::new("summary", "At a glance", summary(picture)),
        Section::new("recent", "Latest events (UTC)", history::recent(events)),
        Section::new("nodes", "Nodes", cluster::nodes(status)),
        Section::new("events", "Events", history::events(events)),
        Section::new("alerts", "Alerts", checks::alerts(&status.alerts)),
        Section::new("contracts", "Contracts", cluster::contracts(status)),
        Section::new("next", "Next writer", cluster::candidates(status)),
        Section::new("commits", "Commits", commits::commits(status, document, traffic)),
        Section::new("words", "Explanation", explanation(picture)),
        Section::new("gateway", "Pools and routes", commits::gateway(status, traffic)),
    ];
    all.extend(panels.iter().map(|p| Section::new(p.area, p.title, p.details.clone())));
    all.push(Section::new("drills", "Drills", history::drills(running.as_ref(), drills)));
    all.push(Section::new("review", "Review", checks::review(review)));
    all
}

/// The charts of replication lag.
pub(super) fn lag(
    picture: &Picture,
    lags: &LagHistory,
    period: Period,
    now: WallMillis,
) -> Section {
    Section::new("lag", "Replication lag", charts::charts(&picture.status, lags, period, now))
}

/// The clients of all gateways. Only operators see their statements.
pub(super) fn client_list(report: Option<&ClientsReport>, viewer: Viewer) -> Section {
    Section::new(clients::NAME, "Clients", clients::clients(report, viewer == Viewer::Operator))
}

/// The load of all servers. Only operators see their statements.
pub(super) fn load(reports: Option<&database::Reports>, viewer: Viewer) -> Vec<Section> {
    let contents = database::contents(reports, viewer == Viewer::Operator);
    let section = |((id, title), content)| Section::new(id, title, content);
    database::SECTIONS.into_iter().zip(contents).map(section).collect()
}

/// The sections that depend on the viewer: the actions, and the link to log in or out.
pub(super) fn personal(viewer: Viewer, picture: &Picture) -> [Section; 2] {
    [
        Section::new("act", "Actions", actions::offers(viewer, picture)),
        Section::new("login", "", login(viewer)),
    ]
}

fn login(viewer: Viewer) -> Html {
    match viewer {
        Viewer::Reader => html! { "read-only · " a href="/page/login" { "log in" } },
        Viewer::Operator => html! {
            form method="post" action="/page/logout" {
                "logged in · " button.quiet { "log out" }
            }
        },
    }
}

/// One sentence about the whole cluster, and its problems.
fn now(verdict: &Verdict) -> Html {
    let all = &verdict.troubles;
    // One more problem takes no more room than a line that unfolds it.
    let most = TROUBLES_OPEN_MAX + usize::from(all.len() == TROUBLES_OPEN_MAX + 1);
    let (open, folded) = all.split_at(all.len().min(most));
    html! {
        div class={ "verdict " (verdict.level.word()) } {
            // Screen readers announce changes of this sentence only.
            p.sentence aria-live="polite" {
                span.sign aria-hidden="true" { (verdict.level.sign()) }
                (verdict.sentence)
            }
            @if !open.is_empty() { (troubles(open)) }
            @if !folded.is_empty() {
                details #now-more { summary { (folded.len()) " more" } (troubles(folded)) }
            }
        }
    }
}

fn troubles(troubles: &[Trouble]) -> Html {
    html! { ul.troubles { @for trouble in troubles {
        li class=(trouble.level.word()) {
            b { (label(trouble.level)) } " " (prose(&trouble.text))
        }
    } } }
}

fn label(level: Level) -> &'static str {
    match level {
        Level::Good => "Good.",
        Level::Notice => "Note.",
        Level::Warning => "Warning.",
        Level::Critical => "Critical.",
    }
}

/// The output of `quorate explain --long`.
fn explanation(picture: &Picture) -> Html {
    let explanation = explain(&picture.status, &picture.document);
    // The top of the page already shows the warnings.
    let risks: Vec<&String> =
        explanation.worries.iter().filter(|w| !picture.status.warnings.contains(w)).collect();
    let sentences = [
        &explanation.writes,
        &explanation.copies,
        &explanation.reads,
        &explanation.failure,
        &explanation.backups,
    ];
    html! {
        @for sentence in sentences.into_iter().chain(&explanation.region) { p { (sentence) } }
        @if !risks.is_empty() {
            details { summary { "Risks (" (risks.len()) ")" }
                ul { @for risk in risks { li { (prose(risk)) } } } }
        }
    }
}

/// The view with this name, as a whole page. `None` if there is none. `notice` confirms an action
/// that the person has just requested.
pub(super) fn page(
    picture: &Picture,
    name: &str,
    (lags, period): (&LagHistory, Period),
    viewer: Viewer,
    notice: Option<&str>,
) -> Option<Html> {
    let (status, views) = (&picture.status, views(picture));
    let view = views.iter().find(|view| view.name == name)?;
    let mut all = sections(picture);
    all.push(lag(picture, lags, period, status.at));
    all.push(client_list(picture.clients.as_deref(), viewer));
    all.extend(load(picture.database.as_deref(), viewer));
    all.extend(personal(viewer, picture));
    let shown = ["now"].iter().chain(&view.sections);
    let level = verdict(picture).level;
    let content = html! {
        @if let Some(notice) = notice { p.banner role="status" { (notice) } }
        @for section in shown.filter_map(|id| all.iter().find(|s| s.id == *id)) { (framed(section)) }
    };
    let nav = html! {
        nav aria-label="Views" { @for other in &views {
            a href=(address(other.name)) aria-current=[(other == view).then_some("page")] { (other.title) }
        } }
    };
    let sign = match level {
        Level::Good | Level::Notice => String::new(),
        Level::Warning | Level::Critical => format!("{} ", level.sign()),
    };
    let part = if name.is_empty() { String::new() } else { format!("{} · ", view.title) };
    let cluster = status.cluster_name.as_ref().map(|it| format!("{it} · ")).unwrap_or_default();
    let title = format!("{sign}{cluster}{part}{} · Quorate", status.me);
    let frame = Frame { title: &title, me: status.me, cluster: &status.cluster(), viewer };
    Some(frame.around(&nav, &content, Some(period)))
}

fn framed(section: &Section) -> Html {
    let Section { id, title, html, mark } = section;
    let title_id = format!("{id}-title");
    html! {
        section id=(id) .block aria-labelledby=(title_id) {
            h2 id=(title_id) { (title) }
            div.live data-mark=(format!("{mark:x}")) {
                (Html::from_already_escaped(html.to_string()))
            }
        }
    }
}

/// The header and footer of every page.
pub(super) struct Frame<'a> {
    /// The title of the browser's tab.
    pub title: &'a str,
    /// The node that serves the page.
    pub me: NodeId,
    /// The cluster's name and ID, or empty.
    pub cluster: &'a str,
    /// The user's permission.
    pub viewer: Viewer,
}

impl Frame<'_> {
    /// A page with this content. `live` is the period of the charts, on a page that updates itself.
    pub(super) fn around(&self, nav: &Html, content: &Html, live: Option<Period>) -> Html {
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) }
                    link rel="stylesheet" href=(assets::STYLE.address());
                    link rel="icon" type="image/svg+xml" href=(assets::ICON.address());
                    @if live.is_some() {
                        noscript { meta http-equiv="refresh" content="10"; }
                    }
                    script src=(assets::SCRIPT.address()) defer {}
                }
                body data-live=[live.map(Period::word)] {
                    a.skip href="#main" { "Skip to content" }
                    header {
                        a.brand href="/" { "Quorate" }
                        span.soft {
                            @if !self.cluster.is_empty() { "cluster " (self.cluster) ", " }
                            "seen by " b { (self.me) }
                        }
                        @if live.is_some() {
                            span #link role="status" { noscript { "reloads every 10 s" } }
                        }
                        @let login = Section::new("login", "", login(self.viewer));
                        div id=(login.id) {
                            div.live data-mark=(format!("{:x}", login.mark)) {
                                (Html::from_already_escaped(login.html.to_string()))
                            }
                        }
                    }
                    (nav)
                    main id="main" tabindex="-1" {
                        @if live.is_some() {
                            p #lost .banner hidden role="alert" {
                                (self.me) " does not answer, so this page is out of date. Open \
                                 the page of another node."
                            }
                        }
                        (content)
                    }
                    footer {
                        "Quorate " (env!("CARGO_PKG_VERSION")) ". In a terminal: "
                        code { "quorate top" } ". For programs: "
                        a href="/api/status" { "/api/status" } "."
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::finding::Finding;

    use super::*;
    use crate::page::fixture::{huge, lags, large, picture};

    /// Bytes of the page with its style and script.
    const BYTES_MAX: usize = 150 * 1024;

    fn view(picture: &Picture, name: &str) -> Option<String> {
        let charts = (&lags(&picture.status), Period::Minutes);
        page(picture, name, charts, Viewer::Reader, None).map(Html::into_string)
    }

    /// All views, one after the other.
    fn whole(picture: &Picture) -> String {
        views(picture).iter().filter_map(|each| view(picture, each.name)).collect()
    }

    /// Bytes of the largest view with its style and script.
    fn largest(picture: &Picture) -> usize {
        let sizes =
            views(picture).into_iter().filter_map(|each| Some(view(picture, each.name)?.len()));
        sizes.max().unwrap() + assets::STYLE.text.len() + assets::SCRIPT.text.len()
    }

    #[test]
    fn each_section_has_one_address_and_each_link_leads_to_one() {
        let (picture, all) = (picture(), whole(&picture()));
        for id in
            sections(&picture).iter().map(|s| s.id).chain(["lag", "act"]).filter(|id| *id != "now")
        {
            assert_eq!(
                all.matches(&format!("<section class=\"block\" id=\"{id}\"")).count(),
                1,
                "{id}"
            );
        }
        for link in all.split("href=\"/page/").skip(1) {
            let name = link.split(['"', '?', '#']).next().unwrap();
            let is_other = name.contains('.') || ["login", "drill", "transactions"].contains(&name);
            assert!(is_other || view(&picture, name).is_some(), "{name}");
        }
    }

    #[test]
    fn a_subsystem_has_a_line_with_the_sign_of_its_worst_finding() {
        let mut picture = picture();
        picture.panels.push(crate::subsystems::tables::page::panel(&quorate_fixture::tables()));
        picture.status = picture.status.with_findings(quorate_fixture::findings());
        let row = "<div class=\"critical\"><dt><a href=\"/page/tables\">Quorum tables</a>";
        assert!(view(&picture, "").unwrap().contains(row));
    }

    #[test]
    fn the_page_shows_state_zones_roles_and_the_commit_rule() {
        let page = whole(&picture());
        for words in [
            "All is well: n1 writes, n2 and n3 stream.",
            "Zone b",
            "takes over when the writer fails",
            "PostgreSQL acknowledges a commit once",
            "read-only",
        ] {
            assert!(page.contains(words), "{words}");
        }
    }

    #[test]
    fn sixteen_nodes_are_a_small_page() {
        assert!(largest(&large(16)) <= BYTES_MAX);
        assert!(assets::SCRIPT.text.len() <= 10 * 1024);
    }

    #[test]
    fn fifty_nodes_and_five_hundred_slots_are_still_a_small_page() {
        assert!(largest(&huge()) <= BYTES_MAX);
        let mut lost = huge();
        // A whole zone is lost: only the worst problems are not folded.
        for member in lost.status.nodes.values_mut().filter(|m| m.node.zone == "par-1") {
            member.gone = true;
        }
        lost.status = quorate_fixture::judged(lost.status);
        let html = now(&verdict(&lost)).into_string();
        let (open, folded) = html.split_once("<details").unwrap();
        assert_eq!(open.matches("<li ").count(), TROUBLES_OPEN_MAX);
        assert!(open.contains(" is gone") && folded.contains("n31 is BROKEN"), "{html}");
    }

    #[test]
    fn browsers_load_nothing_from_other_hosts() {
        let page = whole(&large(16));
        let texts = [&page, assets::STYLE.text, assets::SCRIPT.text];
        for text in texts {
            let references = ["src=\"", "href=\"", "url(", "action=\"", "@import ", "fetch("];
            for reference in references {
                for (at, _) in text.match_indices(reference) {
                    let target = text[at + reference.len()..].trim_start_matches(['\'', '"']);
                    let own = (target.starts_with('/') && !target.starts_with("//"))
                        || target.starts_with('#');
                    assert!(own, "{}", target.chars().take(60).collect::<String>());
                }
            }
        }
        assert!(!page.contains(" style=\""), "the policy forbids styles in the page");
    }

    #[test]
    fn text_from_the_cluster_is_escaped() {
        let mut picture = picture();
        picture.status.findings.push(Finding::new("cluster", "test", "<script>alert(1)</script>"));
        let page = whole(&picture);
        assert!(page.contains("&lt;script&gt;alert(1)"));
        assert!(!page.contains("<script>alert"));
    }

    #[test]
    fn only_a_region_has_the_section_about_regions() {
        let mut picture = picture();
        assert_eq!(view(&picture, "regions"), None);
        let mut region = quorate_fixture::region();
        region.peers.get_mut("eu").unwrap().problem = Some("<script>alert(1)".to_owned());
        picture.panels.push(crate::subsystems::regions::page::panel(&region));
        let page = whole(&picture);
        for words in ["id=\"regions\"", "1.2 s", "no differences", "&lt;script&gt;alert(1)"] {
            assert!(page.contains(words), "{words}");
        }
    }

    #[test]
    fn the_mark_of_a_section_changes_only_with_its_text() {
        let before = sections(&picture());
        assert_eq!(before, sections(&picture()));
        let mut changed = picture();
        changed.status.paused = true;
        let after = sections(&changed);
        let differ: Vec<&str> = before
            .iter()
            .zip(&after)
            .filter(|(a, b)| a.mark != b.mark)
            .map(|(a, _)| a.id)
            .collect();
        assert!(differ.contains(&"next") && !differ.contains(&"events"), "{differ:?}");
    }

    #[test]
    fn a_name_cannot_reverse_the_text_after_it() {
        let section = Section::new("slots", "Slots", html! { p { "shop\u{202e}" " is fine" } });
        assert_eq!(&*section.html, r"<p>shop\u202e is fine</p>");
    }
}

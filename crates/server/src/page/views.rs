//! The addresses of the page, and the sections that each one shows. Pure.

use super::picture::Picture;
use super::{clients, database};

/// One address of the page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct View {
    /// The last part of its address. Empty for the overview.
    pub name: &'static str,
    /// Its name in the navigation.
    pub title: &'static str,
    /// The IDs of its sections, which follow the verdict.
    pub sections: Vec<&'static str>,
}

/// The overview, then all views of details. Each subsystem in use has one.
pub(super) fn views(picture: &Picture) -> Vec<View> {
    let view =
        |name, title, sections: &[&'static str]| View { name, title, sections: sections.into() };
    let mut all = vec![
        view("", "Overview", &["cluster", "summary", "recent"]),
        view("nodes", "Nodes", &["nodes", "next", "commits", "words"]),
        view(database::NAME, "Database", &database::SECTIONS.map(|(id, _)| id)),
        view("lag", "Replication lag", &["lag", "contracts"]),
        view("gateway", "Gateway", &["gateway"]),
        view(clients::NAME, "Clients", &[clients::NAME]),
    ];
    all.extend(picture.panels.iter().map(|panel| view(panel.area, panel.title, &[panel.area])));
    all.extend([
        view("events", "Alerts and events", &["alerts", "events"]),
        view("drills", "Drills and review", &["drills", "review"]),
        view("actions", "Actions", &["act"]),
    ]);
    all
}

/// The address of the view with this name.
pub(super) fn address(name: &str) -> String {
    if name.is_empty() { "/".to_owned() } else { format!("/page/{name}") }
}

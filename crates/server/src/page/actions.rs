//! The actions that the page offers. Each shows its consequences and asks for a confirmation first.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use maud::{Html, html};
use quorate_api::status as operate;
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::because::list;
use quorate_core::drill::{Drill, Millis, Outcome};
use quorate_core::state::NodeKind;
use serde::Deserialize;

use super::guard::LOGIN;
use super::picture::Picture;
use super::verdict::data_nodes;
use super::view::Viewer;
use crate::drill::plan;
use crate::markup::prose;

/// The fields of a form, as a browser sends them.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    #[serde(rename = "deed")]
    action: String,
    node: String,
    drill: String,
    /// The [`Consequence::mark`] of the question that the person confirmed.
    read: String,
}

/// An action that the page offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Make this standby the writer, or the best one if none is named.
    Switchover(Option<NodeId>),
    /// Pause automation.
    Pause,
    /// Resume automation.
    Resume,
    /// Delete a standby's data and copy it again from the writer.
    Rebuild(NodeId),
    /// Rehearse a failure.
    Drill(Drill),
    /// Abort the running drill.
    AbortDrill,
}

impl Form {
    /// The requested action.
    ///
    /// # Errors
    /// A sentence for the person, if the form names no valid action.
    pub(super) fn action(&self) -> Result<Action, String> {
        let node = || NodeId::new(&self.node).map_err(|e| e.to_string());
        Ok(match self.action.as_str() {
            "switchover" if self.node.is_empty() => Action::Switchover(None),
            "switchover" => Action::Switchover(Some(node()?)),
            "pause" => Action::Pause,
            "resume" => Action::Resume,
            "rebuild" => Action::Rebuild(node()?),
            "drill" => Action::Drill(self.drill.parse()?),
            "abort-drill" => Action::AbortDrill,
            other => {
                return Err(format!("this page has no action {other:?}: use one of its buttons"));
            }
        })
    }

    /// Whether the person confirmed these consequences, and not earlier ones.
    pub(super) fn confirms(&self, consequence: &Consequence) -> bool {
        self.read == consequence.mark()
    }
}

impl Action {
    /// Its name in forms and addresses.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Switchover(_) => "switchover",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Rebuild(_) => "rebuild",
            Self::Drill(_) => "drill",
            Self::AbortDrill => "abort-drill",
        }
    }

    /// The end of the event's sentence "an operator asked the web page to …".
    pub(super) fn words(self) -> String {
        match self {
            Self::Switchover(None) => "switch over to the best standby".to_owned(),
            Self::Switchover(Some(node)) => format!("switch over to {node}"),
            Self::Pause => "pause automation".to_owned(),
            Self::Resume => "resume automation".to_owned(),
            Self::Rebuild(node) => format!("rebuild {node}"),
            Self::Drill(drill) => format!("run the drill {drill}"),
            Self::AbortDrill => "abort the running drill".to_owned(),
        }
    }

    /// The hidden fields of a form that requests this action.
    fn fields(self) -> Vec<(&'static str, String)> {
        let mut fields = vec![("deed", self.word().to_owned())];
        match self {
            Self::Switchover(Some(node)) | Self::Rebuild(node) => {
                fields.push(("node", node.to_string()));
            }
            Self::Drill(drill) => fields.push(("drill", drill.to_string())),
            Self::Switchover(None) | Self::Pause | Self::Resume | Self::AbortDrill => {}
        }
        fields
    }
}

/// The notice after an action started, or after a login or logout. `word` comes from the address.
pub(super) fn confirmation(word: &str) -> Option<&'static str> {
    Some(match word {
        "switchover" => "You have requested a switchover. Progress appears below and under Events.",
        "pause" => "You have paused automation: no standby takes over until you resume automation.",
        "resume" => "You have resumed automation.",
        "rebuild" => "You have requested a rebuild. Progress appears under Cluster.",
        "drill" => {
            "The drill has started, and will undo its changes. The report will appear under Drills."
        }
        "abort-drill" => "The drill is ending, and undoes its changes first.",
        "log-in" => "You are logged in for up to twelve hours.",
        "log-out" => "You are logged out.",
        _ => return None,
    })
}

/// The consequences of an action, which a person has to confirm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Consequence {
    /// The action. A switchover names its target here, even if the form did not.
    pub action: Action,
    /// Asks whether to perform the action.
    pub question: String,
    /// The consequences, one sentence or two each.
    pub points: Vec<String>,
    /// Label of the button that confirms.
    pub button: String,
    /// Whether the action deletes data or causes a failure.
    pub grave: bool,
}

impl Consequence {
    /// Identifies what the person confirmed. If it has changed since, the page asks again.
    ///
    /// It covers the question, and for a rebuild also the points: they name the remaining copies.
    /// The points of other actions contain WAL positions, which change with every commit.
    pub(super) fn mark(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.question.hash(&mut hasher);
        if matches!(self.action, Action::Rebuild(_)) {
            self.points.hash(&mut hasher);
        }
        format!("{:x}", hasher.finish())
    }
}

/// The consequences that an action would have now.
///
/// # Errors
/// Why the action is impossible now.
pub(super) fn consequence(action: Action, picture: &Picture) -> Result<Consequence, String> {
    match action {
        Action::Switchover(to) => switchover(to, picture),
        Action::Pause => Ok(Consequence {
            action,
            question: "Pause automation?".to_owned(),
            points: vec![
                "Reads and writes continue.".to_owned(),
                "The pause stops failovers: no standby takes over from a failed writer.".to_owned(),
                "The commit rule stays the same if standbys fail, so commits may wait.".to_owned(),
            ],
            button: "Pause automation".to_owned(),
            grave: false,
        }),
        Action::Resume => Ok(Consequence {
            action,
            question: "Resume automation?".to_owned(),
            points: vec![
                "Quorate immediately runs an election if there is no writer, and makes any \
                 postponed changes to the commit rule."
                    .to_owned(),
            ],
            button: "Resume automation".to_owned(),
            grave: false,
        }),
        Action::Rebuild(node) => rebuild(node, &picture.status),
        Action::Drill(drill) => {
            let plan = plan::plan(drill, &picture.status, &picture.document)?;
            let steps = plan.steps.join(". Next step: ");
            Ok(Consequence {
                action,
                question: format!("Run the drill {drill} on this live cluster?"),
                points: vec![
                    plan.intent,
                    format!("Possible impact: {}", plan.cost),
                    format!("{} runs the drill. First step: {steps}.", plan.conductor),
                    "At the end the drill undoes its changes, even if it fails.".to_owned(),
                ],
                button: format!("Run the drill {drill}"),
                grave: true,
            })
        }
        Action::AbortDrill => match &picture.running {
            None => Err("no drill is running".to_owned()),
            Some(drill) => Ok(Consequence {
                action,
                question: format!("Abort the drill {} before it has a result?", drill.drill),
                points: vec![
                    "The drill takes a moment to undo its changes before it ends.".to_owned(),
                ],
                button: "Abort the drill".to_owned(),
                grave: false,
            }),
        },
    }
}

fn switchover(to: Option<NodeId>, picture: &Picture) -> Result<Consequence, String> {
    let status = &picture.status;
    let writer = operate::writes(status)
        .ok_or("cannot switch over while no writer serves clients: try again later")?;
    if to == Some(writer) {
        return Err(format!("{writer} is the writer already"));
    }
    let candidate = match to {
        None => status.candidates.iter().find(|c| c.suits_switchover()).ok_or(
            "no standby could take over now: see the section 'Next writer' for the reasons",
        )?,
        Some(to) => match status.candidates.iter().find(|c| c.node == to) {
            None => return Err(format!("{to} cannot become the writer: it holds no data")),
            Some(c) if !c.suits_switchover() => {
                return Err(format!("{to} cannot take over: {}", c.because));
            }
            Some(c) => c,
        },
    };
    let next = candidate.node;
    let target = Millis(picture.document.targets.switchover_ms);
    let rehearsed = picture
        .drills
        .iter()
        .find(|d| d.drill == Drill::Switchover && d.outcome == Outcome::Passed)
        .map_or_else(
            || "no drill yet".to_owned(),
            |d| format!("last drill: {}", Millis(d.measures.write_gap_ms)),
        );
    Ok(Consequence {
        action: Action::Switchover(Some(next)),
        question: format!("Switch over from {writer} to {next}?"),
        points: [
            format!(
                "{next} ({}) becomes the writer of a new term, and {writer} streams from {next}.",
                candidate.because
            ),
            format!(
                "Writes pause, usually for a fraction of a second ({rehearsed}; target: {target})."
            ),
            "Clients wait without an error, but transactions that stay open too long fail with \
             SQLSTATE 40001."
                .to_owned(),
            format!("{writer} stays the writer if {next} does not have all WAL in time."),
        ]
        .into_iter()
        .chain(picture.switchover_notes.iter().map(|note| format!("Note: {note}.")))
        .collect(),
        button: format!("Switch over to {next}"),
        grave: false,
    })
}

fn rebuild(node: NodeId, status: &ClusterStatus) -> Result<Consequence, String> {
    let member = status.nodes.get(&node).ok_or_else(|| format!("there is no node {node}"))?;
    if member.node.kind == NodeKind::Witness {
        return Err(format!("{node} is a witness: it has no data directory"));
    }
    let writer = operate::writes(status)
        .ok_or("cannot rebuild a node while no writer serves clients: try again later")?;
    if writer == node {
        return Err(format!("{node} is the writer: switch over first"));
    }
    let report = status.nodes.get(&writer).and_then(|m| m.status.as_ref()?.writer.as_ref());
    let left: BTreeSet<NodeId> = report
        .iter()
        .flat_map(|w| w.standbys.keys().copied())
        .filter(|n| *n != node)
        .chain([writer])
        .collect();
    let copies =
        if left.len() == 1 { "One data node is left" } else { "These data nodes are left" };
    let mut points = vec![
        format!(
            "{node} replaces its data directory with a copy from {writer} or the archive. If both do \
             not fit on its disk, it deletes the old data first."
        ),
        format!("Meanwhile {node} answers no clients. {copies}: {}.", list(&left)),
    ];
    if status.authority.rule().is_some_and(|rule| !rule.is_commit_set(&left)) {
        points.push(format!(
            "The commit rule needs {node}: commits wait until the commit rule changes or {node} \
             is back."
        ));
    }
    Ok(Consequence {
        action: Action::Rebuild(node),
        question: format!("Replace the data directory of {node} with a new copy?"),
        points,
        button: format!("Rebuild {node}"),
        grave: true,
    })
}

/// Asks for a confirmation. `again`: the person had confirmed consequences that have changed since.
pub(super) fn ask(consequence: &Consequence, again: bool) -> Html {
    html! {
        section.ask.critical[consequence.grave] {
            @if again {
                p.bad role="alert" {
                    "Quorate did nothing, because the cluster has changed. Read this page again."
                }
            }
            h1 { (consequence.question) }
            ul { @for point in &consequence.points { li { (point) } } }
            p.soft { "The events will show this action and your address." }
            form method="post" action="/page/act" {
                @for (name, value) in consequence.action.fields() {
                    input type="hidden" name=(name) value=(value);
                }
                input type="hidden" name="read" value=(consequence.mark());
                p.answers {
                    button.grave[consequence.grave] { (consequence.button) }
                    (leave("Cancel"))
                }
            }
        }
    }
}

/// Reports that an action was not performed, and why.
pub(super) fn cannot(because: &str) -> Html {
    html! {
        section.ask { h1 { "Quorate did nothing" } p { (prose(because)) } p { (leave("Back")) } }
    }
}

/// The link back to the actions. script.js follows it on Escape. It has the focus at first, so that
/// pressing Enter too early changes nothing.
fn leave(label: &str) -> Html {
    html! { a.button #leave href="/page/actions" autofocus { (label) } }
}

/// The forms that request an action.
pub(super) fn offers(viewer: Viewer, picture: &Picture) -> Html {
    if viewer == Viewer::Reader {
        return html! {
            p {
                "You can read everything here, or " a href=(LOGIN) { "log in" }
                " with this node's admin token to make changes."
            }
        };
    }
    let status = &picture.status;
    // Sorted by name and without reasons, which change with every commit: the list must not change
    // while a person chooses.
    let able = status.candidates.iter().filter(|c| c.suits_switchover());
    let able: BTreeSet<NodeId> = able.map(|c| c.node).collect();
    let standbys = data_nodes(status).filter(|n| status.writer != Some(*n));
    html! {
        p.soft { "Each button first shows the consequences, and asks you to confirm." }
        div.actions {
            (offer("switchover", "Switchover", "Switch over …", &html! {
                label for="to" { "Next writer" }
                select id="to" name="node" {
                    option value="" { "the best standby" }
                    @for n in able { option id={ "to-" (n) } value=(n) { (n) } }
                }
            }))
            @if status.paused { (offer("resume", "Automation is paused", "Resume …", &html! {})) }
            @else { (offer("pause", "Automation", "Pause …", &html! {})) }
            (offer("rebuild", "Rebuild a standby", "Rebuild …", &html! {
                label for="node" { "Standby" }
                select id="node" name="node" {
                    @for n in standbys { option id={ "node-is-" (n) } value=(n) { (n) } }
                }
            }))
            @if picture.running.is_some() {
                (offer("abort-drill", "A drill is running", "Abort …", &html! {}))
            }
            @else { (offer("drill", "Drill", "Run …", &html! {
                label for="drill" { "Failure" }
                select id="drill" name="drill" { @for d in Drill::ALL { option value=(d) { (d) } } }
            })) }
        }
    }
}

fn offer(word: &str, title: &str, button: &str, choice: &Html) -> Html {
    html! {
        form method="get" action="/page/act" {
            h3 { (title) }
            input type="hidden" name="deed" value=(word);
            p { (choice) }
            p { button { (button) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_fixture::{candidate, node};

    use super::*;
    use crate::page::fixture::picture;

    fn requested(action: &str, node: &str, drill: &str) -> Result<Action, String> {
        let [action, node, drill] = [action, node, drill].map(str::to_owned);
        Form { action, node, drill, ..Form::default() }.action()
    }

    #[test]
    fn forms_name_an_action() {
        assert_eq!(requested("switchover", "", ""), Ok(Action::Switchover(None)));
        assert_eq!(requested("switchover", "n2", ""), Ok(Action::Switchover(Some(node("n2")))));
        assert_eq!(requested("drill", "", "writer-crash"), Ok(Action::Drill(Drill::WriterCrash)));
        assert!(requested("rebuild", "", "").is_err());
        assert!(requested("drill", "", "fire").unwrap_err().contains("no drill"));
        assert!(requested("format", "n1", "").is_err());
    }

    #[test]
    fn a_switchover_names_the_next_writer() {
        let to_best = consequence(Action::Switchover(None), &picture()).unwrap();
        assert_eq!(to_best.question, "Switch over from n1 to n2?");
        assert!(to_best.points[1].contains("target: 5"), "{}", to_best.points[1]);
        let mut picture = picture();
        picture.status.candidates[1] = candidate("n3", false, "it sends no heartbeats");
        let to = Action::Switchover(Some(node("n3")));
        let silent = "n3 cannot take over: it sends no heartbeats";
        assert_eq!(consequence(to, &picture), Err(silent.to_owned()));
        let to = Action::Switchover(Some(node("n1")));
        assert!(consequence(to, &picture).is_err());
    }

    #[test]
    fn a_rebuild_names_the_remaining_copies_and_warns_if_commits_wait() {
        let mut picture = picture();
        let rebuild = consequence(Action::Rebuild(node("n3")), &picture).unwrap();
        assert!(rebuild.grave);
        assert!(
            rebuild.points[1].contains("data nodes are left: n1 and n2"),
            "{:?}",
            rebuild.points
        );
        assert_eq!(rebuild.points.len(), 2);
        let n1 = picture.status.nodes.get_mut(&node("n1")).and_then(|m| m.status.as_mut());
        n1.unwrap().writer.as_mut().unwrap().standbys.remove(&node("n2"));
        let rebuild = consequence(Action::Rebuild(node("n3")), &picture).unwrap();
        assert!(rebuild.points[2].starts_with("The commit rule needs n3"), "{:?}", rebuild.points);
        assert!(consequence(Action::Rebuild(node("n1")), &picture).is_err());
    }

    #[test]
    fn a_drill_shows_its_impact() {
        let drill = consequence(Action::Drill(Drill::WriterCrash), &picture()).unwrap();
        assert!(drill.points[1].starts_with("Possible impact: "), "{:?}", drill.points);
        let without_archive = Picture { status: quorate_fixture::healthy(), ..picture() };
        let why = consequence(Action::Drill(Drill::Restore), &without_archive).unwrap_err();
        assert!(why.contains("no archive"), "{why}");
    }

    #[test]
    fn a_confirmation_holds_only_for_the_consequences_that_were_shown() {
        let mut picture = picture();
        let best = |picture: &Picture| consequence(Action::Switchover(None), picture).unwrap();
        let shown = best(&picture);
        assert_eq!(shown.action, Action::Switchover(Some(node("n2"))), "the target is fixed");
        let confirmed = |shown: &Consequence| Form { read: shown.mark(), ..Form::default() };
        picture.status.candidates[0].because = "112 bytes behind".to_owned();
        assert!(confirmed(&shown).confirms(&best(&picture)), "the question is the same");
        picture.status.candidates.swap(0, 1);
        assert!(!confirmed(&shown).confirms(&best(&picture)), "the target is another node");
        assert!(!Form::default().confirms(&shown));

        let rebuild =
            |picture: &Picture| consequence(Action::Rebuild(node("n3")), picture).unwrap();
        let shown = rebuild(&picture);
        let n1 = picture.status.nodes.get_mut(&node("n1")).and_then(|m| m.status.as_mut());
        n1.unwrap().writer.as_mut().unwrap().standbys.remove(&node("n2"));
        assert!(!confirmed(&shown).confirms(&rebuild(&picture)), "commits would wait");
    }

    #[test]
    fn the_lists_stay_the_same_while_positions_change() {
        let mut picture = picture();
        let before = offers(Viewer::Operator, &picture).into_string();
        picture.status.candidates.swap(0, 1);
        picture.status.candidates[0].because = "7 bytes behind the next writer".to_owned();
        assert_eq!(offers(Viewer::Operator, &picture).into_string(), before);
        assert!(!offers(Viewer::Reader, &picture).into_string().contains("<form"));
    }
}

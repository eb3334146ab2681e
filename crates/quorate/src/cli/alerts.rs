//! `quorate alerts`: lists and silences alerts, and prints their runbooks.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use clap::Subcommand;
use quorate_advisor::runbooks;
use quorate_api::alerts::{
    AlertList, Alerts, Silence, SilenceRequest, Unsilence, UnsilenceRequest,
};
use quorate_api::cluster::NodeQuery;
use quorate_api::status::{AlertStatus, Stage};
use quorate_core::alert::RULES;
use quorate_core::human_readable::{clock, seconds, table};
use quorate_core::visible;
use serde_json::{Value, json};

use super::Global;
use super::api_client::{self, Failure};

/// `quorate alerts …`.
#[derive(Debug, Clone, Subcommand)]
pub enum AlertsCommand {
    /// Stop sending an alert to receivers for a while. `quorate alerts` still shows the alert.
    Silence {
        /// The alert, such as lag-over-contract, or `all`.
        rule: String,
        /// Silence only alerts about this node, slot, query or kind of finding.
        #[arg(long, visible_alias = "about")]
        node: Option<String>,
        /// Length of the silence in minutes, up to 43200 (30 days).
        #[arg(long, default_value_t = 120)]
        minutes: u64,
        /// The reason, which `quorate alerts` shows to others.
        #[arg(long)]
        because: String,
    },
    /// End a silence early.
    Unsilence {
        /// The alert or `all`, as given to `silence`.
        rule: String,
        /// The node, as given to `silence`.
        #[arg(long, visible_alias = "about")]
        node: Option<String>,
    },
    /// Print an alert's runbook: the steps to take. List all alerts if you give no name.
    Runbook {
        /// The alert, such as lag-over-contract; a finding's ID; or on-call, for help by symptom.
        name: Option<String>,
    },
    /// List all alerts with their severity, their meaning, and the delays before they fire and end.
    Rules,
}

/// `quorate alerts`.
pub(crate) async fn alerts(global: &Global, command: Option<AlertsCommand>) -> Result<()> {
    match command {
        None => list(global).await,
        Some(AlertsCommand::Silence { rule, node, minutes, because }) => {
            let request = SilenceRequest { rule: rule_name(rule), subject: node, minutes, because };
            api_client::print::<Silence>(global, request, |end| {
                format!("silenced until {}", clock(end.until))
            })
            .await
        }
        Some(AlertsCommand::Unsilence { rule, node }) => {
            let request = UnsilenceRequest { rule: rule_name(rule), subject: node };
            let text = |_| "the silence has ended: Quorate sends the alert again".to_owned();
            api_client::print::<Unsilence>(global, request, text).await
        }
        Some(AlertsCommand::Runbook { name: Some(name) }) => runbook(global, &name),
        Some(AlertsCommand::Runbook { name: None } | AlertsCommand::Rules) => {
            rules(global);
            Ok(())
        }
    }
}

fn rule_name(rule: String) -> Option<String> {
    Some(rule).filter(|r| r != "all")
}

async fn list(global: &Global) -> Result<()> {
    if global.json {
        let value = api_client::call_json::<Alerts>(global, NodeQuery::default()).await?;
        println!("{}", serde_json::to_string_pretty(&value)?);
        return Ok(());
    }
    let AlertList { alerts, silences } =
        api_client::call::<Alerts>(global, NodeQuery::default()).await?;
    if alerts.is_empty() {
        println!("no alerts");
    } else {
        print!("{}", picture(&alerts));
        print!("{}", runbook_commands(&alerts));
    }
    for silence in silences {
        let rule = silence.rule.map_or("all rules".to_owned(), |r| r.to_string());
        let about = silence.subject.map_or(String::new(), |s| format!(" of {s}"));
        let text = visible::line(&format!("{rule}{about} ({})", silence.because));
        println!("silenced until {}: {text}", clock(silence.until));
    }
    Ok(())
}

/// Alerts as a table.
pub fn picture(alerts: &[AlertStatus]) -> String {
    let head = ["STATE", "SEVERITY", "ALERT", "ABOUT", "SINCE", "WHAT"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for told in alerts {
        let alert = &told.alert;
        let (stage, since) = match told.stage {
            Stage::Firing => ("FIRING", clock(alert.since)),
            Stage::Silenced => ("silenced", clock(alert.since)),
            Stage::Pending => ("pending", "-".to_owned()),
        };
        let about = if alert.key.subject.is_empty() { "cluster" } else { &alert.key.subject };
        rows.push(vec![
            stage.to_owned(),
            alert.severity.to_string(),
            alert.key.rule.to_string(),
            about.to_owned(),
            since,
            alert.sentence.clone(),
        ]);
    }
    table(&rows)
}

/// The commands that print the runbooks of the firing alerts, each once.
fn runbook_commands(alerts: &[AlertStatus]) -> String {
    let firing = alerts.iter().filter(|told| told.stage == Stage::Firing);
    let names: BTreeSet<&str> = firing.map(|told| told.alert.key.finding()).collect();
    names.into_iter().map(|name| format!("-> {}\n", runbooks::command(name))).collect()
}

fn runbook(global: &Global, name: &str) -> Result<()> {
    let Some(text) = runbooks::page(name) else {
        let text = format!("there is no runbook {name}: `quorate alerts runbook` lists all names");
        return Err(Failure::Refused(text).into());
    };
    match global.json {
        true => println!("{}", json!({ "rule": name, "text": text })),
        false => print!("{text}"),
    }
    Ok(())
}

fn rules(global: &Global) {
    if global.json {
        let list: Vec<Value> = RULES
            .iter()
            .map(|r| json!({ "rule": r.rule, "severity": r.severity, "summary": r.summary }))
            .collect();
        println!("{}", json!(list));
        return;
    }
    let words = |time: Duration| if time.is_zero() { "at once".to_owned() } else { seconds(time) };
    let head = ["ALERT", "SEVERITY", "FIRES AFTER", "ENDS AFTER", "REPORTS"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for rule in RULES {
        rows.push(vec![
            rule.rule.to_string(),
            rule.severity.to_string(),
            words(rule.hold),
            words(rule.resolve),
            rule.summary.to_owned(),
        ]);
    }
    print!("{}", table(&rows));
}

#[cfg(test)]
mod tests {
    use quorate_core::alert::{Alert, Key, Rule, Severity};

    use super::*;

    #[test]
    fn each_firing_alert_shows_its_runbook_once() {
        let told = |rule, subject: &str, stage| AlertStatus {
            stage,
            alert: Alert {
                key: Key { rule, subject: subject.to_owned() },
                severity: Severity::Warning,
                since: 1,
                sentence: "late".to_owned(),
            },
            silence: None,
        };
        let text = runbook_commands(&[
            told(Rule::LagOverContract, "n2", Stage::Firing),
            told(Rule::LagOverContract, "n3", Stage::Firing),
            told(Rule::Clock, "n3", Stage::Pending),
        ]);
        assert_eq!(text, "-> quorate alerts runbook lag-over-contract\n");
    }
}

//! `quorate report`: collects the nodes' parts of a bug report. Each node filters its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_agent::node::wall_millis;
use quorate_api::logs::{NodeReport, Report, ReportQuery};
use quorate_core::because::list;
use quorate_core::human_readable::clock;
use quorate_core::{NodeId, calendar, visible};
use serde_json::json;
use tokio::task::JoinSet;

use super::api_client::{self, Failure};
use super::operate::print_result;
use super::{Global, VERSION, each_node};

pub(super) async fn report(global: &Global, file: Option<PathBuf>) -> Result<()> {
    let local = each_node::local(global)?;
    let mut missing = match each_node::members(global).await {
        Err(error) if local.is_some() => {
            note(&format!("{error:#}"));
            Vec::new()
        }
        members => members?,
    };
    let mut nodes = ask(global, &missing).await;
    if let Some(config) = local.filter(|it| !nodes.contains_key(&it.file.name)) {
        let (part, members) = quorate_server::report::of_stopped(&config).await;
        nodes.insert(config.file.name, part);
        if missing.is_empty() {
            missing = members;
        }
    }
    if nodes.is_empty() {
        return Err(Failure::Unreachable(
            "no node has answered: run the command on a node".to_owned(),
        )
        .into());
    }
    missing.retain(|node| !nodes.contains_key(node));
    for (node, part) in nodes.iter().filter(|(_, part)| !part.missing.is_empty()) {
        note(&format!("the part of {node} lacks {}", part.missing.join(", and ")));
    }
    if !missing.is_empty() {
        note(&format!("the report lacks {}: run `quorate report` there too", list(&missing)));
    }
    let at = wall_millis();
    let report = json!({ "at": clock(at), "by": VERSION, "missing": missing, "nodes": nodes });
    let text = visible::lines(&format!("{report:#}\n"));
    let file =
        file.unwrap_or_else(|| calendar::format(at, "quorate-report-%Y%m%d-%H%M%S.json").into());
    if file == Path::new("-") {
        print!("{text}");
        return Ok(());
    }
    let name = file.display().to_string();
    let written = File::create_new(&file).and_then(|mut it| it.write_all(text.as_bytes()));
    written.with_context(|| format!("cannot create {name}"))?;
    let done = format!("wrote {name}, with {}", list(nodes.keys()));
    print_result(global, &done, json!({ "file": name, "missing": missing }));
    Ok(())
}

/// The parts of the nodes that answer. Errors stay out of the report, because they can quote anything.
async fn ask(global: &Global, members: &[NodeId]) -> BTreeMap<NodeId, NodeReport> {
    let mut asked = JoinSet::new();
    for &node in members {
        let global = global.clone();
        asked.spawn(async move {
            let part = api_client::call::<Report>(&global, ReportQuery { node: Some(node) });
            let part = each_node::in_time(part).await;
            Some((node, part.inspect_err(|error| note(&format!("{node}: {error:#}"))).ok()?))
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

fn note(text: &str) {
    eprintln!("note: {}", visible::line(text));
}

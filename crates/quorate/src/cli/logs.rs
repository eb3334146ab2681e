//! `quorate logs`: merges the logs of all nodes by time. It holds one page of each log at a time.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use jiff::Timestamp;
use quorate_api::logs::{LogEntry, LogPage, LogQuery, LogSource, Logs, RECENT_ENTRIES};
use quorate_core::human_readable::clock;
use quorate_core::state::WallMillis;
use quorate_core::{NodeId, visible};
use quorate_server::config::Config;
use quorate_server::log_reader;
use serde_json::json;
use tokio::task::JoinHandle;

use super::api_client::{self, Failure};
use super::{Global, each_node, moment};

/// Pause between two rounds of --follow.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// `quorate logs`.
#[derive(Debug, Clone, Args)]
pub struct LogsArgs {
    /// Wait for new entries until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
    /// Show all entries from this time on: 10m, 2h, or "2026-12-21 14:05" in UTC. Default: the
    /// newest 100.
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<WallMillis>,
    /// Show only these nodes, such as n1,n2.
    #[arg(long, value_delimiter = ',')]
    node: Vec<NodeId>,
}

pub(super) async fn logs(global: &Global, args: LogsArgs) -> Result<()> {
    let local = each_node::local(global)?;
    let (nodes, unknown) =
        choose(global, local.as_ref().map(|it| it.file.name), &args.node).await?;
    let mut logs = Vec::new();
    for node in nodes {
        let files = local.as_ref().filter(|it| it.file.name == node);
        logs.extend(
            [LogSource::Quorate, LogSource::Postgresql]
                .map(|source| Log::new(node, source, args.since, files)),
        );
    }
    read_all(global, &mut logs).await;
    if args.since.is_none() {
        keep_recent(&mut logs);
    }
    let mut known = BTreeSet::new();
    loop {
        print_merged(global, &mut logs).await;
        let problems: BTreeSet<String> =
            logs.iter().filter_map(|it| it.problem.clone()).chain(unknown.clone()).collect();
        if !args.follow {
            if problems.is_empty() {
                return Ok(());
            }
            let lines = Vec::from_iter(problems).join("\n  ");
            return Err(Failure::Unreachable(format!("the logs are incomplete\n  {lines}")).into());
        }
        for problem in problems.difference(&known) {
            eprintln!("note: no logs of {}", visible::line(problem));
        }
        known = problems;
        tokio::time::sleep(FOLLOW_EVERY).await;
        read_all(global, &mut logs).await;
    }
}

/// The nodes to read, and the problem if only the local one is known.
async fn choose(
    global: &Global,
    local: Option<NodeId>,
    wanted: &[NodeId],
) -> Result<(Vec<NodeId>, Option<String>)> {
    if local.is_some_and(|me| wanted == [me]) {
        return Ok((wanted.to_vec(), None));
    }
    let is_wanted = |node: &NodeId| wanted.is_empty() || wanted.contains(node);
    let mut members = match (each_node::members(global).await, local.filter(is_wanted)) {
        (Err(error), Some(me)) => return Ok((vec![me], Some(format!("other nodes: {error:#}")))),
        (members, _) => members?,
    };
    if let Some(node) = wanted.iter().find(|node| !members.contains(node)) {
        return Err(Failure::Refused(format!("there is no node {node}")).into());
    }
    members.retain(is_wanted);
    Ok((members, None))
}

/// One log of one node.
struct Log {
    node: NodeId,
    /// Set for the local node, whose files this process reads itself.
    files: Option<Config>,
    /// The next request.
    query: LogQuery,
    asked: Option<JoinHandle<Result<LogPage>>>,
    /// What is read and not printed yet.
    entries: VecDeque<LogEntry>,
    /// Whether this round needs another page.
    has_more: bool,
    omits_earlier: bool,
    /// The node's time at the beginning of this round. A busy log would otherwise never end it.
    until: Option<WallMillis>,
    /// Why the last request has failed.
    problem: Option<String>,
}

impl Log {
    fn new(
        node: NodeId,
        source: LogSource,
        since: Option<WallMillis>,
        files: Option<&Config>,
    ) -> Self {
        Self {
            node,
            files: files.cloned(),
            query: LogQuery { node: Some(node), source, since, after: None },
            asked: None,
            entries: VecDeque::new(),
            has_more: false,
            omits_earlier: false,
            until: None,
            problem: None,
        }
    }

    /// Requests the next page, unless that request is running.
    fn ask(&mut self, global: &Global) {
        let (global, files, query) = (global.clone(), self.files.clone(), self.query);
        let page = async move {
            match files {
                Some(config) => log_reader::page(&config, query).await,
                None => api_client::call::<Logs>(&global, query).await,
            }
        };
        self.asked.get_or_insert_with(|| tokio::spawn(each_node::in_time(page)));
    }

    /// Takes that page. It does not wait for a node that has failed, which would delay all others.
    async fn receive(&mut self) {
        let Some(asked) = self.asked.take_if(|it| self.problem.is_none() || it.is_finished())
        else {
            return;
        };
        let (node, source) = (self.node, self.query.source.as_str());
        let mut page = match asked.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(page) => page,
            Err(error) => {
                self.has_more = false;
                self.problem.get_or_insert(format!("{node}: {error:#}"));
                return;
            }
        };
        // Processes take their times before they write.
        page.entries.sort_by_key(|entry| entry.at);
        let wants_all =
            self.query.since.is_some() || self.query.after.is_some() || self.problem.is_some();
        if page.omits_earlier && wants_all {
            let first = clock(page.entries.first().map_or(page.now, |it| it.at));
            eprintln!("note: entries of {source} on {node} before {first} may be missing");
        }
        let until = *self.until.get_or_insert(page.now);
        // Entries after the node's present time are old ones, from before its clock was set back.
        let is_new = page.entries.first().is_some_and(|it| until < it.at && it.at <= page.now);
        (self.has_more, self.omits_earlier) = (page.has_more && !is_new, page.omits_earlier);
        (self.entries, self.query.after, self.problem) =
            (page.entries.into(), Some(page.end), None);
    }
}

/// Begins a round with one page of each log.
async fn read_all(global: &Global, logs: &mut [Log]) {
    for log in &mut *logs {
        log.until = None;
        log.ask(global);
    }
    for log in logs {
        log.receive().await;
    }
}

/// Keeps the newest entries, of a period for which no log has left any out.
fn keep_recent(logs: &mut [Log]) {
    let mut times: Vec<_> = logs.iter().flat_map(|log| &log.entries).map(|it| it.at).collect();
    times.sort_unstable();
    let cut = logs.iter().filter(|log| log.omits_earlier).filter_map(|log| log.entries.front());
    let from = cut.map(|it| it.at).chain(times.into_iter().nth_back(RECENT_ENTRIES - 1)).max();
    for log in logs {
        log.entries.retain(|entry| Some(entry.at) >= from);
    }
}

async fn print_merged(global: &Global, logs: &mut [Log]) {
    let width = logs.iter().map(|log| log.node.as_str().len()).max().unwrap_or_default();
    loop {
        for log in &mut *logs {
            while log.entries.is_empty() && log.has_more {
                log.ask(global);
                log.receive().await;
            }
        }
        let waiting = logs.iter_mut().filter(|log| !log.entries.is_empty());
        let Some(log) = waiting.min_by_key(|log| log.entries[0].at) else { return };
        let Some(LogEntry { at, text }) = log.entries.pop_front() else { return };
        let (node, source) = (log.node.as_str(), log.query.source.as_str());
        if global.json {
            let entry = json!({ "at": at, "node": node, "source": source, "text": text });
            println!("{}", visible::line(&entry.to_string()));
        } else {
            println!("{} {node:width$} {source:10} {}", clock(at), indented(&text));
        }
    }
}

/// Further lines are indented, so that no client's text can pass for an entry.
fn indented(text: &str) -> String {
    visible::lines(&text.replace('\t', "    ")).replace('\n', "\n    ")
}

fn since(text: &str) -> Result<WallMillis, String> {
    let now = Timestamp::now();
    let time = moment::time(&format!("{text} ago"), now).or_else(|_| moment::time(text, now))?;
    Ok(u64::try_from(time.0 / 1000).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_takes_ages_and_the_times_of_the_output() {
        let now = quorate_agent::node::wall_millis();
        for (age, minutes) in [("10m", 10), ("2h", 120), ("1d", 1440), ("5 minutes ago", 5)] {
            assert!(since(age).unwrap().abs_diff(now - minutes * 60_000) < 60_000, "{age}");
        }
        assert_eq!(since(&clock(now)), Ok(now));
        assert!(since("10").is_err());
    }
}

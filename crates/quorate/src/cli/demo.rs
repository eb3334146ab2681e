//! `quorate demo`: runs a real cluster of three processes on this machine, with a workload.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_api::cluster::{Events, Status};
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::state::Event;
use tokio::process::{Child, Command};
use workload::Workload;

use super::{Global, api_client, operate, show};

mod mistake;
mod regions;
mod tables;
mod workload;

/// Names of the demo's nodes.
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Pause between two summaries of the workload.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Longest time until the cluster is complete.
const START_WAIT: Duration = Duration::from_secs(90);
/// Longest time until the servers have stopped.
const END_WAIT: Duration = Duration::from_secs(10);
/// Pause between two checks of the cluster.
const LOOK: Duration = Duration::from_millis(50);
/// Distance from the first port to those of quorum tables. Scripts reserve ten ports for a demo, and
/// use the last one themselves.
const TABLES_FROM: usize = 10;

/// `quorate demo`.
#[derive(Debug, Clone, clap::Args)]
pub struct DemoArgs {
    /// First of nine consecutive ports on 127.0.0.1. Quorum tables use PORT + 10 to PORT + 12 if
    /// these are free. With --regions, each region needs four ports.
    #[arg(long, default_value_t = 7432)]
    pub port: u16,
    /// End the demo after this many seconds, and check that no acknowledged row is missing.
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Kill the writer's PostgreSQL once, to show a failover.
    #[arg(long)]
    pub hurt: bool,
    /// Run an UPDATE without WHERE, find it, and undo it.
    #[arg(long)]
    pub mistake: bool,
    /// Show this many regions instead (2 to 4): they all write during a network partition, and then
    /// converge.
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=4), conflicts_with_all = ["seconds", "hurt", "mistake"])]
    pub regions: Option<u8>,
    /// Directory of PostgreSQL's programs.
    #[arg(long)]
    pub postgres_bin: Option<PathBuf>,
}

struct Demo {
    program: PathBuf,
    dir: PathBuf,
    nodes: &'static [&'static str],
    port: u16,
    temporary: bool,
    postgres_bin: Option<PathBuf>,
    children: Vec<(usize, Child)>,
}

impl Demo {
    fn node_dir(&self, i: usize) -> PathBuf {
        self.dir.join(self.nodes[i])
    }

    /// A node's address of one kind: 0 is its gateway, 1 its link, 2 its page, and 3 its region's
    /// relay.
    fn address(&self, kind: usize, i: usize) -> String {
        format!("127.0.0.1:{}", usize::from(self.port) + kind * self.nodes.len() + i)
    }

    fn ports(&self, i: usize) -> [String; 3] {
        [0, 1, 2].map(|kind| self.address(kind, i))
    }

    fn global(&self, i: usize) -> Global {
        Global {
            dir: Some(self.node_dir(i)),
            url: None,
            ca: None,
            admin_token: None,
            json: false,
            is_step: false,
        }
    }

    async fn quorate(&self, args: &[&str]) -> Result<String> {
        let output = Command::new(&self.program)
            .args(args)
            .env_remove("QUORATE_DIR")
            .env_remove("QUORATE_URL")
            .stdin(Stdio::null())
            .output()
            .await?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn node_args(&self, i: usize) -> Vec<String> {
        let [gateway, link, web] = self.ports(i);
        let dir = self.node_dir(i).display().to_string();
        let mut args: Vec<String> = [
            "--dir",
            &dir,
            "--name",
            self.nodes[i],
            "--advertise",
            "127.0.0.1",
            "--gateway",
            &gateway,
            "--link",
            &link,
            "--web",
            &web,
        ]
        .map(str::to_owned)
        .to_vec();
        let tables = usize::from(self.port) + TABLES_FROM;
        if self.nodes == NODES && tables + NODES.len() <= 1 << 16 {
            args.extend(["--tables".to_owned(), format!("127.0.0.1:{}", tables + i)]);
        }
        if let Some(bin) = &self.postgres_bin {
            args.extend(["--postgres-bin".to_owned(), bin.display().to_string()]);
        }
        args
    }

    /// Creates a cluster with this node as its first one.
    async fn init(&self, i: usize) -> Result<()> {
        let args = self.node_args(i);
        let mut words: Vec<&str> = vec!["init", "--small"];
        words.extend(args.iter().map(String::as_str));
        self.quorate(&words).await.map(drop)
    }

    fn start(&mut self, i: usize) -> Result<()> {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("{}.log", self.nodes[i])))?;
        let child = Command::new(&self.program)
            .arg("run")
            .arg("--dir")
            .arg(self.node_dir(i))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only the demo, which ends its nodes itself.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        self.children.retain(|(n, _)| *n != i);
        self.children.push((i, child));
        Ok(())
    }

    /// Restarts nodes whose process was killed, as a service manager would.
    fn restart_dead_nodes(&mut self) -> Result<()> {
        for (i, name) in NODES.iter().enumerate() {
            let dead = self
                .children
                .iter_mut()
                .find(|(n, _)| *n == i)
                .is_none_or(|(_, child)| matches!(child.try_wait(), Ok(Some(_)) | Err(_)));
            if dead {
                print_now(&format!("the Quorate process of {name} has ended: restarting it"));
                self.start(i)?;
            }
        }
        Ok(())
    }

    /// The cluster's status from the first node that answers.
    async fn status(&self) -> Option<ClusterStatus> {
        for i in 0..NODES.len() {
            if let Ok(status) = api_client::call::<Status>(&self.global(i), ()).await {
                return Some(status);
            }
        }
        None
    }

    async fn events(&self) -> Vec<Event> {
        let mut newest: Vec<Event> = Vec::new();
        for i in 0..NODES.len() {
            if let Ok(events) = api_client::call::<Events>(&self.global(i), ()).await
                && events.last().map(|e| e.seq) > newest.last().map(|e| e.seq)
            {
                newest = events;
            }
        }
        newest
    }

    fn postmaster_file(&self, node: &str) -> PathBuf {
        self.dir.join(node).join("pg/data/postmaster.pid")
    }

    /// Kills the demo's processes, and waits until their PostgreSQL servers have stopped.
    async fn end(&mut self) {
        for (_, child) in &mut self.children {
            let _ = child.start_kill();
        }
        for (_, child) in &mut self.children {
            let _ = child.wait().await;
        }
        let deadline = Instant::now() + END_WAIT;
        for node in self.nodes {
            while running(&self.postmaster_file(node)) && Instant::now() < deadline {
                tokio::time::sleep(LOOK).await;
            }
        }
        if self.temporary {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// Whether the process in a postmaster.pid still runs in that data directory.
fn running(file: &Path) -> bool {
    let pid = fs::read_to_string(file).ok().and_then(|t| t.lines().next().map(str::to_owned));
    let Some(pid) = pid else { return false };
    fs::read_link(format!("/proc/{}/cwd", pid.trim()))
        .is_ok_and(|dir| Some(dir.as_path()) == file.parent())
}

fn print_now(text: &str) {
    println!("{text}");
    let _ = std::io::stdout().flush();
}

/// Fails if another program uses one of the demo's ports: it would be taken for a node.
fn check_ports_free(first: u16, count: usize) -> Result<()> {
    let last = first.checked_add(count as u16 - 1).context("--port is too high")?;
    for port in first..=last {
        std::net::TcpListener::bind(("127.0.0.1", port)).with_context(|| {
            format!(
                "cannot listen on 127.0.0.1:{port}. The demo needs ports {first} to {last}. Stop \
                 the program that uses port {port}, or choose other ports with --port"
            )
        })?;
    }
    Ok(())
}

/// `quorate demo`.
pub(crate) async fn demo(global: &Global, args: DemoArgs) -> Result<()> {
    let (nodes, ports) = match args.regions.map(usize::from) {
        Some(count) => (&regions::NAMES[..count], 4 * count),
        None => (&NODES[..], 3 * NODES.len()),
    };
    check_ports_free(args.port, ports)?;
    let began = Instant::now();
    let (dir, temporary) = match &global.dir {
        Some(dir) => {
            if dir.join(quorate_server::config::FILE).exists() {
                bail!("{} holds a node: choose another --dir for the demo", dir.display());
            }
            fs::create_dir_all(dir)?;
            (fs::canonicalize(dir)?, false)
        }
        None => (std::env::temp_dir().join(format!("quorate-demo-{}", std::process::id())), true),
    };
    fs::create_dir_all(&dir)?;
    let _lock = quorate_server::lock::take(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
    let mut demo = Demo {
        program: std::env::current_exe()?,
        dir,
        nodes,
        port: args.port,
        temporary,
        postgres_bin: args.postgres_bin.clone(),
        children: Vec::new(),
    };
    let result = tokio::select! {
        result = run_demo(&mut demo, &args, began) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
        _ = terminated() => Ok(()),
    };
    print_now("\nending the demo");
    demo.end().await;
    result
}

async fn terminated() {
    match tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()) {
        Ok(mut signal) => drop(signal.recv().await),
        Err(_) => std::future::pending().await,
    }
}

async fn run_demo(demo: &mut Demo, args: &DemoArgs, began: Instant) -> Result<()> {
    if args.regions.is_some() {
        return Box::pin(regions::run(demo)).await;
    }
    print_now(&format!("starting three nodes on this host, in {}", demo.dir.display()));
    let is_new = !demo.node_dir(0).join("quorate.toml").exists();
    start_first_node(demo).await?;
    let password = fs::read_to_string(demo.node_dir(0).join("superuser.password"))?;
    let password = password.trim().to_owned();
    let workload = Workload::start(demo, &password);
    workload.first_row().await?;
    print_now(&format!("first row written after {:.1} s", began.elapsed().as_secs_f64()));
    join_others(demo).await?;
    wait_until_complete(demo).await?;
    if is_new {
        let first = demo.node_dir(0).display().to_string();
        demo.quorate(&["config", "set", "gateway.consistency", "fresh", "--dir", &first]).await?;
    }
    print_now(&format!("three nodes after {:.1} s\n", began.elapsed().as_secs_f64()));
    operate::print_status(&demo.global(0)).await?;
    if args.mistake {
        Box::pin(mistake::show(demo)).await?;
    }
    guide(demo, &password).await;
    watch(demo, args, &workload).await
}

/// Starts the first node, and nodes kept from an earlier demo.
async fn start_first_node(demo: &mut Demo) -> Result<()> {
    if !demo.node_dir(0).join("quorate.toml").exists() {
        demo.init(0).await?;
    }
    // Nodes kept from an earlier demo are needed for a majority.
    for i in 0..NODES.len() {
        if demo.node_dir(i).join("quorate.toml").exists() {
            demo.start(i)?;
        }
    }
    Ok(())
}

/// Joins the other nodes, each with its own token.
async fn join_others(demo: &mut Demo) -> Result<()> {
    let first = demo.node_dir(0).display().to_string();
    for i in 1..NODES.len() {
        if !demo.node_dir(i).join("quorate.toml").exists() {
            let token = demo.quorate(&["token", "--dir", &first]).await?;
            let [_, link, _] = demo.ports(0);
            let args = demo.node_args(i);
            let mut words: Vec<&str> = vec!["join", &link, "--token", &token];
            words.extend(args.iter().map(String::as_str));
            demo.quorate(&words).await?;
            demo.start(i)?;
        }
    }
    Ok(())
}

/// Waits until every node counts for commits and votes.
async fn wait_until_complete(demo: &Demo) -> Result<()> {
    let deadline = Instant::now() + START_WAIT;
    loop {
        if let Some(status) = demo.status().await {
            let cohort = status.authority.cohort();
            if quorate_api::status::serving(&status).is_some()
                && cohort.len() == NODES.len()
                && status.voters.len() == NODES.len()
            {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "not all nodes of the cluster became ready in time:\n{}",
                    show::picture(&status)
                );
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn guide(demo: &Demo, password: &str) {
    let [gateway, _, _] = demo.ports(0);
    let port = gateway.rsplit(':').next().unwrap_or_default().to_owned();
    let dir = demo.node_dir(0).display().to_string();
    let program = demo.program.display();
    print_now("\nconnect, through any of the three gateways:");
    print_now(&format!("  PGPASSWORD={password} psql -h 127.0.0.1 -p {port} -U postgres"));
    let tables = tables::guide(&demo.global(0)).await;
    print_now(
        &tables.unwrap_or_else(|error| format!("quorum tables are not available: {error:#}")),
    );
    print_now("watch the cluster:");
    print_now(&format!("  http://{}   # in a browser", demo.address(2, 0)));
    print_now(&format!("  {program} status --watch --dir {dir}"));
    print_now("switch over:");
    print_now(&format!("  {program} switchover --dir {dir}"));
    print_now("cause a failure:");
    if let Some(writer) = demo.status().await.and_then(|s| s.writer) {
        let file = demo.postmaster_file(writer.as_str());
        print_now(&format!("  kill -9 $(head -1 {})   # the writer's PostgreSQL", file.display()));
        let pid = demo
            .children
            .iter()
            .find(|(i, _)| NODES[*i] == writer.as_str())
            .and_then(|(_, child)| child.id());
        if let Some(pid) = pid {
            print_now(&format!(
                "  kill -9 {pid}   # the writer's Quorate, which also stops its PostgreSQL"
            ));
        }
    }
    print_now("end: Ctrl-C\n");
}

/// Prints new events and the workload's progress, until the demo's time is over.
async fn watch(demo: &mut Demo, args: &DemoArgs, workload: &Workload) -> Result<()> {
    let until = args.seconds.map(|s| Instant::now() + Duration::from_secs(s));
    let mut seen = demo.events().await.last().map_or(0, |e| e.seq);
    let mut next_report = Instant::now() + REPORT_EVERY;
    let mut kill_at = args.hurt.then(|| Instant::now() + REPORT_EVERY);
    workload.reset_longest_pause();
    loop {
        demo.restart_dead_nodes()?;
        for event in demo.events().await {
            if event.seq <= seen {
                continue;
            }
            seen = event.seq;
            let at = quorate_core::human_readable::clock(event.at);
            let time = at.split(' ').nth(1).unwrap_or_default();
            print_now(&format!("{time} term {} {}: {}", event.term, event.kind, event.because));
        }
        if kill_at.is_some_and(|at| Instant::now() >= at) {
            kill_at = None;
            kill_writer(demo).await;
        }
        if Instant::now() >= next_report {
            next_report += REPORT_EVERY;
            let writer = demo.status().await.and_then(|s| quorate_api::status::serving(&s));
            let writer = writer.map_or("none".to_owned(), |w: NodeId| w.to_string());
            let (rows, pause) = workload.rows_and_pause();
            print_now(&format!(
                "{rows} rows written, longest pause so far {:.2} s, writer: {writer}",
                pause.as_secs_f64()
            ));
        }
        if until.is_some_and(|at| Instant::now() >= at) {
            return workload.verify(demo).await;
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn kill_writer(demo: &Demo) {
    let Some(writer) = demo.status().await.and_then(|s| s.writer) else { return };
    let Ok(text) = fs::read_to_string(demo.postmaster_file(writer.as_str())) else { return };
    let pid = text.lines().next().and_then(|l| l.trim().parse::<i32>().ok());
    if let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) {
        print_now(&format!("--- kill -9 of the writer's PostgreSQL ({writer})"));
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

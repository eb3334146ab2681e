//! `quorate init --take-over` and `quorate join --take-over`: a node with a server that exists.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use quorate_core::Because;
use quorate_core::document::{Document, Timing};
use quorate_core::state::Change;
use quorate_server::config::{Config, ConfigFile, FILE};
use quorate_server::take_over::{self, Plan, Request};
use serde_json::json;

use super::api_client::Failure;
use super::cluster::{found, new_authority};
use super::{Global, NodeArgs};

/// The options of `quorate init` and `quorate join` for a server that exists.
#[derive(Debug, Clone, clap::Args)]
pub struct TakeOver {
    /// Take over the running PostgreSQL of this data directory, in place: a primary with `init`, its
    /// standbys with `join`. It serves until the first `quorate run`, which restarts it behind the
    /// gateway. PGUSER and PGPASSWORD say how to log in, if the directory's owner cannot.
    #[arg(long, value_name = "DATA_DIR")]
    pub take_over: Option<PathBuf>,
    /// Change nothing, and list what would differ and every obstacle. The exit code is 3 if there is
    /// an obstacle.
    #[arg(long, requires = "take_over")]
    pub check: bool,
    /// Accept a loss that the check names, such as `unlogged` or `hba:97`.
    #[arg(long, value_name = "LOSS", requires = "take_over", value_delimiter = ',')]
    pub accept: Vec<String>,
}

/// Checks the server, and prints the result. `None`: nothing more is to be done.
pub(super) async fn check(
    global: &Global,
    (args, node): (&TakeOver, &NodeArgs),
    mut file: ConfigFile,
    joins: bool,
) -> Result<Option<Plan>> {
    let data_dir = args.take_over.as_deref().unwrap_or(Path::new(""));
    let is_repeated = global.dir().join(FILE).exists() && !args.check;
    if is_repeated {
        let config = Config::load(global.dir())?;
        if !take_over::is_prepared(&config)? || config.data_dir() != data_dir.canonicalize()? {
            bail!(
                "{} already holds node {}: choose another --dir",
                config.dir.display(),
                config.file.name
            );
        }
        if joins {
            return finish(global, &config, None).map(|()| None);
        }
        // The node has never run, so it can begin again with the server's present settings.
        let socket = std::mem::take(&mut file.listen.socket);
        file = config.file;
        file.listen.socket = socket;
    }
    let config = Config { dir: std::path::absolute(global.dir())?, file };
    let (keeps_address, accepted) = (node.gateway.is_none() && !is_repeated, &args.accept);
    let keeps_sockets = node.socket.is_empty();
    let request = Request { config, data_dir, joins, keeps_address, keeps_sockets, accepted };
    let (report, plan) = Box::pin(take_over::survey(request)).await;
    let document = plan.as_ref().filter(|_| !joins).map(|plan| plan.document.without_secrets());
    let (lines, obstacles) = (report.lines(), report.obstacles());
    match global.json {
        true => {
            println!("{}", json!({ "lines": lines, "obstacles": obstacles, "document": document }))
        }
        false => print!("{report}"),
    }
    if plan.is_none() {
        let text =
            format!("obstacles to the take-over: {}. Quorate changed nothing", report.obstacles());
        return Err(Failure::Refused(text).into());
    }
    if args.check && !global.json {
        println!("no obstacle. Quorate changed nothing");
    }
    Ok(plan.filter(|_| !args.check))
}

/// Makes the first node of a cluster.
pub(super) async fn init(global: &Global, plan: Plan, timing: Timing) -> Result<()> {
    let former = global.dir().join(FILE);
    let _lock = former.exists().then(|| quorate_server::lock::take(global.dir())).transpose()?;
    if former.exists() {
        let is_prepared = take_over::is_prepared(&Config::load(global.dir())?)?;
        anyhow::ensure!(
            is_prepared,
            "the node has begun its take-over meanwhile: see `quorate status`"
        );
        // First, so that no node starts from a store that is half replaced.
        std::fs::remove_file(former)?;
    }
    plan.prepare().await?;
    let text =
        format!("the cluster takes over the PostgreSQL in {}", plan.config.data_dir().display());
    let origin = [
        Change::SystemId { system_id: plan.system_id() },
        Change::Note { kind: "taken-over".to_owned(), because: Because::new("op-init", text) },
    ];
    let authority = new_authority()?;
    found(&plan.config, &authority, Document { timing, ..plan.document }, origin).await?;
    // Last, so that the same command can be repeated after an interruption.
    let config = Config::create(global.dir(), plan.config.file)?;
    finish(global, &config, Some(authority.cluster_id()))
}

/// Keeps the former service away, and says what comes next.
pub(super) fn finish(global: &Global, config: &Config, cluster_id: Option<&str>) -> Result<()> {
    take_over::hold_service(config)?;
    let (name, data_dir, dir) = (config.file.name, config.data_dir(), global.dir().display());
    if global.json {
        println!("{}", json!({ "cluster_id": cluster_id, "node": name, "data_dir": data_dir }));
        return Ok(());
    }
    println!(
        "\nnode {name} is ready to take over {}, whose server still runs\n\
         next: {}, which restarts PostgreSQL once, behind the gateway\n\
         to cancel: quorate standalone --dir {dir}",
        data_dir.display(),
        global.start_command()
    );
    Ok(())
}

//! Points pg_cron's jobs for the local server at its private socket.
//!
//! pg_cron stores a host and a port with each job. A job from a dump, from a server that Quorate took
//! over, or from a release before 0.7.0 names `localhost`, where PostgreSQL does not listen.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_agent::node::Reigning;
use quorate_agent::node::while_writer::{Turn, WriterWork, while_writer};
use quorate_agent::{Database, Node};
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;
use quorate_sql::{Error, Server};
use tokio::sync::watch;

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;

/// Pause between two looks at the jobs, which only a restore gives another host.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// pg_cron's database, if it exists and pg_cron connects for its jobs.
const DATABASE: &str = "
    SELECT datname FROM pg_database WHERE datname = current_setting('cron.database_name', true)
        AND current_setting('cron.host', true) = ''
        AND current_setting('cron.use_background_workers', true) = 'off'";

const IS_INSTALLED: &str = "EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron')";

const MISDIRECTED: &str = "
    (nodename IN ('', 'localhost', '127.0.0.1', '::1') OR nodename LIKE '/%')
    AND (nodename, nodeport) <> ('', current_setting('port')::int)";

pub(super) struct CronJobs {
    node: Arc<Node>,
    error: watch::Sender<Option<String>>,
}

impl CronJobs {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), error: watch::Sender::default() }
    }
}

struct Redirection(Arc<CronJobs>);

impl WriterWork for Redirection {
    type Plan = ();

    fn plan(node: &Node, _: &Reigning, (): &()) -> Option<()> {
        let state = node.parts.consensus.state();
        let is_wanted = quorate_postgres::directs_cron_jobs(&state.document().postgresql);
        (is_wanted && node.serves(&state).is_some()).then_some(())
    }

    async fn work(&mut self, turn: Turn<()>) {
        let Some(database) = &turn.node.parts.database else { return turn.over().await };
        let keep = async {
            loop {
                let error = Box::pin(redirect(database)).await.err();
                self.0.error.send_replace(error.map(|error| error.to_string()));
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            () = turn.over() => {}
            () = keep => {}
        }
    }

    fn rest(&mut self, _: &Node) {
        self.0.error.send_replace(None);
    }
}

async fn redirect(database: &Database) -> Result<(), Error> {
    let server = Server::local("the writer", database.admin.superuser_login("postgres"));
    let Some(name) = server.open().await?.value::<Option<String>>(DATABASE, &[]).await? else {
        return Ok(());
    };
    let db = server.database(&name).open().await?;
    let is_needed = format!("EXISTS (SELECT FROM cron.job WHERE {MISDIRECTED})");
    if db.value(IS_INSTALLED, &[]).await? && db.value(&is_needed, &[]).await? {
        let set = "nodename = '', nodeport = current_setting('port')::int";
        db.batch(&format!("UPDATE cron.job SET {set} WHERE {MISDIRECTED}")).await?;
        tracing::info!("pg_cron's jobs for the local server now use its private socket");
    }
    Ok(())
}

impl Subsystem for CronJobs {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("cron-jobs", while_writer(Arc::clone(&self.node), Redirection(self)));
    }

    fn routes() -> Routes {
        Routes::default()
    }

    fn findings(&self) -> Vec<Finding> {
        let finding = |error: &String| {
            let what = format!("Quorate cannot check the hosts of pg_cron's jobs: {error}");
            Finding::new("cluster", "cron-jobs-unchecked", what)
                .remedy("Look for failed runs in cron.job_run_details")
        };
        self.error.borrow().iter().map(finding).collect()
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
}

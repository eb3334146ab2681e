//! Copies of tables, to and from another PostgreSQL.

use std::fmt;
use std::sync::Arc;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use maud::html;
use quorate_agent::Node;
use quorate_api::copies::{
    AssignCopyTask, Copies, CopyComparison, CopyComparisonRequest, CopyReport, CopyTaskRequest,
    Revision, StartCopy, StartCopyRequest,
};
use quorate_api::status::ClusterStatus;
use quorate_copy::{CopyJobs, commands};
use quorate_core::because::list;
use quorate_core::finding::Finding;

use super::{REPORT_EVERY, REPORT_WAIT};
use crate::context::{Api, Panel, Reply, Routes, Subsystem, on_writer};
use crate::exposition::{Out, gauge};
use crate::latest::Latest;
use crate::markup::Head::Text;
use crate::markup::{head, prose, wide};
use crate::random::random_hex;
use crate::web::problem::{refused, unavailable};

const AREA: &str = "copies";
/// Random bytes in the names of a copy's objects, and in its password.
const ID_BYTES: usize = 4;
const PASSWORD_BYTES: usize = 24;

pub(super) struct TableCopies {
    node: Arc<Node>,
    jobs: Arc<CopyJobs>,
    /// The writer's last reports.
    shown: Latest<Vec<CopyReport>>,
}

impl TableCopies {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), jobs: Arc::default(), shown: Latest::default() }
    }

    fn reports(&self) -> Vec<CopyReport> {
        commands::reports(&self.node.parts.consensus.state(), &self.jobs)
    }
}

impl Subsystem for TableCopies {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn(
            "copies",
            quorate_copy::run(Arc::clone(&self.node), Arc::clone(&self.jobs)),
        );
    }

    fn routes() -> Routes {
        Routes::default()
            .on::<Copies>(all)
            .on::<StartCopy>(start)
            .on::<AssignCopyTask>(assign)
            .on::<CopyComparison>(comparison)
    }

    fn findings(&self) -> Vec<Finding> {
        let stuck = |(name, problem)| {
            Finding::new(AREA, "copy-stuck", format!("copy {name} is stuck: {problem}"))
                .about(name)
                .remedy("Act soon, because the source keeps its WAL meanwhile")
        };
        self.jobs.problems().into_iter().map(stuck).collect()
    }

    fn metrics(&self, _: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        let reports = self.reports();
        if reports.is_empty() {
            return Ok(());
        }
        let series = reports.iter().filter_map(|it| {
            Some((vec![("copy", it.name.as_str())], it.progress.lag_bytes? as f64))
        });
        out.all(
            &gauge(
                "quorate_copy_lag_bytes",
                "WAL that the following side of a copy has not confirmed.",
            ),
            series,
        )
    }

    fn panel<'a>(&'a self, api: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async {
            let own = Some(self.reports()).filter(|own| !own.is_empty())?;
            let api = api.clone();
            let ask = async move { all(api, ()).await.ok() };
            let reports = self.shown.get(REPORT_EVERY, REPORT_WAIT, ask).await.unwrap_or(own);
            let line =
                list(reports.iter().map(|it| format!("`{}`: {}", it.name, it.progress.words())));
            let table = html! { table {
                (head(&[Text("copy"), Text("takes writes"), Text("follows"), Text("state")]))
                tbody { @for copy in &reports { tr {
                    td { (copy.name) } td { (copy.sides().0) } td { (copy.sides().1) } td { (prose(&copy.progress.words())) }
                } } }
            } };
            let details =
                html! { section { h2 { "Copies of tables" } (wide("Copies of tables", &table)) } };
            Some(Panel { area: AREA, title: "Copies", line, details })
        })
    }
}

async fn all(api: Api, (): ()) -> Reply<Copies> {
    let reports = api.subsystem::<TableCopies>()?.reports();
    on_writer::<Copies, _>(&api, &(), |_| async { Ok(reports) }).await
}

async fn start(api: Api, ask: StartCopyRequest) -> Reply<StartCopy> {
    let random = |bytes| random_hex(bytes).map_err(|error| unavailable(error.to_string()));
    let secrets = (random(ID_BYTES)?, random(PASSWORD_BYTES)?);
    on_writer::<StartCopy, _>(&api, &ask, |writer| {
        commands::start(&api.node, writer.database, &ask, secrets).err_into()
    })
    .await
}

async fn assign(api: Api, ask: CopyTaskRequest) -> Reply<AssignCopyTask> {
    let work = |_| async { Ok(Revision { revision: commands::assign(&api.node, &ask).await? }) };
    on_writer::<AssignCopyTask, _>(&api, &ask, work).await
}

async fn comparison(api: Api, ask: CopyComparisonRequest) -> Reply<CopyComparison> {
    let jobs = &api.subsystem::<TableCopies>()?.jobs;
    let tables = commands::comparison(jobs, &ask.name, ask.revision);
    let gone = || refused("the writer has no such comparison: run `quorate copy verify` again");
    on_writer::<CopyComparison, _>(&api, &ask, |_| async { tables.ok_or_else(gone) }).await
}

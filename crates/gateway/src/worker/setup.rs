//! The steps from a dial to a server connection that clients can use.
//!
//! A server on another node gets all that can be foreseen in one round trip:
//!
//! ```text
//! startup packet | facts of the session | the catalog, if its cache is old | the client's settings
//! ```

use std::rc::Rc;

use quorate_core::gateway::SynchronousCommit;
use quorate_core::{NodeId, log_level};
use tokio::io::AsyncWriteExt;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use crate::limits::{self, FUNCTIONS_AGE_MS};
use crate::metrics::counters::count;
use crate::net::buffered_socket::Io;
use crate::net::local_socket::LocalStream;
use crate::nodes::stream_header;
use crate::pool::account::Account;
use crate::pool::fence::Fence;
use crate::pool::server::{Answer, Gone, Part, ROLE_ID, Server, catalog_query};
use crate::protocol::commit_floor;
use crate::protocol::settings::Settings;
use crate::stream::BoxStream;
use crate::transaction::hidden_warnings;
use crate::worker::thread::Worker;
use crate::worker::{catalog_reads, connect_privilege};

/// The connection that is wanted.
pub(super) struct Setup<'a> {
    pub(super) worker: &'a Worker,
    pub(super) account: &'a Rc<Account>,
    pub(super) node: NodeId,
    pub(super) here: bool,
    pub(super) part: Part,
    pub(super) settings: &'a Rc<Settings>,
}

/// A connection after its login.
struct LoggedIn<'a> {
    server: Box<Server>,
    /// The answer to [`facts_query`].
    facts: Answer,
    /// Set if queries for the catalog went with the login.
    reads_ahead: Option<MutexGuard<'a, ()>>,
}

impl<'a> Setup<'a> {
    pub(super) async fn run(self) -> Result<Box<Server>, Gone> {
        let dials = self.worker.dials(self.node);
        let turn = dials.acquire().await;
        count(&self.account.counters.opened);
        let logged_in = self.connect_above_floor().await;
        drop(turn);
        if self.is_far_writer() && matches!(logged_in, Err(Gone::Lost(_))) {
            self.worker.spares.clear();
        }
        let LoggedIn { mut server, reads_ahead, .. } = logged_in?;
        let knows = self.ensure_functions_known(&mut server, reads_ahead);
        let late = |_| self.late("list the functions of the database");
        timeout(limits::CATALOG_WAIT, knows).await.map_err(late)??;
        server.catch_up().await?;
        Ok(server)
    }

    /// Connects again if the role or the database sets `synchronous_commit` below the floor.
    async fn connect_above_floor(&self) -> Result<LoggedIn<'a>, Gone> {
        let logged_in = self.connect(None).await?;
        let floor = self.account.spec().floor;
        let is_below =
            |value: &[u8]| floor != SynchronousCommit::Off && commit_floor::is_below(value, floor);
        if self.part == Part::Replica || !logged_in.facts.column(0, 3).is_some_and(is_below) {
            return Ok(logged_in);
        }
        // Resetting a setting returns it to the startup packet's value, so this value must be high
        // enough.
        tracing::info!(
            user = %self.account.user, database = %self.account.database,
            "this role or database has synchronous_commit below \
             gateway.synchronous_commit_floor; the gateway raises the setting to {}",
            floor.as_str()
        );
        drop(logged_in);
        self.connect(Some(floor)).await
    }

    async fn connect(&self, raised: Option<SynchronousCommit>) -> Result<LoggedIn<'a>, Gone> {
        let Self { worker, node, .. } = *self;
        let far = match self.part {
            _ if self.here => None,
            Part::Writer(_) => Some(worker.spares.stream(&*worker.world, node).await),
            Part::Replica => Some(worker.world.dial(node).await),
        };
        let login = Box::pin(self.log_in(far.transpose().map_err(Gone::Lost)?, raised));
        let logged_in = match self.part {
            Part::Writer(_) => worker.patience.within(login).await,
            // A read can go to another server.
            Part::Replica => timeout(limits::OPEN_WAIT, login).await,
        };
        logged_in.map_err(|_| self.late("answer"))?
    }

    async fn log_in(
        &self,
        far: Option<BoxStream>,
        raised: Option<SynchronousCommit>,
    ) -> Result<LoggedIn<'a>, Gone> {
        let Self { worker, account, node, here, part, settings } = *self;
        let (io, fence) = self.socket(far).await?;
        // The connection counts as opened before its first query: if a setting changes during the
        // login, the connection is replaced, too.
        let began = worker.now();
        let startup = account.startup(part == Part::Replica, raised);
        let query = facts_query(part);
        let lacks = account.lacks_functions(began, FUNCTIONS_AGE_MS);
        let reads_ahead =
            account.reading_ahead.try_lock().ok().filter(|_| lacks && self.is_far_writer());
        let send_ahead = |server: &mut Server| {
            server.send_ahead(query.clone());
            let is_complete = match reads_ahead {
                Some(_) => {
                    catalog_reads::send_ahead(worker, account, server, (began, FUNCTIONS_AGE_MS))
                }
                None => account.functions().known,
            };
            if is_complete {
                server.apply_ahead(settings);
            }
        };
        let server = Server::open(io, (node, part, fence), &startup, here, began, send_ahead);
        let mut server = Box::new(server.await?);
        worker.follow(&server);
        // Not repeated after an error, because it would then show the client's settings.
        let facts = match server.is_ahead() && part != Part::Replica {
            true => server.ask(&query).await?,
            false => server.insist(&query).await?,
        };
        match part {
            Part::Writer(_) => self.check_writer(&mut server, &facts)?,
            Part::Replica => self.check_replica(&mut server, &facts)?,
        }
        Ok(LoggedIn { server, facts, reads_ahead })
    }

    async fn socket(&self, far: Option<BoxStream>) -> Result<(Io, Option<Fence>), Gone> {
        if let Some(mut far) = far {
            far.write_all(&stream_header::session(self.part)).await?;
            return Ok((Io::Far(far), None));
        }
        let Some(local) = self.worker.world.local() else {
            return Err(Gone::Lost("there is no PostgreSQL on this node".into()));
        };
        let Some(fence) = Fence::as_meant(&local, self.part) else {
            return Err(Gone::Lost(format!("{} answers no clients now", self.node)));
        };
        Ok((Io::Local(LocalStream::connect(&local.socket).await?), Some(fence)))
    }

    fn check_writer(&self, server: &mut Server, facts: &Answer) -> Result<(), Gone> {
        // Another try would not help a role from which a superuser has revoked these functions.
        if let Some(why) = facts.failed().filter(|_| !facts.has_code("42501")) {
            return Err(Gone::Lost(format!("cannot read the settings of a new session: {why}")));
        }
        self.account.set_reported(server);
        let logged = facts.column(0, 2).unwrap_or_default();
        if log_level::hides_warnings(log_level::NAME.as_bytes(), logged)
            && !self.worker.view().older_writer
        {
            let why = "the writer has yet to reset a log_min_messages above warning";
            return Err(Gone::Lost(why.to_owned()));
        }
        server.quiet = facts.column(0, 0).is_some_and(hidden_warnings::hides);
        if let Some(role) = facts.column(0, 1) {
            connect_privilege::learn_role(self.worker, self.account, role);
        }
        Ok(())
    }

    fn check_replica(&self, server: &mut Server, facts: &Answer) -> Result<(), Gone> {
        if facts.column(0, 1).is_some_and(|role| !self.account.rights.is_of(role)) {
            return Err(Gone::Lost(format!(
                "{} still has a former role with the client's user name because of replication lag",
                self.node
            )));
        }
        let text = facts.column(0, 0).and_then(|v| std::str::from_utf8(v).ok());
        server.incarnation = text.and_then(|v| v.parse().ok()).unwrap_or(0);
        Ok(())
    }

    /// Makes sure that the functions of the database are known. Reading them may take long if there
    /// are very many tables, so one connection reads them. Others wait only for the first read.
    async fn ensure_functions_known(
        &self,
        server: &mut Server,
        reads_ahead: Option<MutexGuard<'a, ()>>,
    ) -> Result<(), Gone> {
        let Self { worker, account, .. } = *self;
        let lacks = || account.lacks_functions(worker.now(), FUNCTIONS_AGE_MS);
        let has_defined_since = |time| account.code_defined.get().is_some_and(|at| at >= time);
        let is_only_old = account.functions().known
            && !has_defined_since(account.functions_read.get().saturating_add(1));
        let another_reads = reads_ahead.is_none() && account.reading_ahead.try_lock().is_err();
        if !lacks() || is_only_old && another_reads {
            return Ok(());
        }
        let _reading = account.reading.lock().await;
        // Answers to queries that went with the login show the catalog of that time.
        let shown = if reads_ahead.is_some() && !has_defined_since(server.opened) {
            server.opened
        } else {
            server.catch_up().await?;
            worker.now()
        };
        catalog_reads::learn_functions(worker, account, server, (shown, FUNCTIONS_AGE_MS)).await
    }

    fn is_far_writer(&self) -> bool {
        !self.here && self.part != Part::Replica
    }

    fn late(&self, what: &str) -> Gone {
        Gone::Lost(format!("{} did not {what} in time", self.node))
    }
}

/// The first query of a session.
fn facts_query(part: Part) -> Vec<u8> {
    let sql = match part {
        Part::Writer(_) => format!(
            "SELECT current_setting('client_min_messages'), {ROLE_ID}, \
             current_setting('log_min_messages'), current_setting('synchronous_commit')"
        ),
        Part::Replica => format!(
            "SELECT (1000000 * extract(epoch FROM pg_postmaster_start_time()))::bigint, {ROLE_ID}"
        ),
    };
    catalog_query(sql.as_bytes())
}

//! Plays a case on one server, one turn at a time, and looks at its effects after each.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::case::{Case, Turn};
use super::verdict::Outcome;
use crate::compare::client::Client;
use crate::compare::excuses::{self, ResetName};
use crate::compare::rig::{ADMIN, APP, Rig};
use crate::compare::route::Route;
use crate::compare::transcript::{Exchange, Phase};
use crate::wire::{Address, Session};
use crate::workload::Login;

/// A database of its own, because its dynamic SQL would change the other modes' routing.
const DATABASE: &str = "effects";
/// Time between two looks for the statement that is to be cancelled.
const SLEEPER_POLL: Duration = Duration::from_millis(5);

const CLEAR: &str = "DELETE FROM public.notes; DELETE FROM acme.notes; DELETE FROM globex.notes; \
                     DELETE FROM payments; SELECT setval('runs', 1)";
const EFFECTS: &str = "SELECT last_value - 1, ARRAY(
        SELECT 'public' || n FROM public.notes n UNION ALL SELECT 'acme' || n FROM acme.notes n
        UNION ALL SELECT 'globex' || n FROM globex.notes n
        UNION ALL SELECT 'payments' || p FROM payments p ORDER BY 1)
    FROM runs";
const SLEEPERS: &str = "SELECT count(*) FROM pg_stat_activity \
                        WHERE wait_event = 'PgSleep' AND datname = current_database()";

/// The places to which a case's sessions connect.
pub(super) struct Stage<'a> {
    rig: &'a Rig,
    /// The clients' gateway or server.
    address: Address,
    options: &'static str,
    /// The sockets of all servers that may run a statement, the writer's first.
    sockets: Vec<Address>,
}

impl<'a> Stage<'a> {
    pub(super) fn plain(rig: &'a Rig) -> Self {
        Self::without_gateway(rig, rig.plain.socket_dir().into())
    }

    pub(super) fn writer(rig: &'a Rig) -> Result<Self> {
        Ok(Self::without_gateway(rig, socket(rig, &rig.writer)?))
    }

    pub(super) fn gateway(rig: &'a Rig, route: Route) -> Result<Self> {
        let mut stage = Self::writer(rig)?;
        stage.address = rig.cluster.node(&rig.node_of(route))?.gateway().into();
        stage.options = route.options();
        if route.is_fresh {
            for standby in rig.standbys() {
                stage.sockets.push(socket(rig, &standby)?);
            }
        }
        Ok(stage)
    }

    fn without_gateway(rig: &'a Rig, socket: Address) -> Self {
        Self { rig, address: socket.clone(), options: "", sockets: vec![socket] }
    }

    /// Creates the mode's database.
    pub(super) fn create(&self) -> Result<()> {
        let socket = &self.sockets[0];
        let login = self.rig.login(ADMIN);
        let mut admin = Session::within(socket.clone(), &login, &[], self.rig.patience)?;
        admin.simple(&format!("CREATE DATABASE {DATABASE}"))?.ok()?;
        let created = self.admin(socket)?.simple(include_str!("schema.sql"))?.ok();
        created.map(drop).context("cannot create the schema")
    }

    /// Closes the gateway's server connections, with the plans that earlier cases have left.
    pub(super) fn empty_pools(&self) -> Result<()> {
        let Address::Tcp(gateway) = self.address else { return Ok(()) };
        let mut console = self.rig.console(gateway)?;
        console.simple(&format!("RECONNECT {DATABASE}"))?.ok().map(drop)
    }

    /// Returns each turn's outcome, up to the first that differs from the expected ones.
    pub(super) fn play(&self, case: &Case, expected: &[Outcome]) -> Result<Vec<Outcome>> {
        let mut observer = self.admin(&self.sockets[0])?;
        observer.simple(CLEAR)?.ok().context("cannot remove the last case's rows")?;
        let mut clients = Vec::new();
        for startup in &case.startups {
            let startup = startup.with(self.options);
            let session = self.open(&self.address, APP, &startup.parameters())?;
            let reset_name = ResetName::new(&startup, self.rig.pool_mode);
            clients.push((Client::new(session, 0), Vec::new(), reset_name));
        }
        let mut outcomes = Vec::new();
        for (at, turn) in case.turns.iter().enumerate() {
            let (client, transcript, reset_name) = &mut clients[turn.client];
            let earlier = transcript.len();
            transcript.extend(self.turn(client, turn)?);
            // Only the whole transcript has the texts of named statements.
            excuses::mask(transcript, self.rig.pool_mode);
            let mut reports = client.reports();
            reset_name.mask(transcript, earlier, &mut reports);
            let effects = observer.simple(EFFECTS)?.ok()?.rows().concat();
            let [Some(runs), Some(rows)] = &effects[..] else { bail!("got {effects:?}") };
            outcomes.push(Outcome {
                exchanges: transcript[earlier..].to_vec(),
                reports,
                runs: runs.parse()?,
                rows: rows.clone(),
            });
            if expected.get(at).is_some_and(|expected| *expected != outcomes[at]) {
                break;
            }
        }
        Ok(outcomes)
    }

    fn turn(&self, client: &mut Client, turn: &Turn) -> Result<Vec<Exchange>> {
        let cancel = client.session.canceller();
        client.send(&turn.step);
        let mut receive = || client.receive(&turn.step, || Phase::Before);
        if !turn.cancels {
            return Ok(receive());
        }
        std::thread::scope(|scope| {
            let receiver = scope.spawn(receive);
            self.wait_for_sleeper(|| receiver.is_finished())?;
            cancel()?;
            receiver.join().map_err(|_| anyhow!("the client has panicked"))
        })
    }

    /// Waits until a statement sleeps, so that its effects do not depend on the cancel's moment.
    fn wait_for_sleeper(&self, is_answered: impl Fn() -> bool) -> Result<()> {
        let servers = self.sockets.iter().map(|socket| self.admin(socket));
        let mut servers = servers.collect::<Result<Vec<_>>>()?;
        while !is_answered() {
            for server in &mut servers {
                if server.value(SLEEPERS)? != "0" {
                    return Ok(());
                }
            }
            std::thread::sleep(SLEEPER_POLL);
        }
        Ok(())
    }

    fn admin(&self, socket: &Address) -> Result<Session> {
        self.open(socket, ADMIN, &[])
    }

    fn open(&self, address: &Address, user: &str, parameters: &[(&str, &str)]) -> Result<Session> {
        let login = Login { database: DATABASE.to_owned(), ..self.rig.login(user) };
        Session::within(address.clone(), &login, parameters, self.rig.patience)
    }
}

fn socket(rig: &Rig, node: &str) -> Result<Address> {
    Ok(Address::Socket(rig.cluster.node(node)?.socket_dir()))
}

//! Performs the chores. Each can be repeated after it was interrupted at any step.

use std::fs::File;
use std::io::{Read, Seek};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::clients::CLIENTS;
use super::schedule::{Chore, Task};
use super::side::{ADMIN, APP, GIVE_UP, NODES, Side, TENANTS, run};
use super::verdict::{Actor, PATIENCE, is_race};
use crate::limits;
use crate::lived_in::{tenant, tenant_schema};
use crate::wire::{Session, even_if_fatal};
use crate::workload::Login;

/// Attempts at a chore that a race or a writer's death interrupts.
const TRIES: usize = 4;
/// The pause before another attempt, in which the other party of a race can finish.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a dump's output stalls: longer than a writer that hangs may stay in office.
const DUMP_STALL: Duration = Duration::from_secs(18);
/// How long logs stay blocked: so long that a client who waits for them counts as unanswered.
const LOG_STALL: Duration = PATIENCE.saturating_add(Duration::from_secs(5));
/// A report, which holds its snapshot and its locks for a while.
const REPORT: &str = "SELECT pg_is_in_recovery(), count(*), pg_sleep(8) FROM shop.receipts";
/// Characters of a program's errors that are kept.
const ERROR_CHARS_MAX: usize = 500;

/// Does a chore at its time in the round, and records each attempt.
pub(super) fn perform(side: &Side, Task { chore, after, choice }: Task) {
    sleep(after);
    for attempt in 0..TRIES {
        while side.state().is_failing_over {
            sleep(limits::POLL);
        }
        let ((place, address), round) = (side.entrance(choice), side.state().round);
        let job = Job { side, address, choice, suffix: format!("{round}_{attempt}") };
        let what = format!("{chore} at {place}");
        let Err(error) = side.attempt(Actor::Chore(chore), &what, || job.run(chore)) else {
            return;
        };
        if !is_race(&format!("{error:#}")) && side.state().round_of_death != Some(round) {
            return;
        }
        sleep(RETRY_PAUSE);
    }
}

/// One attempt.
struct Job<'a> {
    side: &'a Side,
    address: SocketAddr,
    choice: usize,
    /// Makes the names of new objects unique.
    suffix: String,
}

impl Job<'_> {
    fn run(&self, chore: Chore) -> Result<()> {
        match chore {
            Chore::Restore => self.restore(),
            Chore::RestorePostgres => self.restore_postgres(),
            Chore::VacuumFull => self.vacuum_full(),
            Chore::Reindex => self.reindex(),
            Chore::Migration => self.migrate(),
            Chore::Tenant => self.host_tenant(),
            Chore::Report => self.report(),
            Chore::Logins => self.storm(),
            Chore::BlockedLog => self.block_logs(),
        }
    }

    fn restore(&self) -> Result<()> {
        // The guests' roles may be gone by the time of the restore.
        self.program("pg_dump -Fc -Z0 --exclude-schema=guest_* -f app.dump app")?;
        self.sql(ADMIN, "postgres", &["DROP DATABASE IF EXISTS copy", "CREATE DATABASE copy"])?;
        self.program("pg_restore --single-transaction -d copy app.dump")?;
        self.sql(&tenant(1), "copy", &["SELECT count(*) FROM revenue"])?;
        self.program("dropdb copy")
    }

    fn restore_postgres(&self) -> Result<()> {
        self.program("pg_dump -Fc -f postgres.dump postgres")?;
        let first = self.side.dir.join("first.dump");
        if !first.exists() {
            std::fs::rename(self.side.dir.join("postgres.dump"), first)?;
        }
        self.program("pg_restore --clean --if-exists --exit-on-error -d postgres first.dump")
    }

    /// The vacuum waits for the dump's locks on shared catalogs, and every login waits behind it.
    fn vacuum_full(&self) -> Result<()> {
        let mut dump = self.start("pg_dump app", Stdio::piped())?;
        let mut output = dump.child.stdout.take().context("the dump has no output")?;
        scope(|threads| {
            let vacuum = threads.spawn(move || {
                // The dump has all its locks before it writes, and is larger than a pipe.
                output.read_exact(&mut [0])?;
                let vacuum = self.start("vacuumdb --full tenant_1", Stdio::null());
                sleep(DUMP_STALL);
                std::io::copy(&mut output, &mut std::io::sink())?;
                vacuum?.finish()
            });
            dump.finish().and(vacuum.join().expect("a chore does not panic"))
        })?;
        // The prepared transaction never releases its table.
        self.program("vacuumdb --full --skip-locked app")
    }

    fn reindex(&self) -> Result<()> {
        self.program(&format!("reindexdb --schema {} app", self.busy_tenant()))?;
        self.program("reindexdb --concurrently --table shop.receipts app")?;
        self.program("reindexdb --system app")
    }

    fn migrate(&self) -> Result<()> {
        let column = format!("note_{}", self.suffix);
        let steps = [
            "SELECT pg_advisory_lock(1)",
            "BEGIN",
            &format!("ALTER TABLE orders ADD {column} int DEFAULT 0"),
            "CREATE OR REPLACE FUNCTION audit_order() RETURNS trigger LANGUAGE plpgsql AS $$
             BEGIN INSERT INTO audit VALUES (NEW.id, TG_OP); RETURN NULL; END $$",
            "INSERT INTO migrations VALUES (1)",
            "COMMIT",
            &format!("UPDATE orders SET {column} = total"),
            &format!("CREATE INDEX CONCURRENTLY ON orders ({column})"),
            &format!("ALTER TABLE orders ALTER {column} TYPE bigint"),
            &format!("ALTER TABLE orders DROP {column}"),
            "SELECT pg_advisory_unlock(1)",
        ];
        self.sql(&self.busy_tenant(), APP, &steps)?;
        self.sql(ADMIN, APP, &["REFRESH MATERIALIZED VIEW shop.activity"])
    }

    fn host_tenant(&self) -> Result<()> {
        let name = format!("guest_{}", self.suffix);
        let role = format!("CREATE ROLE {name} LOGIN PASSWORD '{}'", self.side.password);
        self.sql(ADMIN, APP, &[&role, &format!("CREATE DATABASE {name} OWNER {name}")])?;
        for database in [APP, &name] {
            self.sql(ADMIN, database, &[&tenant_schema(&name)])?;
            let elsewhere = self.side.entrance(self.choice + 1).1;
            run(
                &mut self.side.session(elsewhere, &name, database)?,
                &["SELECT place_order(1, 5)"],
            )?;
        }
        let database = format!("DROP DATABASE {name}");
        self.sql(ADMIN, APP, &[&database, &format!("DROP SCHEMA {name} CASCADE; DROP ROLE {name}")])
    }

    fn report(&self) -> Result<()> {
        let writer = self.side.state().writer.clone();
        let mut nodes = (0..NODES.len()).map(|step| self.side.entrance(self.choice + step).0);
        let standby = nodes.find(|node| *node != writer).context("there is no standby")?;
        let mut session =
            self.side.session(self.side.standby.unwrap_or(self.address), ADMIN, APP)?;
        let answer =
            even_if_fatal(session.simple(&format!("/* quorate: node={standby} */ {REPORT}")))?;
        // Any standby may cancel a query that holds up its replay.
        if !answer.error().is_some_and(|(_, text)| text.contains("conflict with recovery")) {
            ensure!(answer.ok()?.value().as_deref() == Some("t"), "the writer ran the report");
        }
        Ok(())
    }

    fn storm(&self) -> Result<()> {
        let visit = |user: String| {
            for (gateway, database) in (0..NODES.len()).flat_map(|it| [(it, APP), (it, "tenant_1")])
            {
                // Hashing a password costs psql far less than an unoptimized build of this program.
                let port = self.side.entrance(gateway).1.port();
                self.program(&format!("psql -X -p {port} -U {user} -c VALUES(user) {database}"))?;
            }
            Ok(())
        };
        scope(|threads| {
            let users = (1..=TENANTS as u32).map(tenant);
            let visits: Vec<_> = users.map(|user| threads.spawn(move || visit(user))).collect();
            visits.into_iter().try_for_each(|it| it.join().expect("a chore does not panic"))
        })
    }

    /// The plain server logs to a file, so it only gets the wrong passwords.
    fn block_logs(&self) -> Result<()> {
        let login = &Login { password: "mistyped".to_owned(), ..self.side.login("nobody", APP) };
        let mistype =
            |gateway| match Session::within(self.side.entrance(gateway).1, login, &[], GIVE_UP) {
                Err(error) if error.to_string().contains("28P01") => Ok(()),
                Err(error) => Err(error),
                Ok(_) => bail!("a wrong password was accepted"),
            };
        scope(|threads| {
            let blocks: Vec<_> = self.side.logs.iter().map(|log| log.block()).collect();
            let logins =
                Vec::from_iter((0..NODES.len()).map(|it| threads.spawn(move || mistype(it))));
            sleep(LOG_STALL);
            drop(blocks);
            logins.into_iter().try_for_each(|it| it.join().expect("a chore does not panic"))
        })
    }

    /// A tenant that has a client.
    fn busy_tenant(&self) -> String {
        tenant((self.choice % CLIENTS) as u32 + 1)
    }

    fn sql(&self, user: &str, database: &str, statements: &[&str]) -> Result<()> {
        run(&mut self.side.session(self.address, user, database)?, statements)
    }

    fn program(&self, line: &str) -> Result<()> {
        self.start(line, Stdio::null())?.finish()
    }

    fn start(&self, line: &str, output: Stdio) -> Result<Program> {
        let (name, arguments) = line.split_once(' ').unwrap_or((line, ""));
        let errors = tempfile::tempfile()?;
        let mut command = Command::new(self.side.programs.join(name));
        // No variable of the developer's may lead these programs to another server.
        command.args(arguments.split(' ')).current_dir(&self.side.dir).env_clear();
        command.envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)));
        command.env("PGHOST", self.address.ip().to_string());
        command.env("PGPORT", self.address.port().to_string()).env("PGSSLMODE", "disable");
        command.env("PGUSER", ADMIN).env("PGPASSWORD", &self.side.password);
        command.stdin(Stdio::null()).stdout(output).stderr(errors.try_clone()?);
        let child = command.spawn().with_context(|| format!("cannot run {name}"))?;
        Ok(Program { line: line.to_owned(), child, errors })
    }
}

/// One of PostgreSQL's client programs. Dropping it kills it.
struct Program {
    line: String,
    child: Child,
    errors: File,
}

impl Program {
    fn finish(mut self) -> Result<()> {
        let began = Instant::now();
        while self.child.try_wait()?.is_none() {
            ensure!(began.elapsed() < GIVE_UP, "`{}` did not end within {GIVE_UP:?}", self.line);
            sleep(limits::POLL);
        }
        self.errors.rewind()?;
        let errors = std::io::read_to_string(&self.errors)?;
        let lines = errors.lines().filter(|it| !it.starts_with("WARNING:"));
        let words: Vec<_> = lines.flat_map(str::split_whitespace).collect();
        ensure!(
            self.child.wait()?.success(),
            "`{}`: {:.ERROR_CHARS_MAX$}",
            self.line,
            words.join(" ")
        );
        Ok(())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

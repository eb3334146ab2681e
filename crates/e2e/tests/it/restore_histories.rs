//! Random histories and random targets: each restore equals a model of its moment, or fails with
//! choices of which one does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quorate_e2e::random::Random;
use quorate_e2e::{Cluster, Scenario};

use crate::backups::{archive, forget, restore, write};
use crate::restore_targets::value;

const STEPS: usize = 45;
const RESTORES: usize = 14;

/// What clients can see.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Model {
    /// The sum of each table's rows.
    tables: BTreeMap<String, u64>,
    databases: BTreeSet<String>,
}

/// A value of `--to`, and the data at its moment.
#[derive(Debug, Clone)]
struct Moment {
    to: String,
    model: Model,
    /// Whether a time of the cluster's present history, which has one meaning.
    is_present_time: bool,
}

struct World {
    cluster: Cluster,
    random: Random,
    model: Model,
    moments: Vec<Moment>,
    /// Numbers rows and names.
    counter: u64,
}

/// Reads a server's data. Each database must accept a connection.
fn read(socket: &Path) -> Result<Model> {
    let names = |sql: &str| -> Result<Vec<String>> {
        let all =
            value(socket, "postgres", &format!("SELECT string_agg(n, ' ') FROM ({sql}) AS v(n)"))?;
        Ok(all.split_whitespace().map(str::to_owned).collect())
    };
    let mut model = Model::default();
    for table in names("SELECT tablename FROM pg_tables WHERE tablename ~ '^t[0-9]'")? {
        let sum = value(socket, "postgres", &format!("SELECT coalesce(sum(i), 0) FROM {table}"))?;
        model.tables.insert(table, sum.parse()?);
    }
    for database in names("SELECT datname FROM pg_database WHERE datname ~ '^d[0-9]'")? {
        value(socket, &database, "SELECT count(*) FROM pg_class")?;
        model.databases.insert(database);
    }
    Ok(model)
}

impl World {
    fn ask(&self, sql: &str) -> Result<String> {
        value(&self.cluster.node(&self.cluster.wait_writer()?)?.socket_dir(), "postgres", sql)
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        let last = all.len().checked_sub(1)? as u64;
        Some(all.swap_remove(self.random.between(0, last) as usize))
    }

    fn note(&mut self, to: String, is_present_time: bool) {
        self.moments.push(Moment { to, model: self.model.clone(), is_present_time });
    }

    /// Runs one transaction, and notes the moment before it by time, position and transaction.
    fn commit(&mut self, sql: &str, change: impl FnOnce(&mut Model)) -> Result<()> {
        const NEXT: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot())";
        self.note(self.ask("SELECT clock_timestamp()")?, true);
        self.note(self.ask("SELECT pg_current_wal_insert_lsn()")?, false);
        let xid: u64 = self.ask(NEXT)?.parse()?;
        write(&self.cluster, sql)?;
        // Autovacuum may have taken an ID, too.
        if self.ask(NEXT)?.parse() == Ok(xid + 1) {
            self.note(xid.to_string(), false);
        }
        change(&mut self.model);
        Ok(())
    }

    /// Takes a random step, and describes it.
    fn step(&mut self) -> Result<String> {
        self.counter += 1;
        let n = self.counter;
        let table = self.pick(self.model.tables.keys().cloned().collect());
        let database = self.pick(self.model.databases.iter().cloned().collect());
        type Change = Box<dyn FnOnce(&mut Model)>;
        let (sql, change): (String, Change) = match (self.random.between(0, 19), table, database) {
            (0..=4, Some(t), _) => (
                format!("INSERT INTO {t} SELECT {n} FROM generate_series(1, 20000)"),
                Box::new(move |m| *m.tables.entry(t).or_default() += n * 20_000),
            ),
            (5, Some(t), _) => (format!("TRUNCATE {t}"), Box::new(|m| _ = m.tables.insert(t, 0))),
            (6, Some(t), _) => {
                (format!("DROP TABLE {t}"), Box::new(move |m| _ = m.tables.remove(&t)))
            }
            (7..=10, _, Some(d)) => {
                (format!("DROP DATABASE {d}"), Box::new(move |m| _ = m.databases.remove(&d)))
            }
            (7..=10, _, None) => (
                format!("CREATE DATABASE d{n}"),
                Box::new(move |m| _ = m.databases.insert(format!("d{n}"))),
            ),
            (11..=13, ..) => return self.point(),
            (14, ..) => return self.command(&["backup"]),
            (15, ..) => return self.command(&["switchover"]),
            (16, ..) if self.moments.len() > 10 => return self.replace(),
            _ => (
                format!("CREATE TABLE t{n} AS SELECT {n} AS i"),
                Box::new(move |m| _ = m.tables.insert(format!("t{n}"), n)),
            ),
        };
        self.commit(&sql, change)?;
        Ok(sql)
    }

    fn command(&self, args: &[&str]) -> Result<String> {
        self.cluster.command_until_done("n1", args)?;
        self.cluster.wait_healthy()?;
        Ok(args.join(" "))
    }

    fn point(&mut self) -> Result<String> {
        let name = format!("point-{}", self.random.between(1, 2));
        let done = self.command(&["backup", "point", &name])?;
        self.moments.retain(|moment| moment.to != name);
        self.note(name, false);
        Ok(done)
    }

    fn replace(&mut self) -> Result<String> {
        let present = (0..self.moments.len()).filter(|i| self.moments[*i].is_present_time);
        let Some(at) = self.pick(present.collect()) else { return self.point() };
        let Moment { to, model, .. } = self.moments[at].clone();
        let listed = self.cluster.command("n1", &["backup", "list"])?;
        let mut args = vec!["restore", "--replace", "--yes", "--to", &to];
        let own = listed["histories"][0]["timeline"].to_string();
        args.extend(listed["histories"].get(1).map(|_| ["--timeline", &own]).into_iter().flatten());
        self.cluster.command("n2", &args).or_else(|e| self.cluster.explain(e))?;
        self.cluster.wait_healthy()?;
        self.moments[at..].iter_mut().for_each(|moment| moment.is_present_time = false);
        self.model = model;
        ensure!(read(&self.cluster.node("n2")?.socket_dir())? == self.model, "after {args:?}");
        Ok(args.join(" "))
    }

    fn restored(&self, args: &[&str]) -> Result<Model> {
        let (told, socket) = restore(&self.cluster, "n1", "look", args)?;
        let model = read(&socket).with_context(|| told.to_string());
        forget(&self.cluster, "look")?;
        model
    }

    /// Restores a moment. Returns whether that needed one of the offered choices.
    fn check(&self, moment: &Moment) -> Result<bool> {
        let into = self.cluster.dir().join("look").display().to_string();
        let refused =
            match self.cluster.command("n1", &["restore", "--into", &into, "--to", &moment.to]) {
                Ok(told) => {
                    let model = read(&Path::new(&into).join("run"))?;
                    ensure!(model == moment.model, "{moment:?} was restored as {model:?}: {told}");
                    return forget(&self.cluster, "look").map(|()| false);
                }
                Err(error) => format!("{error:#}"),
            };
        ensure!(!moment.is_present_time || refused.contains("is ambiguous"), "{refused}");
        for choice in refused.split("  --timeline ").skip(1) {
            let timeline: String = choice.chars().take_while(char::is_ascii_digit).collect();
            let has_to = !choice[timeline.len()..].starts_with(", and no --to");
            let args = ["--timeline", &timeline, "--to", &moment.to];
            if self.restored(&args[..if has_to { 4 } else { 2 }])? == moment.model {
                return Ok(true);
            }
        }
        bail!("no choice restores {moment:?}: {refused}")
    }
}

/// Set `QUORATE_E2E_SEED` for another history.
#[test]
#[ignore = "long"]
fn each_restore_of_a_random_history_equals_its_model() -> Result<()> {
    let seed = std::env::var("QUORATE_E2E_SEED").map_or(Ok(45), |seed| seed.parse())?;
    let scenario = Scenario::new(&format!(
        "seed {seed}: tables and databases come and go, with restore points, backups, switchovers and \
         restores in place; then random moments are restored"
    ));
    let cluster = Cluster::of(2).start()?;
    archive(&cluster, "")?;
    cluster.command_until_done("n1", &["backup"])?;
    let (random, model, moments) = (Random::new(seed), Model::default(), Vec::new());
    let mut world = World { cluster, random, model, moments, counter: 0 };
    for step in 0..STEPS {
        scenario.step(if step == STEPS / 2 { world.replace()? } else { world.step()? });
    }
    let mut chosen = 0;
    for _ in 0..RESTORES {
        let moment = world.pick(world.moments.clone()).context("no moment")?;
        let needed_choice = world.check(&moment)?;
        scenario
            .step(format!("--to {} is right; it needed --timeline: {needed_choice}", moment.to));
        chosen += usize::from(needed_choice);
    }
    ensure!(world.restored(&[])? == world.model, "the end of the archive differs");
    ensure!(chosen < RESTORES, "every restore was ambiguous");
    Ok(())
}

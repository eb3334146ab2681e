//! Every form of `ALTER TABLE`, and other changes of definitions, mixed with writes. After each, the
//! consumer has the tables' true rows, unless the stream reports that it lacks a table.
//! `QUORATE_E2E_SEED` gives the seed (default 1), and `QUORATE_E2E_ROUNDS` the rounds of the mix.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_e2e::random::Random;
use quorate_e2e::wire::Session;
use quorate_e2e::{Cluster, Scenario, postgres};

use super::follower::{Follower, STREAM, witness};
use super::replica::LARGE;
use crate::slots::session;

const SCHEMA: &str = "
    DROP SCHEMA IF EXISTS public, other CASCADE; CREATE SCHEMA public; CREATE SCHEMA other;
    DROP PUBLICATION IF EXISTS away; DROP ACCESS METHOD IF EXISTS other_heap;
    CREATE ACCESS METHOD other_heap TYPE TABLE HANDLER heap_tableam_handler;
    CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN seven AS int DEFAULT 7;
    CREATE TYPE shade AS ENUM ('dark'); CREATE DOMAIN tint AS shade;
    CREATE TYPE side AS ENUM ('left'); CREATE TYPE pair AS (side side, n int);
    CREATE TYPE grade AS ENUM ('low', 'high'); CREATE TYPE grades AS RANGE (subtype = grade);
    CREATE TABLE model (id int PRIMARY KEY, n int, v varchar(9), m mood);
    INSERT INTO model SELECT i, i, 'v', 'good' FROM generate_series(1, 26, 5) i;
    CREATE TABLE t (LIKE model INCLUDING ALL, s tint[] DEFAULT '{dark}', c pair DEFAULT '(left,1)',
        r grades DEFAULT '[low,high)', o model DEFAULT '(1,,,)', large text);
    CREATE TABLE u (LIKE model INCLUDING ALL, g int GENERATED ALWAYS AS (id * 3) STORED);
    CREATE TABLE child (LIKE model INCLUDING ALL);
    CREATE TABLE whole (LIKE model INCLUDING ALL); ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE TABLE keyless (LIKE model); ALTER TABLE keyless REPLICA IDENTITY FULL;
    CREATE TABLE p (LIKE model INCLUDING ALL) PARTITION BY RANGE (id);
    CREATE TABLE p0 PARTITION OF p FOR VALUES FROM (0) TO (10);
    CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (10) TO (100) PARTITION BY RANGE (id);
    CREATE TABLE p11 PARTITION OF p1 FOR VALUES FROM (10) TO (20);
    CREATE TABLE p12 PARTITION OF p1 FOR VALUES FROM (20) TO (100)";

const TABLES: [&str; 6] = ["t", "u", "p", "whole", "keyless", "child"];
/// The first tables have a key of the usual name.
const KEYED: usize = 4;

/// The writes leave most rows alone, so that they cannot repair what a consumer has missed.
const WRITES: [&str; 3] = [
    "UPDATE $T SET n = n + 1 WHERE id = 6",
    "DELETE FROM $T WHERE id IN (2, 12)",
    "INSERT INTO $T (id, n) SELECT i, $N FROM unnest(ARRAY[2, 12]) i WHERE i NOT IN (SELECT id FROM $T)",
];

/// Rounds of the mix after which the tables are made anew. Changes that cross leave debris.
const ROUNDS_OF_A_SCHEMA: u64 = 8;

struct Play<'a> {
    follower: Follower<'a>,
    db: Session,
    witness: Session,
    random: Random,
    /// The lines of `alterations.sql` that this server knows, each a change and its reversal.
    changes: Vec<[&'static str; 2]>,
    /// The statements since the last comparison.
    log: Vec<String>,
    /// Different for each use of `$N`.
    number: u32,
}

fn setting(name: &str, default: u64) -> Result<u64> {
    std::env::var(name).map_or(Ok(default), |it| it.parse().context(name.to_owned()))
}

impl<'a> Play<'a> {
    fn begin(cluster: &'a Cluster) -> Result<Self> {
        let mut db = session(cluster, "n1")?;
        let major: u32 =
            db.value("SELECT current_setting('server_version_num')::int / 10000")?.parse()?;
        let lines = include_str!("alterations.sql").lines().filter(|it| !it.starts_with("--"));
        let changes = lines.filter_map(|line| {
            let (least, rest) = line.split_once(' ')?;
            let (least, line) = least.parse().map_or((0, line), |least| (least, rest));
            line.split_once(" => ").filter(|_| least <= major).map(Into::into)
        });
        create_tables(&mut db)?;
        let follower = Follower::create(cluster, "postgres", &["--tables", &TABLES.join(",")])?;
        let random = Random::new(setting("QUORATE_E2E_SEED", 1)?);
        let (witness, changes) = (witness(cluster, "postgres")?, changes.collect());
        let mut play = Self { follower, db, witness, random, changes, log: Vec::new(), number: 0 };
        play.compare()?;
        Ok(play)
    }

    /// Chooses the tables and numbers of a change and its reversal.
    fn fill(&mut self, change: [&str; 2]) -> [String; 2] {
        let (any, keyed) = (*self.random.pick(&TABLES), *self.random.pick(&TABLES[..KEYED]));
        self.number += 1;
        change.map(|text| {
            let text = text.replace("$T", any).replace("$K", keyed);
            text.replace("$N", &self.number.to_string())
                .replace("$P", &format!("quorate_stream_{STREAM}"))
        })
    }

    /// Runs each statement by itself, and returns the errors.
    fn run(&mut self, statements: &str) -> Result<Vec<String>> {
        let mut errors = Vec::new();
        for statement in statements.split("; ") {
            let error = self.db.simple(statement)?.error();
            self.log.push(format!("{statement}; -- {error:?}"));
            errors.extend(error.map(|(_, message)| format!("{statement}: {message}")));
        }
        Ok(errors)
    }

    /// Writes to every table that takes it.
    fn write(&mut self) -> Result<()> {
        for table in TABLES {
            let write = self.random.pick(&WRITES).replace("$T", table);
            self.run(&write.replace("$N", &self.number.to_string()))?;
        }
        Ok(())
    }

    fn compare(&mut self) -> Result<()> {
        let log = std::mem::take(&mut self.log).join("\n");
        self.follower.catch_up().context(log.clone())?;
        for label in TABLES.map(|it| format!("public.{it}")) {
            if !self.follower.lacks(&label) {
                self.follower.compare(&mut self.witness, &label).context(log.clone())?;
            }
        }
        Ok(())
    }
}

fn create_tables(db: &mut Session) -> Result<()> {
    let fill = TABLES.map(|it| format!("INSERT INTO {it} (id, n, v, m) TABLE model")).join("; ");
    db.simple(&format!("{SCHEMA}; {fill}; UPDATE t SET large = {LARGE}"))?.ok().map(drop)
}

/// Each change comes twice: once the consumer looks before the reversal, and once only afterwards.
fn each_change(bin: &Path) -> Result<()> {
    let cluster = Cluster::of(1).postgres_bin("n1", bin).start()?;
    let mut play = Play::begin(&cluster)?;
    let mut failures = Vec::new();
    for change in play.changes.clone() {
        // After a gap, the publication is a new one, so a reversal may fail.
        let is_of_publication = change[0].contains("$P");
        for looks in [true, false] {
            let [change, reversal] = play.fill(change);
            let errors = play.run(&change)?;
            play.write()?;
            if looks {
                failures.extend(play.compare().err());
            }
            let errors = [errors, play.run(&reversal)?].concat();
            if !errors.is_empty() && !is_of_publication {
                failures.push(anyhow!("{errors:?}"));
            }
            failures.extend(play.compare().err());
            ensure!(
                play.follower.missing.is_empty(),
                "{change}: {:?} after {failures:?}",
                play.follower.missing
            );
            ensure!(play.follower.gaps.is_empty() || is_of_publication, "{:?}", play.follower.gaps);
        }
    }
    let failures: Vec<_> = failures.iter().map(|it| format!("{it:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

#[test]
#[ignore = "long, 3 min"]
fn each_change_of_a_definition_leaves_the_true_rows() -> Result<()> {
    each_change(&postgres::bin_dir()?)
}

#[test]
#[ignore = "long, pg18, 3 min"]
fn each_change_of_a_definition_leaves_the_true_rows_on_a_newer_version() -> Result<()> {
    let _scenario = Scenario::new("generated columns are published, and there are further forms");
    each_change(&postgres::decoding_bin_dir()?)
}

#[test]
#[ignore = "long, 1 min"]
fn a_random_mix_of_changes_leaves_the_true_rows() -> Result<()> {
    let cluster = Cluster::of(1).start()?;
    let mut play = Play::begin(&cluster)?;
    for round in 1..=setting("QUORATE_E2E_ROUNDS", 40)? {
        let mut reversals = Vec::new();
        let mut steps = Vec::new();
        for _ in 0..play.random.between(2, 4) {
            let change = *play.random.pick(&play.changes);
            let [change, reversal] = play.fill(change);
            steps.push(change);
            reversals.push(reversal);
        }
        steps.extend(reversals.into_iter().rev());
        for step in steps {
            let is_one_transaction = play.random.chance(300);
            play.run(if is_one_transaction { "BEGIN" } else { "SELECT" })?;
            play.run(&step)?;
            if play.random.chance(600) {
                play.write()?;
            }
            play.run("COMMIT")?;
            if play.random.chance(200) {
                play.compare()?;
            }
        }
        play.compare().with_context(|| format!("round {round}"))?;
        if round % ROUNDS_OF_A_SCHEMA == 0 {
            create_tables(&mut play.db)?;
            play.compare()?;
            ensure!(play.follower.missing.is_empty(), "{:?}", play.follower.missing);
        }
    }
    Ok(())
}

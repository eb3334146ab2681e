//! Runs the regression tests' statements under a stream.
//!
//! Each file gets a stream. Before a statement that may write rows, the tables that the file has
//! created or writes to join it, with `REPLICA IDENTITY FULL` if they have no key. A consumer compares
//! them with their true rows after each change of a definition, before each `DROP`, and at the end of
//! the file. Within a transaction, both steps wait for its end.
//!
//! `QUORATE_E2E_REGRESS_FILES` can list the files that get a stream. The earlier ones only run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, Result};
use quorate_e2e::Cluster;
use quorate_e2e::regress::{DATABASE, Outcome, Statement, Suite, Tally, Target};
use quorate_e2e::wire::Session;

use crate::streams::follower::{Follower, STREAM, witness};

/// Tables after which a file gets a new stream. A stream keeps the names of dropped tables.
const TABLES_MAX: usize = 40;
/// Pages above which a table is compared only if a statement names it, and at the end.
const PAGES_SMALL: u32 = 8;
/// The first words of a statement, among which is the table that it writes to.
const TARGET_WORDS: usize = 6;

const IS_IN_TRANSACTION: &str = "
    SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database()
        AND backend_type = 'client backend' AND state LIKE 'idle in%') OR EXISTS (TABLE pg_prepared_xacts)";

/// Each table that is no partition, with its partitions' names and what gives them all an identity.
const TABLES: &str = "
    SELECT c.oid, nspname || '.' || c.relname, format('%I.%I', nspname, c.relname), tree.*
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
        SELECT string_agg(lower(p.relname), ' '), sum(pg_relation_size(p.oid))::int8 / 8192,
            string_agg(format('ALTER TABLE %s REPLICA IDENTITY FULL', p.oid::regclass), '; ')
                FILTER (WHERE p.relkind <> 'f' AND p.relpersistence <> 't' AND p.relreplident = 'd' AND (c.relreplident = 'f'
                    OR NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)))
        FROM (SELECT c.oid UNION SELECT relid FROM pg_partition_tree(c.oid)) part JOIN pg_class p ON p.oid = part.oid) tree
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.oid >= 16384 AND (c.oid > $FIRST
        OR lower(c.relname) = ANY ($WORDS))";

struct Table {
    id: u32,
    label: String,
    quoted: String,
    /// Its own name and its partitions'.
    names: Vec<String>,
    pages: u32,
    give_identity: String,
}

/// What a statement may do to a table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Create,
    Write,
    Alter,
    /// It may alter tables that it does not name.
    AlterType,
    Drop,
    None,
}

/// The tables to compare, beside those that statements have named since the last time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Named,
    Small,
    All,
}

/// What became of a table.
#[derive(Clone)]
enum Verdict {
    Unseen,
    Equal,
    Refused(String),
    Different(String),
}

struct Watch<'a> {
    cluster: &'a Cluster,
    db: Session,
    file: String,
    follower: Option<Follower<'a>>,
    /// The last OID before this file.
    first: u32,
    /// The names of the tables of earlier files, and whether this file writes to each.
    earlier: BTreeMap<String, bool>,
    /// Whether there may be a table that was not offered to the stream.
    may_have_new: bool,
    /// The labels in the present stream, and the tables that were offered to it.
    labels: BTreeSet<String>,
    offered: BTreeSet<(u32, String)>,
    /// Their names, and those of their partitions.
    names: BTreeSet<String>,
    /// The words of each statement that has written since the last comparison.
    written: Vec<BTreeSet<String>>,
    /// The comparison that a change of a definition has made due.
    due: Option<Scope>,
    /// Whether anything was written since all small tables were compared.
    is_dirty: bool,
    verdicts: BTreeMap<(u32, String), Verdict>,
    statements: Tally,
}

/// The words of a statement, in lower case.
fn words(statement: &str) -> Vec<String> {
    let lines = statement.lines().filter(|line| !line.trim_start().starts_with("--"));
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.filter(|it| !it.is_empty()).map(str::to_lowercase).collect()
}

fn effect(words: &[String]) -> Effect {
    let has = |word: &str| words.iter().any(|it| it == word);
    match Vec::from_iter(words.iter().take(2).map(String::as_str))[..] {
        ["create", ..] if has("table") => Effect::Create,
        ["select", ..] if has("into") => Effect::Create,
        ["insert" | "update" | "delete" | "merge" | "call" | "do" | "begin" | "start", ..] => {
            Effect::Write
        }
        ["copy", ..] if !has("to") => Effect::Write,
        ["with", ..] if ["insert", "update", "delete"].into_iter().any(has) => Effect::Write,
        ["alter", "table"] | ["truncate" | "cluster", ..] => Effect::Alter,
        ["alter", "type" | "domain" | "schema"] => Effect::AlterType,
        ["drop", "table" | "schema" | "owned"] => Effect::Drop,
        ["drop", ..] if has("cascade") => Effect::Drop,
        _ => Effect::None,
    }
}

/// A reason without the names in it.
fn kind_of(reason: &str) -> String {
    let kinds = ["writes no WAL", "has no key", "is NOTHING", "another replica identity"];
    let kind = kinds.into_iter().find(|it| reason.contains(it));
    kind.map_or_else(|| reason.split('"').step_by(2).collect::<Vec<_>>().join("…"), str::to_owned)
}

impl Watch<'_> {
    fn begin_file(&mut self, file: &str) -> Result<()> {
        self.first = self.db.value("SELECT max(oid) FROM pg_class")?.parse()?;
        self.file = file.to_owned();
        let names =
            self.db.simple("SELECT lower(relname) FROM pg_class WHERE relkind IN ('r', 'p')")?;
        self.earlier = names.rows().into_iter().flatten().flatten().map(|it| (it, false)).collect();
        Ok(())
    }

    fn before(&mut self, last: Option<&Statement>, next: &str) -> Result<()> {
        last.into_iter().for_each(|it| self.note(it));
        let next = words(next);
        let effect = effect(&next);
        match effect {
            Effect::Create | Effect::None => return Ok(()),
            Effect::Drop if self.is_dirty => self.due = Some(Scope::Small),
            Effect::Drop => {}
            Effect::Write | Effect::Alter | Effect::AlterType => {
                for word in next.iter().take(TARGET_WORDS) {
                    let Some(is_written) = self.earlier.get_mut(word) else { continue };
                    self.may_have_new |= !std::mem::replace(is_written, true);
                }
            }
        }
        let offers = self.may_have_new && effect != Effect::Drop;
        if !offers && self.due.is_none() || self.db.value(IS_IN_TRANSACTION)? == "t" {
            return Ok(());
        }
        if offers && self.offer_tables(effect == Effect::Write)? {
            self.due = self.due.max(Some(Scope::Named));
        }
        self.due.map_or(Ok(()), |scope| self.compare(scope))
    }

    fn note(&mut self, statement: &Statement) {
        let words = words(&statement.text);
        let effect = effect(&words);
        self.may_have_new |= matches!(effect, Effect::Create | Effect::Alter | Effect::AlterType);
        if matches!(effect, Effect::Create | Effect::Drop | Effect::None) || self.follower.is_none()
        {
            return;
        }
        match &statement.outcome {
            Outcome::Ran => {
                let is_streamed = words.iter().any(|it| self.names.contains(it));
                self.due = self.due.max(match effect {
                    Effect::AlterType => Some(Scope::Small),
                    Effect::Alter if is_streamed => Some(Scope::Named),
                    _ => None,
                });
                self.is_dirty = true;
                self.written.push(words.into_iter().collect());
            }
            // The file `publication` provokes such errors with publications of its own.
            Outcome::Failed { message, .. }
                if message.contains("publi")
                    && !message.contains("public.")
                    && self.file != "publication" =>
            {
                self.statements.refuse(&kind_of(message));
            }
            Outcome::Failed { .. } | Outcome::Skipped => {}
        }
    }

    fn tables(&mut self) -> Result<Vec<Table>> {
        let written = self.earlier.iter().filter(|(_, is_written)| **is_written);
        let words = format!("'{{{}}}'", Vec::from_iter(written.map(|(name, _)| &**name)).join(","));
        let query = TABLES.replace("$FIRST", &self.first.to_string()).replace("$WORDS", &words);
        let rows = self.db.simple(&query)?.ok()?.rows();
        let table = |row: Vec<Option<String>>| {
            let fields: Vec<_> = row.into_iter().map(Option::unwrap_or_default).collect();
            let [id, label, quoted, names, pages, give_identity] = fields.try_into().ok()?;
            let names = names.split(' ').map(str::to_owned).collect();
            let (id, pages) = (id.parse().ok()?, pages.parse().ok()?);
            Some(Table { id, label, quoted, names, pages, give_identity })
        };
        // A temporary table can vanish during the query.
        Ok(rows.into_iter().filter_map(table).collect())
    }

    /// Offers the tables that the stream has not seen. Returns whether there were any.
    fn offer_tables(&mut self, also_empty: bool) -> Result<bool> {
        let mut tables = self.tables()?;
        tables.retain(|it| also_empty || it.pages > 0 || self.labels.contains(&it.label));
        self.may_have_new = !also_empty;
        let is_new = |it: &&Table| !self.labels.contains(&it.label);
        let has_fresh = tables.iter().any(|it| !self.offered.contains(&(it.id, it.label.clone())));
        if has_fresh
            && self.labels.len() + tables.iter().filter(is_new).count()
                > TABLES_MAX.max(tables.len() + 20)
        {
            self.end_stream()?;
        }
        self.names = tables.iter().flat_map(|it| it.names.clone()).collect();
        let mut has_changed = false;
        for table in tables.iter().filter(|it| !it.give_identity.is_empty()) {
            has_changed |= self.db.simple(&table.give_identity)?.error().is_none();
        }
        tables.retain(|it| self.offered.insert((it.id, it.label.clone())));
        for table in &tables {
            self.verdicts.entry((table.id, table.label.clone())).or_insert(Verdict::Unseen);
        }
        has_changed |= tables.iter().any(|it| self.labels.contains(&it.label));
        tables.retain(|it| !self.labels.contains(&it.label));
        while !tables.is_empty() {
            let Err(error) = self.add(&tables) else {
                self.labels.extend(tables.into_iter().map(|it| it.label));
                return Ok(true);
            };
            let (said, count) = (format!("{error:#}"), tables.len());
            tables.retain(|table| {
                let Some((_, rest)) = said.split_once(&format!("table {}: ", table.label)) else {
                    return true;
                };
                let reason = kind_of(rest.lines().next().unwrap_or_default());
                self.verdicts.insert((table.id, table.label.clone()), Verdict::Refused(reason));
                false
            });
            if tables.len() == count {
                return Err(error);
            }
        }
        Ok(has_changed)
    }

    fn add(&mut self, tables: &[Table]) -> Result<()> {
        let options: Vec<_> = tables.iter().flat_map(|it| ["--tables", &it.quoted]).collect();
        if self.follower.is_none() {
            self.follower = Some(Follower::create(self.cluster, DATABASE, &options)?);
            return Ok(());
        }
        self.cluster.command("n1", &[&["stream", "add", STREAM], &options[..]].concat()).map(drop)
    }

    /// Also counts the statements that have named a table.
    fn compare(&mut self, scope: Scope) -> Result<()> {
        let (tables, written) = (self.tables()?, std::mem::take(&mut self.written));
        self.due = None;
        self.is_dirty &= scope == Scope::Named;
        let is_named = |table: &Table, words: &BTreeSet<String>| {
            table.names.iter().any(|it| words.contains(it))
        };
        let is_due = |it: &&Table| {
            scope == Scope::All
                || scope == Scope::Small && it.pages <= PAGES_SMALL
                || written.iter().any(|words| is_named(it, words))
        };
        let mut has_ended = false;
        if let Some(follower) = &mut self.follower {
            let failure = follower.catch_up().err().map(|error| error.to_string());
            failure.iter().for_each(|why| println!("{}: {why}", self.file));
            has_ended = failure.is_some();
            for table in tables.iter().filter(|it| self.labels.contains(&it.label)).filter(is_due) {
                let key = (table.id, table.label.clone());
                let Some(verdict) = self.verdicts.get_mut(&key) else { continue };
                let lack = follower
                    .missing
                    .iter()
                    .find(|it| it.starts_with(&format!("{}: ", table.label)));
                *verdict = match (&*verdict, lack) {
                    (Verdict::Different(_), _) => continue,
                    _ if failure.as_ref().is_some_and(|it| it.contains(r#""unreadable""#)) => {
                        Verdict::Refused("reported as unreadable".to_owned())
                    }
                    _ if failure.as_ref().is_some_and(|it| it.contains("(SQLSTATE ")) => {
                        Verdict::Refused("reported as stuck".to_owned())
                    }
                    _ if has_ended => Verdict::Different(format!("{}: {failure:?}", self.file)),
                    (_, Some(why)) => {
                        Verdict::Refused(format!("reported as missing: {}", kind_of(why)))
                    }
                    (_, None) => match follower.compare(&mut self.db, &table.label) {
                        Ok(()) => Verdict::Equal,
                        Err(error) => {
                            let why = format!("{}: {error:#}", self.file);
                            println!("{why}\n  after {:?}", written.last());
                            Verdict::Different(why)
                        }
                    },
                };
            }
        }
        for words in &written {
            let named = tables.iter().filter(|it| is_named(it, words));
            let verdicts = named.filter_map(|it| self.verdicts.get(&(it.id, it.label.clone())));
            let worst = verdicts.max_by_key(|it| match it {
                Verdict::Unseen => 0,
                Verdict::Refused(_) => 1,
                Verdict::Equal => 2,
                Verdict::Different(_) => 3,
            });
            worst.into_iter().for_each(|it| count(&mut self.statements, it));
        }
        if has_ended {
            // Its tables are not offered again.
            self.drop_stream()?;
        }
        Ok(())
    }

    fn end_stream(&mut self) -> Result<()> {
        self.compare(Scope::All)?;
        self.offered.clear();
        self.drop_stream()
    }

    fn drop_stream(&mut self) -> Result<()> {
        if let Some(follower) = self.follower.take() {
            follower.gaps.iter().for_each(|gap| println!("{}: {gap}", self.file));
            self.cluster.command("n1", &["stream", "drop", STREAM, "--yes"])?;
        }
        self.labels.clear();
        Ok(())
    }
}

fn count(tally: &mut Tally, verdict: &Verdict) {
    match verdict {
        Verdict::Unseen => {}
        Verdict::Equal => tally.equal += 1,
        Verdict::Refused(why) => tally.refuse(why),
        Verdict::Different(why) => tally.different.push(why.clone()),
    }
}

#[test]
#[ignore = "long, regress, 30 min"]
fn a_consumer_ends_with_the_true_rows_of_every_table() -> Result<()> {
    let suite = Suite::find()?;
    let chosen = std::env::var("QUORATE_E2E_REGRESS_FILES").ok();
    let cluster = Cluster::of(1).start()?;
    crate::slots::session(&cluster, "n1")?.simple(&format!("CREATE DATABASE {DATABASE}"))?.ok()?;
    let target = Target::socket(&cluster, "n1")?;
    let mut watch = Watch {
        cluster: &cluster,
        db: witness(&cluster, DATABASE)?,
        file: String::new(),
        follower: None,
        first: 0,
        earlier: BTreeMap::new(),
        may_have_new: false,
        names: BTreeSet::new(),
        labels: BTreeSet::new(),
        offered: BTreeSet::new(),
        written: Vec::new(),
        due: None,
        is_dirty: false,
        verdicts: BTreeMap::new(),
        statements: Tally::default(),
    };
    let (mut total, mut files) = (0, suite.files()?);
    let is_chosen =
        |file: &str| chosen.as_ref().is_none_or(|all| all.split(',').any(|it| it == file));
    files.truncate(files.iter().rposition(|it| is_chosen(it)).map_or(0, |last| last + 1));
    for file in files {
        if !is_chosen(&file) {
            suite.run(&file, &target)?;
            continue;
        }
        let begun = Instant::now();
        watch.begin_file(&file)?;
        let step = |done: &[Statement], next: &str| {
            watch.before(done.last(), next).with_context(|| format!("in {file}, before {next}"))?;
            Ok(true)
        };
        let run = suite.run_stepwise(&file, &target, step).or_else(|it| cluster.explain(it))?;
        anyhow::ensure!(run.broke_off.is_none(), "{:?}", run.broke_off);
        run.statements.last().into_iter().for_each(|it| watch.note(it));
        watch.offer_tables(false).and_then(|_| watch.end_stream()).context(file.clone())?;
        total += run.statements.len();
        println!("{file} in {:.0?}: {}", begun.elapsed(), watch.statements);
    }
    let mut tables = Tally::default();
    watch.verdicts.values().for_each(|it| count(&mut tables, it));
    let tables = tables.finish("tables under a stream");
    tables.and(watch.statements.finish(&format!("of {total} statements, those that wrote to them")))
}

//! Runs the regression tests' statements in a region, under `quorate region migrate`.
//!
//! Most files drop their objects again, so the regions are compared before each run of `DROP` statements,
//! and after each file. `QUORATE_E2E_REGRESS_FILES` can name the files to run after the first one.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::regions::{DATABASE, Region, Regions};
use quorate_e2e::regress::{Outcome, Run, Statement, Suite, Tally, Target};
use quorate_e2e::wire::Session;
use quorate_logical::inventory;

/// How long the second region may take to apply what the first one has committed.
const APPLY_MAX: Duration = Duration::from_secs(180);
/// How often to ask it meanwhile whether a change has failed.
const STATUS_EVERY: Duration = Duration::from_secs(4);

/// The first words of the statements that can change definitions, and of those that can change rows.
const DEFINING: &str = "CREATE ALTER DROP GRANT REVOKE COMMENT DO CALL REASSIGN IMPORT REINDEX";
const WRITING: &str = "INSERT UPDATE DELETE MERGE COPY TRUNCATE REFRESH CLUSTER VACUUM EXECUTE";

/// The SQLSTATEs of statements that meet the results of an earlier refusal, such as a missing table.
const CONSEQUENCES: &str =
    "25P02 26000 2BP01 34000 3B001 3F000 42701 42703 42704 42710 42723 42883 42P01 42P07";

/// Words that name the reason of a refusal, without the objects' names.
const REASONS: [&str; 19] = [
    "has an INSTEAD rule",
    "a function that sets the role",
    "uses inheritance",
    "exclusion or deferrable",
    "has a unique key that cannot identify its rows",
    "has a unique key on a single partition",
    "has a foreign or unlogged partition",
    "has an identity column outside its primary key",
    "which is outside the exchanged schemas",
    "cannot find the text of the statement",
    "both inside and outside",
    "into or out of the exchanged schemas",
    "its rows differ between regions",
    "fewer than ten million values",
    "must ascend from 0 or more",
    "cannot give new values to the key",
    "has a column of an internal type",
    "has a generated column in its primary key",
    "which other regions may lack",
];

const IS_IDLE: &str = "
    SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'psql' AND xact_start IS NOT NULL)";
const HAS_FAILED_INDEX: &str = "
    SELECT EXISTS (SELECT FROM pg_index JOIN pg_class c ON c.oid = indexrelid
        WHERE NOT indisvalid AND relkind = 'i' AND NOT relispartition AND relnamespace = 'public'::regnamespace)";
const BEAT: &str =
    "UPDATE quorate.heartbeat SET received = received RETURNING quorate.micros(clock_timestamp())";

/// A query for a checksum of each exchanged table that is not in `{old}`, or is among the words `{names}`.
/// The tables of `regress_sro_user` have indexes that fail when anybody else plans a query on them.
const CHECKSUMS: &str = "
    SELECT string_agg(format('SELECT concat_ws('' '', ''rows of'', %L, count(*), sum(hashtext(ROW(t.*)::text COLLATE \"C\"))) FROM %s t',
        name, quorate.scan(relid)), ' UNION ALL ')
    FROM quorate.exchanged WHERE EXISTS (
        SELECT FROM quorate.family(relid) member JOIN pg_class c ON c.oid = member
        WHERE pg_get_userbyid(relowner) <> 'regress_sro_user'
            AND (name <> ALL ({old}) OR lower(relname) = ANY (string_to_array({names}, ' '))))";

/// Makes a test for each part of the schedule, from its first file. The files leave objects behind,
/// which slow each comparison: all files in one database take hours, and cannot be continued.
macro_rules! parts {
    ($($name:ident: $first:literal,)*) => {
        const FIRST_FILES: &[&str] = &[$($first),*];
        $(
            #[test]
            #[ignore = "long, regress, 30 min"]
            fn $name() -> Result<()> {
                each_statement_ends_equal_or_is_refused($first)
            }
        )*
    };
}

parts! {
    types: "test_setup",
    definitions: "create_function_c",
    queries_and_privileges: "select_into",
    rules_and_publications: "create_table_like",
    foreign_keys_and_json: "select_views",
    functions_and_alterations: "plancache",
    partitions: "partition_join",
}

fn each_statement_ends_equal_or_is_refused(first_file: &str) -> Result<()> {
    let suite = Suite::find()?;
    let cluster = || Cluster::of(1).without_fsync();
    let regions = Regions::whole("", &[], vec![("us", cluster()), ("eu", cluster())])?;
    let (us, eu) = (&regions["us"], &regions["eu"]);
    let target = Target { database: DATABASE.to_owned(), ..Target::socket(&us.cluster, "n1")? };
    let (mut judge, mut migration) = (Judge::new(us, eu)?, Migration::begin(us)?);
    for file in chosen_files(&suite, first_file)? {
        let begun = Instant::now();
        judge.begin(&file)?;
        if us.value("SELECT quorate.is_quiet()")? != "t" {
            migration = Migration::begin(us)?;
        }
        let run = suite.run_stepwise(&file, &target, |done, next| judge.before(done, next))?;
        judge.follow(&run.statements)?;
        if !judge.unchecked.is_empty() {
            judge.compare()?;
        }
        let expected = std::fs::read(suite.dir().join(format!("expected/{file}.out")))?;
        judge.count_errors(&run, &String::from_utf8_lossy(&expected));
        println!("{file}: {} s; so far {}", begun.elapsed().as_secs(), judge.tally);
        ensure!(run.broke_off.is_none(), "{:?}", run.broke_off);
    }
    judge.old_tables = "'{}'".to_owned();
    judge.compare()?;
    drop(migration);
    let Judge { tally, queries, errors, consequences, left_out, .. } = judge;
    println!(
        "not counted: {queries} queries and session commands, {errors} errors that the tests expect, \
         {consequences} errors after an earlier refusal, {left_out} left out that fire no event trigger"
    );
    tally.finish("statements in a region")
}

/// `test_setup`, and the files from `first` until the next part begins.
fn chosen_files(suite: &Suite, first: &str) -> Result<Vec<String>> {
    let mut files = suite.files()?;
    ensure!(files.iter().any(|file| file == first), "the schedule lacks {first}");
    let mut is_in_part = false;
    files.retain(|file| {
        if FIRST_FILES.contains(&file.as_str()) {
            is_in_part = file == first;
        }
        is_in_part || file == "test_setup"
    });
    // Its C function stores text that is no valid UTF-8, which stops a region's stream.
    files.retain(|file| file != "encoding");
    if let Ok(chosen) = std::env::var("QUORATE_E2E_REGRESS_FILES") {
        files.retain(|file| file == "test_setup" || is_among(file, &chosen));
    }
    Ok(files)
}

/// `quorate region migrate`, with a command that ends when its input does.
struct Migration(Child);

impl Migration {
    fn begin(region: &Region) -> Result<Self> {
        let mut command = region.migration(&["--wait", "120"], "echo running; cat")?;
        let mut this = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut output = BufReader::new(this.0.stdout.as_mut().context("no output")?);
        ensure!(output.read_line(&mut String::new())? > 0, "the migration has not begun");
        Ok(this)
    }
}

impl Drop for Migration {
    /// The command's verdict does not count: the judge has reported any difference already.
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Follows a file's statements, and compares the regions between them.
struct Judge<'a> {
    eu: &'a Region,
    sessions: [Session; 2],
    file: String,
    /// The tables from before the file, as a literal for SQL.
    old_tables: String,
    /// The number of the file's statements that it has seen.
    seen: usize,
    /// The statements that have run since the last comparison, and may have changed something.
    unchecked: Vec<String>,
    /// The open transaction's statements about roles, which `eu` runs only if it commits.
    uncommitted_roles: Vec<String>,
    /// The differences that are reported.
    known: BTreeSet<String>,
    tally: Tally,
    queries: usize,
    errors: usize,
    consequences: usize,
    left_out: usize,
}

impl<'a> Judge<'a> {
    fn new(us: &Region, eu: &'a Region) -> Result<Self> {
        let open = |it: &Region| Session::open(&*it.cluster.node("n1")?.socket_dir(), &it.login());
        let mut sessions = [open(us)?, open(eu)?];
        for session in &mut sessions {
            session
                .simple("SET search_path = pg_catalog; SET jit = off; SET lock_timeout = '20s'")?
                .ok()?;
        }
        let (file, old_tables, unchecked, known, tally) = Default::default();
        let (seen, queries, errors, consequences, left_out) = (0, 0, 0, 0, 0);
        Ok(Self {
            eu,
            sessions,
            file,
            old_tables,
            seen,
            unchecked,
            uncommitted_roles: Vec::new(),
            known,
            tally,
            queries,
            errors,
            consequences,
            left_out,
        })
    }

    fn begin(&mut self, file: &str) -> Result<()> {
        (self.file, self.seen) = (file.to_owned(), 0);
        self.old_tables = self.sessions[0].value(
            "SELECT quote_literal(coalesce(array_agg(name), '{}')) FROM quorate.exchanged",
        )?;
        Ok(())
    }

    fn before(&mut self, done: &[Statement], next: &str) -> Result<bool> {
        self.follow(done)?;
        if done.last().is_some_and(has_failed_concurrently) {
            self.eu.cluster.wait_until(APPLY_MAX, "the failed index is gone", || {
                self.sessions[0].value(HAS_FAILED_INDEX).ok().filter(|has| has == "f")
            })?;
        }
        if passes_no_trigger(next) {
            self.left_out += 1;
            return Ok(false);
        }
        let is_drop = |text: &str| words(text).first().is_some_and(|word| word == "DROP");
        if is_drop(next) && !self.unchecked.iter().all(|text| is_drop(text)) && self.is_idle()? {
            self.compare()?;
        }
        Ok(true)
    }

    fn is_idle(&mut self) -> Result<bool> {
        Ok(self.sessions[0].value(IS_IDLE)? == "t")
    }

    /// Notes the new statements. Those about roles run in both regions, as the manual asks.
    fn follow(&mut self, done: &[Statement]) -> Result<()> {
        for Statement { text, .. } in
            done[self.seen..].iter().filter(|it| it.outcome == Outcome::Ran)
        {
            let words = words(text);
            let has = |wanted: &str| words.iter().any(|word| is_among(word, wanted));
            let [first, second] = [0, 1].map(|at| words.get(at).map_or("", String::as_str));
            if is_among(first, "CREATE ALTER DROP")
                && is_among(second, "ROLE USER GROUP")
                && !has("MAPPING")
                || is_among(first, "GRANT REVOKE") && (!has("ON") || has("DATABASE PARAMETER"))
                || first == "REASSIGN"
            {
                if self.is_idle()? {
                    self.catch_up()?;
                    self.sessions[1].simple(text)?;
                } else {
                    self.uncommitted_roles.push(text.clone());
                }
            } else if is_among(first, "ROLLBACK ABORT") && !has("TO") {
                self.uncommitted_roles.clear();
            } else if is_among(first, "COMMIT END") {
                for statement in self.uncommitted_roles.drain(..) {
                    self.sessions[1].simple(&statement)?;
                }
            }
            let is_query = is_among(first, "SELECT WITH EXPLAIN");
            match is_among(first, DEFINING)
                || is_among(first, WRITING)
                || is_query
                    && has("INTO UPDATE DELETE CREATE")
                    && (first != "EXPLAIN" || has("ANALYZE"))
            {
                true => self.unchecked.push(text.clone()),
                false => self.queries += 1,
            }
        }
        self.seen = done.len();
        Ok(())
    }

    /// Waits until `eu` has everything. A change that fails there is a difference, and is skipped.
    fn catch_up(&mut self) -> Result<()> {
        let has_all =
            format!("SELECT heard >= {} FROM quorate.progress", self.sessions[0].value(BEAT)?);
        let (begun, mut looked) = (Instant::now(), Instant::now());
        while self.sessions[1].value(&has_all)? != "t" {
            if looked.elapsed() > STATUS_EVERY {
                let status = self.eu.command(&["status"])?;
                let stream = &status["peers"]["us"];
                let fails = stream["problem"].as_str().is_some_and(|it| it.contains("wait: "));
                ensure!(!fails && begun.elapsed() < APPLY_MAX, "{}: {stream}", self.file);
                if let Some((problem, rest)) =
                    status["problem"].as_str().and_then(|it| it.split_once(". Remove the cause"))
                {
                    self.report(problem.to_owned());
                    let skip = rest.split_once("run ").context("no remedy")?.1;
                    self.sessions[1].simple(skip)?;
                }
                looked = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Compares all definitions, and the rows of the tables that the statements name or the file has created.
    fn compare(&mut self) -> Result<()> {
        let reported = self.tally.different.len();
        self.catch_up()?;
        let statements = std::mem::take(&mut self.unchecked);
        let named: BTreeSet<_> = statements.iter().flat_map(|text| words(text)).collect();
        let named = format!("'{}'", Vec::from_iter(named).join(" ").to_lowercase());
        let checksums = CHECKSUMS.replace("{names}", &named).replace("{old}", &self.old_tables);
        let definitions = format!(
            "SELECT it::text FROM ({}) o (it) WHERE it ->> 1 !~ '^(aa|zz)_quorate_' AND (it ->> 0 IN ('cast', 'extension')
                 OR it ->> 1 ~ '^public([.]|$)' OR it ->> 2 ~ '^public[.]')
             UNION ALL SELECT 'a parked row of ' || table_name || ': ' || because FROM quorate.parked",
            inventory::QUERY
        );
        let read = |session: &mut Session| -> Result<BTreeSet<String>> {
            let mut lines = session.simple(&definitions)?.ok()?.rows();
            if let Some(query) = session.simple(&checksums)?.ok()?.value() {
                lines.extend(session.simple(&query)?.ok()?.rows());
            }
            Ok(lines.into_iter().flatten().flatten().collect())
        };
        let [us, eu] = &mut self.sessions;
        let (ours, theirs) = (read(us).context("in us")?, read(eu).context("in eu")?);
        ours.difference(&theirs).for_each(|line| self.report(format!("only us has {line}")));
        theirs.difference(&ours).for_each(|line| self.report(format!("only eu has {line}")));
        if self.tally.different.len() == reported {
            self.tally.equal += statements.len();
        }
        Ok(())
    }

    fn report(&mut self, difference: String) {
        if self.known.insert(difference.clone()) {
            let line = format!("{}, before statement {}: {difference}", self.file, self.seen + 1);
            println!("DIFFERENT {line}");
            self.tally.different.push(line);
        }
    }

    /// An error is a refusal unless PostgreSQL's expected output has it, or it follows from another one.
    fn count_errors(&mut self, run: &Run, expected: &str) {
        for statement in &run.statements {
            let Outcome::Failed { code, message } = &statement.outcome else { continue };
            if expected.contains(&format!("ERROR:  {message}"))
                || expected.contains(&format!("ERROR:  {code}"))
            {
                self.errors += 1;
            } else if let Some(reason) = REASONS.iter().find(|reason| message.contains(**reason)) {
                self.tally.refuse(reason);
            } else if is_among(code, CONSEQUENCES) {
                self.consequences += 1;
            } else {
                println!("OTHER {}: {code} {message}", self.file);
                self.tally.refuse(message);
            }
        }
    }
}

fn has_failed_concurrently(statement: &Statement) -> bool {
    matches!(&statement.outcome, Outcome::Failed { .. })
        && words(&statement.text).iter().any(|word| word == "CONCURRENTLY")
}

/// Whether a statement changes definitions without an event trigger, so that Quorate cannot refuse it. The
/// regular comparison reports the result, and the manual names these limits.
fn passes_no_trigger(text: &str) -> bool {
    let words = words(text);
    let has = |wanted: &str| words.iter().any(|word| is_among(word, wanted));
    match words.first().map_or("", String::as_str) {
        "EXPLAIN" | "DO" => {
            has("EXPLAIN")
                && has("ANALYZE")
                && (has("CREATE") || has("INTO") && !has("INSERT MERGE"))
        }
        "UPDATE" | "DELETE" | "INSERT" => words.iter().take(3).any(|it| it.starts_with("PG_")),
        _ => false,
    }
}

/// The words of a statement in upper case, without its leading comments.
fn words(text: &str) -> Vec<String> {
    let mut text = text.trim_start();
    while let Some((_, rest)) = [("--", "\n"), ("/*", "*/")]
        .iter()
        .find_map(|(opening, closing)| text.strip_prefix(opening)?.split_once(closing))
    {
        text = rest.trim_start();
    }
    let all = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    all.filter(|word| !word.is_empty()).map(str::to_uppercase).collect()
}

fn is_among(word: &str, all: &str) -> bool {
    all.split_whitespace().any(|it| it == word)
}

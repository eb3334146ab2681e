//! Reports a migration's locks, its work, and its effect on replicas and subscribers. Knows
//! PostgreSQL 15 to 19, but only the SQL text, and so not the size of tables.
//!
//! Locks and rewrites follow PostgreSQL's documentation (chapters "Explicit Locking" and "ALTER
//! TABLE"). A statement that the check does not know is `Unknown`, never `Harmless`.

mod alter;
mod words;

use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::document::Document;
use quorate_core::human_readable::seconds;
use quorate_wire::sql;
use serde::Serialize;
use words::Words;

/// How much a statement disturbs other sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Weight {
    /// No noticeable effect.
    Harmless,
    /// A short lock. While the statement waits for its lock, other sessions wait behind it.
    Moment,
    /// The check does not know the statement.
    Unknown,
    /// Other sessions wait until the statement ends, or it writes much WAL.
    Heavy,
}

/// The report on one statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The line where the statement begins, from 1.
    pub line: usize,
    /// The beginning of the statement.
    pub statement: String,
    /// How much the statement disturbs other sessions.
    pub weight: Weight,
    /// The locks, and the sessions that wait for them.
    pub locks: String,
    /// The data that the statement reads or rewrites. Empty if there is none.
    pub work: String,
    /// The effect on replicas.
    pub replicas: String,
    /// The effect on logical subscribers. Empty if there is none.
    pub subscribers: String,
    /// A better way, or a precaution. Empty if there is none.
    pub instead: String,
}

/// The effect of a statement, before it becomes text.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Effect {
    weight: Weight,
    lock: Lock,
    work: &'static str,
    /// Whether the statement writes much WAL.
    log: bool,
    subscribers: &'static str,
    instead: &'static str,
}

/// PostgreSQL's table locks, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lock {
    /// No table lock.
    None,
    /// `ROW EXCLUSIVE`, as for every write.
    Rows,
    /// `SHARE UPDATE EXCLUSIVE`: blocks other changes of the table's definition, and VACUUM.
    Shape,
    /// `SHARE`: blocks writes.
    Writes,
    /// `SHARE ROW EXCLUSIVE`: blocks writes, and a second lock of this kind.
    WritesAndSelf,
    /// `EXCLUSIVE`: blocks everything except reads.
    AllButReads,
    /// `ACCESS EXCLUSIVE`: blocks everything, also reads on replicas.
    All,
    /// The check does not know the statement.
    Unknown,
}

impl Lock {
    fn words(self) -> &'static str {
        match self {
            Self::None => "locks no table",
            Self::Rows => "locks only rows, like every write (ROW EXCLUSIVE)",
            Self::Shape => "blocks other schema changes and VACUUM (SHARE UPDATE EXCLUSIVE)",
            Self::Writes => "blocks writes to the table (SHARE)",
            Self::WritesAndSelf => "blocks writes to the table (SHARE ROW EXCLUSIVE)",
            Self::AllButReads => "blocks everything except reads of the table (EXCLUSIVE)",
            Self::All => "blocks all use of the table, including reads (ACCESS EXCLUSIVE)",
            Self::Unknown => "locks are unknown",
        }
    }
}

impl Effect {
    const HARMLESS: Self = Self {
        weight: Weight::Harmless,
        lock: Lock::None,
        work: "",
        log: false,
        subscribers: "",
        instead: "",
    };

    /// A short, strong lock.
    const fn moment(lock: Lock) -> Self {
        Self {
            weight: Weight::Moment,
            lock,
            instead: "SET lock_timeout = '2s' first, and try again after a timeout",
            ..Self::HARMLESS
        }
    }

    /// Long work under a lock.
    const fn heavy(lock: Lock, work: &'static str, instead: &'static str) -> Self {
        Self { weight: Weight::Heavy, lock, work, instead, ..Self::HARMLESS }
    }

    /// Long work under a lock that also writes much WAL.
    const fn rewrite(lock: Lock, work: &'static str, instead: &'static str) -> Self {
        Self { log: true, ..Self::heavy(lock, work, instead) }
    }

    const fn subscribers(self, subscribers: &'static str) -> Self {
        Self { subscribers, ..self }
    }
}

/// The reason why a text cannot be checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// PostgreSQL would reject the text.
    #[error(
        "a string, quoted identifier or comment is unterminated: PostgreSQL would reject this text"
    )]
    Unended,
}

/// Checks a migration. The cluster document, if given, adds the effect on each replica.
///
/// # Errors
/// When PostgreSQL could not parse the text.
pub fn check(text: &str, document: Option<&Document>) -> Result<Vec<Finding>, Unreadable> {
    let statements = sql::statements(text.as_bytes()).ok_or(Unreadable::Unended)?;
    let (mut block, mut line, mut counted) = (Block::default(), 1, 0);
    let findings = statements.iter().map(|statement| {
        let words = Words::of(text.as_bytes(), statement);
        let effect = effect(&words);
        let prolongs = block.update(&words, &effect);
        let start = statement.span.start as usize;
        line += text[std::mem::replace(&mut counted, start)..start].matches('\n').count();
        Finding {
            line,
            statement: beginning(text, start, statement.span.end as usize),
            weight: effect.weight,
            locks: format!("{}{prolongs}", effect.lock.words()),
            work: effect.work.to_owned(),
            replicas: replicas(&effect, document),
            subscribers: effect.subscribers.to_owned(),
            instead: instead(&effect, block.has_timeout),
        }
    });
    Ok(findings.collect())
}

/// The state that earlier statements of the text have left.
#[derive(Debug, Default)]
struct Block {
    open: bool,
    /// The strongest lock that the open transaction holds.
    holds: Option<Lock>,
    has_timeout: bool,
}

impl Block {
    /// Updates the state with a statement. Returns a warning if the statement prolongs earlier
    /// locks.
    fn update(&mut self, words: &Words, effect: &Effect) -> &'static str {
        if words.begins(&["set"]) && words.has("lock_timeout") {
            self.has_timeout = true;
        }
        if words.begins(&["begin"]) || words.begins(&["start", "transaction"]) {
            *self = Self { open: true, holds: None, ..*self };
            return "";
        }
        if words.begins(&["commit"]) || words.begins(&["end"]) || words.begins(&["rollback"]) {
            *self = Self { open: false, holds: None, ..*self };
            return "";
        }
        let held = self.holds.is_some_and(|lock| lock >= Lock::Writes);
        if self.open && effect.lock >= Lock::Writes {
            self.holds = self.holds.max(Some(effect.lock));
        }
        match (held, effect.weight) {
            (true, Weight::Heavy) => ". The transaction keeps its earlier locks meanwhile",
            _ => "",
        }
    }
}

fn instead(effect: &Effect, has_timeout: bool) -> String {
    let strong = effect.lock >= Lock::Writes && effect.lock != Lock::Unknown;
    match (effect.instead, has_timeout) {
        ("", false) if strong => "SET lock_timeout first".to_owned(),
        (text, true) if text.starts_with("SET lock_timeout") => String::new(),
        (text, _) => text.to_owned(),
    }
}

/// The effect of locks and WAL on replicas.
fn replicas(effect: &Effect, document: Option<&Document>) -> String {
    let mut words = Vec::new();
    if effect.lock == Lock::All {
        words.push(conflicts(document));
    }
    if effect.log {
        words.push("Every standby lags until it has replayed the new WAL".to_owned());
    }
    if effect.weight == Weight::Unknown {
        words.push("unknown".to_owned());
    }
    if words.is_empty() { "nothing".to_owned() } else { words.join(". ") }
}

/// The effect of a replayed ACCESS EXCLUSIVE lock on the queries of each replica.
fn conflicts(document: Option<&Document>) -> String {
    let Some(document) = document.filter(|d| !d.nodes.is_empty()) else {
        return "Standbys replay the lock and cancel statements on the table. Standbys with node \
                role ha cancel statements after a second"
            .to_owned();
    };
    let of = |node: &NodeId| {
        let spec = document.node(*node);
        let role = spec.role;
        match spec.preset().conflict_delay_ms {
            Some(ms) => {
                let ms = seconds(Duration::from_millis(ms));
                format!("On {node} ({role}), statements on the table can delay replay for {ms}")
            }
            None => {
                format!("On {node} ({role}), statements on the table delay replay until they end")
            }
        }
    };
    let each: Vec<String> = document.nodes.keys().map(of).collect();
    format!(
        "Standbys replay the lock. By default, statements can delay replay for a second. \
         PostgreSQL cancels statements that delay replay for longer. {}",
        each.join(". ")
    )
}

/// The first words of a statement.
fn beginning(text: &str, start: usize, end: usize) -> String {
    const MOST: usize = 70;
    let words: Vec<&str> = text[start..end].split_whitespace().collect();
    let line = words.join(" ");
    match line.char_indices().nth(MOST) {
        Some((cut, _)) => format!("{}…", &line[..cut]),
        None => line,
    }
}

fn effect(words: &Words) -> Effect {
    match words.first() {
        "alter" => alter::effect(words),
        "create" => create(words),
        "drop" => drop_effect(words),
        "truncate" => Effect::moment(Lock::All).subscribers(
            "subscribers truncate their tables too, unless the publication excludes truncate",
        ),
        "reindex" if words.has("concurrently") => Effect {
            log: true,
            work: "builds a new index beside the old one",
            weight: Weight::Moment,
            lock: Lock::Shape,
            ..Effect::HARMLESS
        },
        "reindex" => Effect::rewrite(
            Lock::Writes,
            "rebuilds indexes; statements that would use them wait",
            "REINDEX … CONCURRENTLY",
        ),
        "repack" if words.has_option("concurrently") => Effect {
            log: true,
            work: "copies the table and its indexes, and blocks other sessions only to swap the files",
            weight: Weight::Moment,
            lock: Lock::All,
            ..Effect::HARMLESS
        },
        "repack" => Effect::rewrite(
            Lock::All,
            "rewrites the table and all its indexes",
            "REPACK (CONCURRENTLY), which blocks other sessions only at its end",
        ),
        "cluster" => Effect::rewrite(
            Lock::All,
            "rewrites the table and all its indexes",
            "pg_repack or pg_squeeze, which do not block other sessions",
        ),
        "vacuum" if words.has("full") || words.has_option("full") => Effect::rewrite(
            Lock::All,
            "rewrites the table and all its indexes",
            "VACUUM, or pg_repack, which does not block other sessions",
        ),
        "vacuum" | "analyze" => Effect { lock: Lock::Shape, ..Effect::HARMLESS },
        "refresh" if words.has("concurrently") => {
            Effect::rewrite(Lock::AllButReads, "computes the view and writes the differences", "")
        }
        "refresh" => Effect::rewrite(
            Lock::All,
            "computes the whole view",
            "REFRESH MATERIALIZED VIEW CONCURRENTLY, which needs a unique index on the view",
        ),
        "lock" => Effect::heavy(
            Lock::All,
            "keeps the lock until the transaction ends",
            "a weaker lock mode and a short transaction",
        ),
        "update" | "delete" if !words.has("where") => Effect::rewrite(
            Lock::Rows,
            "writes every row, and keeps the old row versions until the transaction ends",
            "`quorate backfill`: changes rows in portions, one transaction each, and waits \
             while a standby lags",
        ),
        "update" | "delete" | "insert" | "merge" | "copy" => Effect {
            lock: Lock::Rows,
            weight: Weight::Moment,
            work: "writes only the rows that the statement changes",
            instead: "several portions (`quorate backfill`), if there are many rows",
            ..Effect::HARMLESS
        },
        "set" | "reset" | "begin" | "start" | "commit" | "end" | "rollback" | "select"
        | "comment" | "grant" | "revoke" | "savepoint" | "release" | "values" | "show" => {
            Effect::HARMLESS
        }
        _ => unknown(),
    }
}

fn unknown() -> Effect {
    Effect {
        weight: Weight::Unknown,
        lock: Lock::Unknown,
        instead: "try the statement on a copy of the data, and look at pg_locks",
        ..Effect::HARMLESS
    }
}

/// Note for logical subscribers about a new table.
const NEW_TABLE: &str = "subscribers get the table only after you add it to the publication and \
                         run ALTER SUBSCRIPTION … REFRESH PUBLICATION";

fn create(words: &Words) -> Effect {
    if words.begins_any(&[&["create", "index"], &["create", "unique", "index"]]) {
        return match words.has("concurrently") {
            true => Effect {
                weight: Weight::Moment,
                lock: Lock::Shape,
                work: "reads the table twice, and waits for all older transactions",
                log: true,
                instead: "run the statement outside a transaction block. After a failure, drop \
                          the invalid index and try again",
                ..Effect::HARMLESS
            },
            false => Effect::rewrite(
                Lock::Writes,
                "reads the whole table and builds an index",
                "CREATE INDEX CONCURRENTLY",
            ),
        };
    }
    if words.begins_any(&[&["create", "trigger"], &["create", "or", "replace", "trigger"]]) {
        return Effect::moment(Lock::WritesAndSelf);
    }
    if words.begins_any(&[&["create", "rule"], &["create", "policy"]]) {
        return Effect::moment(Lock::All);
    }
    if words.begins(&["create", "extension"]) {
        return Effect {
            weight: Weight::Moment,
            instead: "first install the extension's files on every node: standbys need them too",
            subscribers: "create the extension on each subscriber: logical replication omits \
                          extensions",
            ..Effect::HARMLESS
        };
    }
    if words.begins_any(&[&["create", "table"], &["create", "unlogged", "table"]]) {
        let fills = words.has("as") && words.has("select");
        let refers = words.has("references");
        return match (fills, refers, words.has("unlogged")) {
            (_, _, true) => Effect {
                weight: Weight::Moment,
                instead: "a logged table: unlogged tables are empty after a failover, and \
                          replicas cannot read them",
                ..Effect::HARMLESS
            },
            (true, _, _) => Effect { log: true, weight: Weight::Moment, ..Effect::HARMLESS },
            (_, true, _) => Effect::moment(Lock::WritesAndSelf).subscribers(NEW_TABLE),
            _ => Effect::HARMLESS.subscribers(NEW_TABLE),
        };
    }
    if words.begins_any(&[
        &["create", "view"],
        &["create", "or", "replace"],
        &["create", "function"],
        &["create", "procedure"],
        &["create", "schema"],
        &["create", "sequence"],
        &["create", "type"],
        &["create", "domain"],
        &["create", "role"],
        &["create", "user"],
        &["create", "temporary"],
        &["create", "temp"],
        &["create", "aggregate"],
        &["create", "collation"],
        &["create", "statistics"],
        &["create", "publication"],
    ]) {
        return Effect::HARMLESS;
    }
    unknown()
}

fn drop_effect(words: &Words) -> Effect {
    if words.begins(&["drop", "index"]) {
        return match words.has("concurrently") {
            true => Effect {
                weight: Weight::Moment,
                lock: Lock::Shape,
                work: "waits for all transactions that may use the index",
                ..Effect::HARMLESS
            },
            false => Effect { instead: "DROP INDEX CONCURRENTLY", ..Effect::moment(Lock::All) },
        };
    }
    if words.begins(&["drop", "table"]) {
        return Effect {
            instead: "take a backup first. A delayed standby keeps the table until its delay ends",
            ..Effect::moment(Lock::All)
        }
        .subscribers("a subscriber keeps its table");
    }
    if words.begins_any(&[
        &["drop", "view"],
        &["drop", "materialized"],
        &["drop", "trigger"],
        &["drop", "policy"],
        &["drop", "rule"],
        &["drop", "sequence"],
        &["drop", "schema"],
        &["drop", "owned"],
    ]) {
        return Effect::moment(Lock::All);
    }
    if words.begins_any(&[
        &["drop", "function"],
        &["drop", "procedure"],
        &["drop", "role"],
        &["drop", "user"],
        &["drop", "statistics"],
        &["drop", "aggregate"],
    ]) {
        return Effect::HARMLESS;
    }
    if words.begins_any(&[&["drop", "publication"], &["drop", "subscription"]]) {
        return Effect::HARMLESS.subscribers("subscriptions receive no more changes");
    }
    unknown()
}

#[cfg(test)]
mod tests;

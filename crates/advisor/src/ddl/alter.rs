//! The effects of ALTER statements.

use super::words::{Part, Words};
use super::{Effect, Lock, Weight, unknown};

/// Functions with the same value for all rows of a statement. As a default they cause no rewrite.
const STABLE: [&str; 8] = [
    "now",
    "transaction_timestamp",
    "statement_timestamp",
    "current_date",
    "current_timestamp",
    "current_setting",
    "numeric",
    "varchar",
];

pub(super) fn effect(words: &Words) -> Effect {
    if words.begins(&["alter", "system"]) {
        return Effect {
            weight: Weight::Heavy,
            instead: "edit [postgresql] with `quorate config edit`: the change reaches every node and \
                 is reversible",
            ..Effect::HARMLESS
        };
    }
    if words.begins(&["alter", "type"]) {
        return match words.has("attribute") {
            true => unknown(),
            false => Effect {
                instead: "commit before you use a new enum value: this transaction cannot use it",
                weight: Weight::Moment,
                ..Effect::HARMLESS
            },
        };
    }
    if words.begins_any(&[&["alter", "index"], &["alter", "sequence"], &["alter", "view"]]) {
        return Effect::moment(Lock::All);
    }
    if words.begins_any(&[
        &["alter", "role"],
        &["alter", "user"],
        &["alter", "database"],
        &["alter", "function"],
        &["alter", "default"],
        &["alter", "publication"],
        &["alter", "schema"],
    ]) {
        return Effect::HARMLESS;
    }
    if !words.begins(&["alter", "table"]) {
        return unknown();
    }
    table(words)
}

fn table(words: &Words) -> Effect {
    let mut at = 2;
    for skipped in ["if", "exists", "only"] {
        if words.at(at) == skipped {
            at += 1;
        }
    }
    let actions = words.parts(words.after_name(at));
    // PostgreSQL takes the strongest lock of all actions for the whole statement.
    let mut effects = actions.iter().map(action);
    let Some(first) = effects.next() else { return unknown() };
    effects.fold(first, |all, one| {
        let lock = all.lock.max(one.lock);
        let log = all.log || one.log;
        let heavier = if one.weight > all.weight { one } else { all };
        Effect { lock, log, ..heavier }
    })
}

fn action(part: &Part<'_>) -> Effect {
    const SENT: &str = "logical replication omits column changes: add a column on subscribers \
                        first, and drop a column on subscribers last";
    const CONSTRAINT: [&str; 6] =
        ["constraint", "primary", "unique", "check", "foreign", "exclude"];
    let adds_constraint = CONSTRAINT.iter().any(|word| part.begins(&["add", word]));
    if adds_constraint {
        return constraint(part);
    }
    if part.begins(&["add"]) {
        return column(part).subscribers(SENT);
    }
    if part.begins(&["validate", "constraint"]) {
        return Effect {
            weight: Weight::Moment,
            lock: Lock::Shape,
            work: "reads the whole table",
            ..Effect::HARMLESS
        };
    }
    if part.begins(&["drop"]) {
        return Effect::moment(Lock::All).subscribers(SENT);
    }
    if part.begins(&["rename"]) {
        return Effect {
            instead: "a view with the old name, or a new column beside the old one: a rename \
                 immediately breaks applications that use the old name",
            ..Effect::moment(Lock::All)
        }
        .subscribers("names must match: run this rename on each subscriber at the same time");
    }
    if part.begins(&["alter"]) {
        return altered_column(part);
    }
    if part.begins(&["set", "logged"]) || part.begins(&["set", "unlogged"]) {
        return Effect::rewrite(Lock::All, "rewrites the table and its indexes", "");
    }
    if part.begins(&["set", "tablespace"]) || part.begins(&["set", "access"]) {
        return Effect::rewrite(
            Lock::All,
            "rewrites the table",
            "pg_repack, which does not block other sessions",
        );
    }
    if part.begins(&["attach", "partition"]) {
        return Effect::heavy(
            Lock::Shape,
            "blocks all use of the partition, and reads every row unless a valid constraint proves \
             the partition bounds",
            "first prove the bounds: ADD CONSTRAINT … CHECK (…) NOT VALID, then VALIDATE",
        );
    }
    if part.begins(&["detach", "partition"]) {
        return match part.has("concurrently") {
            true => Effect { lock: Lock::Shape, ..Effect::moment(Lock::Shape) },
            false => {
                Effect { instead: "DETACH PARTITION … CONCURRENTLY", ..Effect::moment(Lock::All) }
            }
        };
    }
    if part.begins(&["set"]) || part.begins(&["reset"]) {
        return Effect { lock: Lock::Shape, weight: Weight::Moment, ..Effect::HARMLESS };
    }
    if part.begins(&["enable"]) || part.begins(&["disable"]) {
        return match part.has("trigger") {
            true => Effect::moment(Lock::WritesAndSelf),
            false => Effect::moment(Lock::All),
        };
    }
    if part.begins(&["replica", "identity"]) || part.begins(&["owner"]) {
        return Effect::moment(Lock::All);
    }
    unknown()
}

fn constraint(part: &Part<'_>) -> Effect {
    if part.has("using") && part.has("index") {
        return Effect::moment(Lock::All);
    }
    let unproved = part.has_run(&["not", "valid"]);
    if part.has("foreign") {
        return match unproved {
            true => Effect::moment(Lock::WritesAndSelf),
            false => Effect::heavy(
                Lock::WritesAndSelf,
                "reads both tables; writes to both wait",
                "ADD CONSTRAINT … NOT VALID, then VALIDATE CONSTRAINT",
            ),
        };
    }
    if part.has("check") {
        return match unproved {
            true => Effect::moment(Lock::All),
            false => Effect::heavy(
                Lock::All,
                "reads the whole table",
                "ADD CONSTRAINT … NOT VALID, then VALIDATE CONSTRAINT",
            ),
        };
    }
    Effect::rewrite(
        Lock::All,
        "reads the whole table and builds an index",
        "CREATE UNIQUE INDEX CONCURRENTLY, then ADD CONSTRAINT … USING INDEX",
    )
}

fn column(part: &Part<'_>) -> Effect {
    const NEXT: [&str; 5] = ["serial", "bigserial", "smallserial", "serial4", "serial8"];
    let counts = NEXT.iter().any(|word| part.has(word)) || part.has("identity");
    let stored = part.has("generated") && part.has("stored");
    const ENDS: [&str; 7] =
        ["check", "references", "constraint", "not", "unique", "primary", "collate"];
    let default = part.behind("default", &ENDS);
    let volatile = default.is_some_and(|default| default.calls_other_than(&STABLE));
    if counts || stored || volatile {
        return Effect::rewrite(
            Lock::All,
            "rewrites the table, because each row gets its own value",
            "add the column without a default, SET DEFAULT for new rows, then fill old rows in \
             portions (`quorate backfill`)",
        );
    }
    if part.has("unique") || part.has_run(&["primary", "key"]) {
        return Effect::rewrite(
            Lock::All,
            "reads the whole table and builds an index",
            "add the column, then CREATE UNIQUE INDEX CONCURRENTLY and ADD CONSTRAINT … USING \
             INDEX",
        );
    }
    if part.has("references") {
        return Effect::moment(Lock::All);
    }
    if part.has_run(&["not", "null"]) && !part.has("default") {
        return Effect {
            instead: "add a default: without one, the statement fails unless the table is empty",
            ..Effect::moment(Lock::All)
        };
    }
    Effect::moment(Lock::All)
}

fn altered_column(part: &Part<'_>) -> Effect {
    if part.has("type") {
        return Effect::rewrite(
            Lock::All,
            "rewrites the table and its indexes, unless the new type only raises the length or \
             precision limit (varchar, numeric)",
            "a new column beside the old one, filled in portions (`quorate backfill`)",
        )
        .subscribers(
            "a subscriber's column keeps its type: change the type on the subscriber first",
        );
    }
    if part.has_run(&["set", "not", "null"]) {
        return Effect::heavy(
            Lock::All,
            "reads the whole table, unless a valid CHECK (… IS NOT NULL) rules out nulls",
            "ADD CONSTRAINT … CHECK (… IS NOT NULL) NOT VALID, VALIDATE CONSTRAINT, SET NOT NULL",
        );
    }
    if part.has("statistics") || part.has("storage") || part.has("compression") {
        return Effect { lock: Lock::Shape, weight: Weight::Moment, ..Effect::HARMLESS };
    }
    Effect::moment(Lock::All)
}

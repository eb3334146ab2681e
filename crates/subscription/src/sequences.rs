//! Carries the values of sequences, which a subscription leaves out.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_core::because;
use quorate_core::copies::ChosenTable;
use quorate_sql::{Error, Session};

use crate::limits::SEQUENCES_AT_ONCE;
use crate::table::{CHOSEN, USERS, json};

/// The chosen sequences, and those that a chosen table owns or uses in a default.
const USED: &str = "
    SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'S' AND c.oid IN (
        SELECT oid FROM chosen
        UNION ALL SELECT objid FROM chosen JOIN pg_depend ON refobjid = oid
            WHERE classid = 'pg_class'::regclass AND refclassid = classid
        UNION ALL SELECT refobjid FROM chosen JOIN pg_attrdef a ON adrelid = chosen.oid JOIN pg_depend ON objid = a.oid
            WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass)";

/// The other sequences from which the chosen tables' keys may come: those that belong to no column, and
/// those that the text of a function names which the tables call in a trigger or a default. PostgreSQL
/// records no dependency for either.
const FREE: &str = r"
    , called (oid) AS (
        SELECT tgfoid FROM chosen JOIN pg_trigger ON tgrelid = chosen.oid
        UNION SELECT refobjid FROM chosen JOIN pg_attrdef a ON adrelid = chosen.oid JOIN pg_depend ON objid = a.oid
            WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_proc'::regclass),
    words (word) AS (SELECT regexp_split_to_table(lower(prosrc), '\W+') FROM called JOIN pg_proc USING (oid)
        UNION ALL SELECT regexp_split_to_table(lower(pg_get_triggerdef(t.oid)), '\W+') FROM chosen JOIN pg_trigger t ON tgrelid = chosen.oid)
    SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'S' AND (regexp_split_to_array(lower(relname), '\W+') <@ ARRAY(TABLE words) OR NOT EXISTS (
        SELECT FROM pg_depend WHERE (classid, objid) = (c.tableoid, c.oid) AND deptype IN ('a', 'i', 'e')
            OR (refclassid, refobjid) = (c.tableoid, c.oid) AND classid = 'pg_attrdef'::regclass))";

/// The sequences that give a unique column of a table with a row filter its values, with their ranges.
const OF_FILTERED_KEYS: &str = "
    SELECT DISTINCT jsonb_build_array(seqrelid::regclass::text, seqmin, seqmax)
    FROM chosen JOIN pg_index ON indrelid = chosen.oid AND indisunique AND indnkeyatts = 1, pg_sequence
    WHERE filter IS NOT NULL AND seqrelid IN (
        SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND (refclassid, refobjid, refobjsubid) = (classid, indrelid, indkey[0])
        UNION ALL SELECT refobjid FROM pg_attrdef a JOIN pg_depend ON (classid, objid) = (a.tableoid, a.oid)
            WHERE (adrelid, adnum) = (indrelid, indkey[0]) AND refclassid = 'pg_class'::regclass)";

const OVERLAPS: &str = "
    EXISTS (SELECT FROM pg_sequence WHERE seqrelid = to_regclass($1) AND seqmin <= $3::bigint AND seqmax >= $2::bigint)";

const PRESENT: &str =
    "SELECT name FROM json_array_elements_text($1::json) name WHERE to_regclass(name) IS NOT NULL";

/// With chosen tables, the target's other rows may draw from a sequence too. It then never goes back,
/// and with a row filter it stays in a range of its own.
const SET: &str = "
    SELECT count(setval(seqrelid, drawn, (it ->> 2)::boolean))
    FROM json_array_elements($1::json) it JOIN pg_sequence ON seqrelid = (it ->> 0)::regclass, CAST(it ->> 1 AS bigint) drawn
    WHERE $2 = '[]' OR (seqcycle OR (drawn::numeric - pg_sequence_last_value(seqrelid)) * seqincrement > 0 IS NOT FALSE)
        AND (drawn BETWEEN seqmin AND seqmax OR NOT $3::boolean)";

/// The sequences of the chosen tables, or all if none is chosen.
///
/// # Errors
/// Any [`Error`].
pub async fn list(db: &Session, chosen: &[ChosenTable]) -> Result<Vec<String>, Error> {
    db.list(&format!("{CHOSEN} {USED} AND {USERS}"), &[&json(chosen)]).await
}

/// The further sequences from which the chosen tables' keys may come: those that the target has, and
/// those that it lacks.
async fn free(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<(Vec<String>, Vec<String>), Error> {
    if chosen.is_empty() {
        return Ok(Default::default());
    }
    let sql = format!("{CHOSEN} {FREE} AND {USERS} ORDER BY nspname, relname");
    let mut names: Vec<String> = source.list(&sql, &[&json(chosen)]).await?;
    let used = list(source, chosen).await?;
    names.retain(|name| !used.contains(name));
    let present = BTreeSet::<String>::from_iter(target.list(PRESENT, &[&json(&names)]).await?);
    Ok(names.into_iter().partition(|name| present.contains(name)))
}

/// A note on the sequences from which an application may draw the chosen tables' keys by itself.
pub async fn left_behind(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<Option<String>, Error> {
    let (_, absent) = free(source, target, chosen).await?;
    Ok((!absent.is_empty()).then(|| {
        format!(
            "the other server lacks the sequences {}. If keys of the copied tables come from one, \
             create it there before the switch, which then carries its value",
            because::list(&absent)
        )
    }))
}

/// The sequences from which both sides would draw the same keys after a switch, with the remedy.
///
/// # Errors
/// Any [`Error`].
pub async fn colliding(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<Option<String>, Error> {
    let sql = format!("{CHOSEN} {OF_FILTERED_KEYS}");
    let mut names = Vec::new();
    for (name, least, most) in source.list::<(String, i64, i64)>(&sql, &[&json(chosen)]).await? {
        if target.value(OVERLAPS, &[&name, &least.to_string(), &most.to_string()]).await? {
            names.push(name);
        }
    }
    Ok((!names.is_empty()).then(|| {
        format!(
            "both sides would insert rows with the same keys from {}. Give each side a range of its \
             own, with ALTER SEQUENCE … MAXVALUE here, and MINVALUE … START … RESTART there",
            because::list(&names)
        )
    }))
}

/// Gives the target the values of these sequences. It also gets those without a column, and those that
/// the tables' functions name, if it has them.
///
/// # Errors
/// [`Error::Sql`] if the target lacks one.
pub async fn carry(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<(), Error> {
    // The view pg_sequences hides the value after a RESTART.
    let read = |name: &String| {
        format!(
            "SELECT json_build_array({}, last_value, is_called) FROM {name}",
            escape_literal(name)
        )
    };
    let mut names = list(source, chosen).await?;
    names.extend(free(source, target, chosen).await?.0);
    let has_filter = chosen.iter().any(|table| table.filter.is_some()).to_string();
    for some in names.chunks(SEQUENCES_AT_ONCE) {
        let all = some.iter().map(read).collect::<Vec<_>>().join(" UNION ALL ");
        let values: Vec<(String, i64, bool)> = source.list(&all, &[]).await?;
        target.run(SET, &[&json(&values), &json(chosen), &has_filter]).await?;
    }
    Ok(())
}

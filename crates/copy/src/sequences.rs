//! Carries the values of sequences, which a subscription leaves out.

use postgres_protocol::escape::escape_literal;
use quorate_core::copies::ChosenTable;

use crate::limits::SEQUENCES_AT_ONCE;
use crate::table::{CHOSEN, USERS, json};
use crate::{Error, Session};

/// The chosen sequences, and those that a chosen table owns or uses in a default.
const USED: &str = "
    SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'S' AND c.oid IN (
        SELECT oid FROM chosen
        UNION ALL SELECT objid FROM chosen JOIN pg_depend ON refobjid = oid
            WHERE classid = 'pg_class'::regclass AND refclassid = classid
        UNION ALL SELECT refobjid FROM chosen JOIN pg_attrdef a ON adrelid = chosen.oid JOIN pg_depend ON objid = a.oid
            WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass)";

/// With chosen tables, the target's other rows may draw from a sequence too. It then never goes back.
const SET: &str = "
    SELECT count(setval(seqrelid, (it ->> 1)::bigint, (it ->> 2)::boolean))
    FROM json_array_elements($1::json) it JOIN pg_sequence ON seqrelid = (it ->> 0)::regclass
    WHERE $2 = '[]' OR seqcycle
        OR ((it ->> 1)::numeric - pg_sequence_last_value(seqrelid)) * seqincrement > 0 IS NOT FALSE";

/// The sequences of the chosen tables, or all if none is chosen.
///
/// # Errors
/// Any [`Error`].
pub async fn list(db: &Session, chosen: &[ChosenTable]) -> Result<Vec<String>, Error> {
    db.list(&format!("{CHOSEN} {USED} AND {USERS}"), &[&json(chosen)]).await
}

/// Gives these sequences of the target the source's values.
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
    for some in list(source, chosen).await?.chunks(SEQUENCES_AT_ONCE) {
        let all = some.iter().map(read).collect::<Vec<_>>().join(" UNION ALL ");
        let values: Vec<(String, i64, bool)> = source.list(&all, &[]).await?;
        target.run(SET, &[&json(&values), &json(chosen)]).await?;
    }
    Ok(())
}

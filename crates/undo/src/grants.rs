//! Keeps a restored table from showing its rows to more roles than the original did.
//!
//! A new table gets the writer's default privileges, and enters its publications of all tables.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_sql::Session;

use crate::Error;
use crate::table::join;

/// The rights of others than the owners, as the ends of `REVOKE` statements: on these relations, and on
/// this schema.
pub(crate) async fn rights(
    db: &Session,
    relations: &[String],
    schema: Option<&str>,
) -> Result<BTreeSet<String>, Error> {
    let sql = format!(
        "SELECT format('%s ON %s FROM %s', privilege_type, it,
             CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
         FROM (SELECT 'TABLE ' || oid::regclass, relowner, relacl FROM pg_class WHERE oid = ANY ({})
             UNION ALL SELECT format('SCHEMA %I', nspname), nspowner, nspacl FROM pg_namespace WHERE nspname = $1)
             AS o (it, owner, acl), aclexplode(acl)
         WHERE grantee <> owner",
        array(relations)
    );
    Ok(db.list(&sql, &[schema.unwrap_or_default()]).await?.into_iter().collect())
}

/// Revokes all such rights but the allowed ones.
pub(crate) async fn limit(
    db: &Session,
    relations: &[String],
    schema: Option<&str>,
    allowed: &BTreeSet<String>,
) -> Result<(), Error> {
    let rights = rights(db, relations, schema).await?;
    Ok(db.batch(&join(rights.difference(allowed).map(|it| format!("REVOKE {it}")), "; ")).await?)
}

/// The publications that send the changes of one of these relations.
pub(crate) async fn publications(
    db: &Session,
    relations: &[String],
) -> Result<BTreeSet<String>, Error> {
    let sql = format!(
        "SELECT DISTINCT pubname FROM pg_publication_tables
         WHERE format('%I.%I', schemaname, tablename)::regclass = ANY ({})",
        array(relations)
    );
    Ok(db.list(&sql, &[]).await?.into_iter().collect())
}

/// These relations, whose names are quoted, as an array in SQL.
pub(crate) fn array(relations: &[String]) -> String {
    format!("ARRAY[{}]::regclass[]", join(relations.iter().map(|name| escape_literal(name)), ", "))
}

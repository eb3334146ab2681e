//! Notices the changes that a subscription does not carry: of schemas, roles and large objects.
//!
//! A [comparison](crate::schemas) of two servers takes too long while clients wait. So a source's
//! catalogs are also hashed before it, and again in that pause.

use quorate_core::copies::Fingerprints;
use quorate_sql::{Error, Session};

use crate::table::USERS;

/// Quorate itself changes replica identities and fences, and vacuum changes sizes.
const DEFINITIONS: &str = "
    , relations AS (SELECT * FROM pg_class WHERE relnamespace IN (TABLE schemas)), parts (part) AS (
        SELECT n::text FROM pg_namespace n WHERE oid IN (TABLE schemas)
        UNION ALL SELECT (oid, relname, relnamespace, relowner, relacl, reloptions, relpersistence, relpartbound,
            relrowsecurity, relforcerowsecurity)::text FROM relations
        UNION ALL SELECT (attrelid, attname, atttypid, atttypmod, attnotnull, attidentity, attgenerated, attcollation, attacl)::text
            FROM pg_attribute JOIN relations r ON r.oid = attrelid WHERE attnum > 0 AND NOT attisdropped
        UNION ALL SELECT d.oid::text FROM pg_attrdef d JOIN relations r ON r.oid = adrelid
        UNION ALL SELECT (t.oid, t.xmin)::text FROM pg_trigger t JOIN relations r ON r.oid = tgrelid WHERE tgname !~ '^quorate_copy_'
        UNION ALL SELECT (w.oid, w.xmin)::text FROM pg_rewrite w JOIN relations r ON r.oid = ev_class
        UNION ALL SELECT s::text FROM pg_sequence s JOIN relations r ON r.oid = seqrelid
        UNION ALL SELECT p::text FROM pg_policy p JOIN relations r ON r.oid = polrelid
        UNION ALL SELECT (oid, conname, convalidated)::text FROM pg_constraint WHERE connamespace IN (TABLE schemas)
        UNION ALL SELECT (oid, xmin)::text FROM pg_proc WHERE pronamespace IN (TABLE schemas)
        UNION ALL SELECT (oid, xmin)::text FROM pg_type WHERE typnamespace IN (TABLE schemas)
        UNION ALL SELECT e::text FROM pg_enum e
        UNION ALL SELECT a::text FROM pg_default_acl a
        UNION ALL SELECT (extname, extversion)::text FROM pg_extension)
    SELECT coalesce(sum(hashtextextended(part COLLATE \"C\", 0)), 0)::text FROM parts";

/// A membership that was revoked and granted again has a new OID, and the same effect.
const MEMBERSHIP: &str = "(to_jsonb(m) - 'oid')";

/// Passwords are carried at the switch. Quorate keeps its own role's rights, and gives a subscription's
/// owner a setting.
fn roles(membership: &str) -> String {
    format!(
        "SELECT sum(hashtextextended(part COLLATE \"C\", 0))::text FROM (
            SELECT r::text FROM pg_roles r WHERE rolname <> 'quorate'
            UNION ALL SELECT {membership}::text FROM pg_auth_members m WHERE member::regrole::text <> 'quorate'
            UNION ALL SELECT s::text FROM pg_db_role_setting s
                WHERE (pg_get_userbyid(setrole), setconfig) <> (current_user, '{{transaction_timeout=0}}') OR setdatabase = 0
            UNION ALL SELECT p::text FROM pg_parameter_acl p) parts (part)"
    )
}

const DATABASES: &str = "
    SELECT sum(hashtextextended((oid, datname, datdba, datacl, datallowconn, datconnlimit)::text COLLATE \"C\", 0))::text
    FROM pg_database";

/// Locations differ between nodes and versions.
const TABLESPACES: &str = "
    SELECT sum(hashtextextended(part COLLATE \"C\", 0))::text FROM (
        SELECT t::text FROM pg_tablespace t
        UNION ALL SELECT (datname, dattablespace)::text FROM pg_database WHERE dattablespace >= 16384) parts (part)";

/// The hash of a database's definitions.
///
/// # Errors
/// Any [`Error`].
pub async fn of_database(db: &Session) -> Result<Fingerprints, Error> {
    let hash =
        format!("WITH schemas AS (SELECT oid FROM pg_namespace n WHERE {USERS}) {DEFINITIONS}");
    db.value(
        &format!("json_build_object('the schema of database ' || current_database(), ({hash}))"),
        &[],
    )
    .await
}

/// The hashes of what all databases of a server share.
///
/// # Errors
/// Any [`Error`].
pub async fn of_server(db: &Session) -> Result<Fingerprints, Error> {
    let roles = roles(MEMBERSHIP);
    db.value(
        &format!(
            "json_build_object('a role, its memberships or its settings', ({roles}), \
             'a database', ({DATABASES}), 'a tablespace', ({TABLESPACES}))"
        ),
        &[],
    )
    .await
}

/// The hash of the roles as release 0.3.0 records it, for an upgrade that it has begun.
///
/// # Errors
/// Any [`Error`].
pub async fn of_roles_with_oids(db: &Session) -> Result<Fingerprints, Error> {
    db.value(&format!("json_build_object('a role or its settings', ({}))", roles("m")), &[]).await
}

/// Whether a database has large objects.
///
/// # Errors
/// Any [`Error`].
pub async fn has_large_objects(db: &Session) -> Result<bool, Error> {
    db.value("EXISTS (SELECT FROM pg_largeobject_metadata)", &[]).await
}

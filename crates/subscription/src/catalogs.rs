//! Notices the changes that a subscription does not carry: of schemas, roles and large objects.
//!
//! A [comparison](crate::schemas) of two servers takes too long while clients wait. So a source's
//! catalogs are also hashed before it, and again in that pause.

use std::collections::BTreeSet;

use quorate_core::copies::Fingerprints;
use quorate_sql::{Error, Session};

use crate::table::USERS;

const OF_DATABASE: &str = "the schema of database ";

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
                WHERE ((pg_get_userbyid(setrole), setconfig) <> (current_user, '{{transaction_timeout=0}}') OR setdatabase = 0)
                    AND pg_get_userbyid(setrole) <> 'quorate'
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

/// The same as facts that all versions state alike, each with the words for its object. `pg_upgrade`
/// keeps the OIDs of users' databases and tablespaces.
const SHARED: &str = "
    SELECT json_build_array(object, fact) FROM (
        SELECT format('a role (%s)', rolname), (rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication,
            rolbypassrls, rolconnlimit, nullif(rolvaliduntil, 'infinity'))::text FROM pg_roles WHERE rolname !~ '^(pg_|quorate$)'
        UNION ALL SELECT format('a role (%s)', rolname), (pg_get_userbyid(roleid), admin_option,
            coalesce(to_jsonb(m) ->> 'inherit_option', rolinherit::text), coalesce(to_jsonb(m) ->> 'set_option', 'true'))::text
        FROM pg_auth_members m JOIN pg_roles r ON r.oid = member WHERE rolname <> 'quorate'
        UNION ALL SELECT format('the settings of a role or database (%s)', concat_ws(' in ', rolname, datname)), pair
        FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) pair
        WHERE ((rolname, pair) IS DISTINCT FROM (current_user, 'transaction_timeout=0') OR setdatabase = 0)
            AND rolname IS DISTINCT FROM 'quorate'
        UNION ALL SELECT object, (pg_get_userbyid(owner), rest, pg_get_userbyid(grantee), privilege_type, is_grantable)::text FROM (
            SELECT format('a database (%s)', datname), datdba, coalesce(datacl, acldefault('d', datdba)),
                (greatest(oid, 16383), greatest(dattablespace, 16383), datallowconn, datconnlimit)::text FROM pg_database
            UNION ALL SELECT format('a tablespace (%s)', spcname), spcowner, coalesce(spcacl, acldefault('t', spcowner)),
                (oid, spcoptions)::text FROM pg_tablespace
            UNION ALL SELECT format('the grants of a setting (%s)', parname), 10, paracl, '' FROM pg_parameter_acl
        ) o (object, owner, acl, rest) LEFT JOIN aclexplode(nullif(acl, '{}')) ON true
    ) facts (object, fact)";

/// The hash of a database's definitions.
///
/// # Errors
/// Any [`Error`].
pub async fn of_database(db: &Session) -> Result<Fingerprints, Error> {
    let hash =
        format!("WITH schemas AS (SELECT oid FROM pg_namespace n WHERE {USERS}) {DEFINITIONS}");
    db.value(&format!("json_build_object('{OF_DATABASE}' || current_database(), ({hash}))"), &[])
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

/// The roles, databases and tablespaces that differ between a server and its upgraded copy. Unlike a
/// hash, this knows that a change was undone: a revoked grant leaves the default rights spelled out.
///
/// # Errors
/// Any [`Error`].
pub async fn shared_differences(source: &Session, target: &Session) -> Result<Vec<String>, Error> {
    let (ours, theirs) = tokio::try_join!(source.list(SHARED, &[]), target.list(SHARED, &[]))?;
    let [ours, theirs] = [ours, theirs].map(BTreeSet::<(String, String)>::from_iter);
    let mut objects: Vec<_> = (&ours ^ &theirs).into_iter().map(|(object, _)| object).collect();
    objects.dedup();
    Ok(objects)
}

/// Whether a fingerprint comes from [`of_database`].
pub fn is_of_database(name: &str) -> bool {
    name.starts_with(OF_DATABASE)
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

//! Gives a target what its rows need: roles, the database, and the schema.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use quorate_core::copies::ChosenTable;
use quorate_logical::definitions::{create_database, without_psql};
use quorate_sql::{Conninfo, Error, Session};
use serde_json::Value;

use crate::table::{CHOSEN, json};
use crate::{Table, sequences};

/// A moved role is no superuser here, and does not replicate.
const ROLES: &str = "
    SELECT json_build_array(rolname, format('CREATE ROLE %I %s CONNECTION LIMIT %s', rolname, concat_ws(' ',
        CASE WHEN rolcanlogin THEN 'LOGIN' END, CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
        CASE WHEN rolcreatedb THEN 'CREATEDB' END, CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
        CASE WHEN rolbypassrls THEN 'BYPASSRLS' END, 'VALID UNTIL ' || quote_literal(rolvaliduntil)), rolconnlimit))
    FROM pg_roles WHERE rolname !~ '^(pg_|copy_[0-9a-f]{8}$)'";

/// The options of PostgreSQL 16 are null on older servers.
const MEMBERSHIPS: &str = "
    SELECT format('GRANT %s TO %s', roleid::regrole, member::regrole) || coalesce(
        ' WITH ADMIN ' || admin_option || ', INHERIT ' || (to_jsonb(m) ->> 'inherit_option') || ', SET ' || (to_jsonb(m) ->> 'set_option'),
        CASE WHEN admin_option THEN ' WITH ADMIN OPTION' ELSE '' END)
    FROM pg_auth_members m WHERE ($1::jsonb ? pg_get_userbyid(member) OR $1::jsonb ? pg_get_userbyid(roleid))
        AND NOT $2::jsonb ? pg_get_userbyid(roleid) ORDER BY admin_option DESC";

/// The roles of a server with which a member could take it over.
pub(crate) const POWERFUL: &str =
    "SELECT rolname FROM pg_roles WHERE rolsuper OR rolname ~ '^(quorate|pg_.*_server_.*)$'";

/// Settings of the new roles, or with a database's name those in the present database. A list is stored
/// with its quotes, as `SET` reads it.
const SETTINGS: &str = "
    SELECT concat('ALTER ', CASE WHEN setrole <> 0 THEN 'ROLE ' || setrole::regrole || CASE WHEN $2 <> '' THEN ' IN ' ELSE '' END END,
        'DATABASE ' || quote_ident(nullif($2, '')), format(' SET %I = ', name),
        CASE WHEN name = 'search_path' AND value ~ '^((\"[^\"]+\"|\\w+)(, *|$))+$' THEN value
            ELSE quote_literal(CASE pair WHEN 'search_path=\"\"' THEN '' ELSE value END) END)
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) pair,
        split_part(pair, '=', 1) name, substr(pair, length(name) + 2) value
    WHERE CASE $2 WHEN '' THEN setdatabase = 0 AND $1::jsonb ? pg_get_userbyid(setrole) ELSE datname = current_database() END
        AND name !~ 'synchronous_commit|_libraries$|tablespace'";

const RIGHTS: &str = "
    SELECT format('ALTER DATABASE %1$I OWNER TO %2$s; REVOKE ALL ON DATABASE %1$I FROM PUBLIC;', $1, datdba::regrole) || (
        SELECT coalesce(string_agg(format('GRANT %s ON DATABASE %I TO %s%s;', privilege_type, $1,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), ''), '')
        FROM aclexplode(coalesce(datacl, acldefault('d', datdba))))
    FROM pg_database WHERE datname = current_database()";

const DATABASE: &str = "
    SELECT to_jsonb(d) || jsonb_build_object('encoding', pg_encoding_to_char(encoding))
    FROM pg_database d WHERE datname = current_database()";

pub const READS_PASSWORDS: &str = "has_table_privilege('pg_authid', 'SELECT')";
const PASSWORDS: &str = "SELECT json_build_array(rolname, rolpassword) FROM pg_authid";

/// Creates the schemas of the relations in `$1`.
pub(crate) const SCHEMAS: &str = "
    SELECT DISTINCT format('CREATE SCHEMA IF NOT EXISTS %I;', (parse_ident(name))[1])
    FROM json_array_elements_text($1::json) name";

/// The kinds of objects that refer to something outside a chosen table.
const LEFT_OUT: [&str; 4] = ["FK CONSTRAINT ", "TRIGGER ", "RULE ", "POLICY "];

/// Creates the source's roles that `here` lacks, in one transaction. Only a superuser can read their
/// passwords, but that of the login is known.
///
/// # Errors
/// Any [`Error`].
pub async fn create_roles(source: &Session, here: &Session, login: &Conninfo) -> Result<(), Error> {
    let known: Vec<String> = here.list("SELECT rolname FROM pg_roles", &[]).await?;
    let all: Vec<(String, String)> = source.list(ROLES, &[]).await?;
    let (new, mut sql): (Vec<_>, Vec<_>) =
        all.into_iter().filter(|(name, _)| !known.contains(name)).unzip();
    let passwords = match (source.value(READS_PASSWORDS, &[]).await?, login.get("password")) {
        (true, _) => source.list(PASSWORDS, &[]).await?,
        (false, "") => Vec::new(),
        (false, given) => {
            vec![(login.get("user").to_owned(), Some(scram_sha_256(given.as_bytes())))]
        }
    };
    sql.extend(passwords.iter().filter(|(name, _)| new.contains(name)).map(set_password));
    let powerful: Vec<String> = here.list(POWERFUL, &[]).await?;
    sql.extend(source.list::<String>(MEMBERSHIPS, &[&json(&new), &json(&powerful)]).await?);
    sql.extend(source.list::<String>(SETTINGS, &[&json(&new), ""]).await?);
    here.batch(&sql.join(";")).await
}

/// Gives the target's roles the passwords that they have on the source. Both sessions are superusers'.
///
/// # Errors
/// Any [`Error`].
pub async fn carry_passwords(source: &Session, target: &Session) -> Result<(), Error> {
    let users = format!("{PASSWORDS} WHERE rolname !~ '^pg_'");
    let (right, present) = tokio::try_join!(source.list(&users, &[]), target.list(&users, &[]))?;
    let changed = right.iter().filter(|role| !present.contains(*role));
    target.batch(&changed.map(set_password).collect::<Vec<_>>().join(";")).await
}

fn set_password((role, verifier): &(String, Option<String>)) -> String {
    let verifier = verifier.as_deref().map_or("NULL".to_owned(), escape_literal);
    format!("ALTER ROLE {} PASSWORD {verifier}", escape_identifier(role))
}

/// Creates a database like the source's unless it exists, and gives it the same owner, rights and settings.
///
/// # Errors
/// Any [`Error`].
pub async fn create_like(source: &Session, here: &Session, name: &str) -> Result<(), Error> {
    if !here.has_database(name).await? {
        here.batch(&create_database(name, &source.value::<Value>(DATABASE, &[]).await?)).await?;
    }
    let settings: Vec<String> = source.list(SETTINGS, &["[]", name]).await?;
    here.batch(&(source.value::<String>(RIGHTS, &[name]).await? + &settings.join(";"))).await
}

/// The chosen tables, with their descendants and sequences, that the target lacks.
///
/// # Errors
/// Any [`Error`].
pub async fn missing(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<Vec<String>, Error> {
    let mut names: Vec<String> = source
        .list(&format!("{CHOSEN} SELECT oid::regclass::text FROM chosen"), &[&json(chosen)])
        .await?;
    names.extend(sequences::list(source, chosen).await?);
    let absent =
        "SELECT name FROM json_array_elements_text($1::json) name WHERE to_regclass(name) IS NULL";
    target.list(absent, &[&json(&names)]).await
}

/// Whether an entry of `pg_restore --list` belongs into the target. Former copies may have left fences.
pub fn travels(entry: &str, is_whole: bool) -> bool {
    !entry.contains(" quorate_copy_")
        && (is_whole || !LEFT_OUT.iter().any(|kind| entry.starts_with(kind)))
}

/// Runs the statements `first` and a dump of definitions for these relations, in one transaction. So a
/// target that has the objects of `first` has its schema.
///
/// # Errors
/// Any [`Error`].
pub async fn load(
    target: &Session,
    first: &str,
    script: &str,
    relations: &[String],
) -> Result<(), Error> {
    let schemas = target.list::<String>(SCHEMAS, &[&json(relations)]).await?.concat();
    // The dump changes its session's settings.
    let session = target.server.open().await?;
    session.batch(&format!("{first}; {schemas}\n{}", without_psql(script))).await
}

/// Fills the materialized views that the source has filled.
///
/// # Errors
/// Any [`Error`].
pub async fn refresh_views(source: &Session, target: &Session) -> Result<(), Error> {
    for view in filled_views(source).await? {
        let refreshed = target.batch(&format!("{}; ANALYZE {view}", refresh(&view))).await;
        refreshed.map_err(|why| {
            Error::Refused(format!("cannot refresh the materialized view {view}, whose functions get an empty search_path: {why}"))
        })?;
    }
    Ok(())
}

/// A refresh runs as the view's owner, whose policies apply here as they did on the source.
pub(crate) fn refresh(view: &str) -> String {
    format!("SET LOCAL row_security = on; REFRESH MATERIALIZED VIEW {view}")
}

/// The filled materialized views. Each comes after all those that it reads.
pub(crate) async fn filled_views(db: &Session) -> Result<Vec<String>, Error> {
    let in_order = "
        WITH RECURSIVE read (oid, depth) AS (
            SELECT oid, 0 FROM pg_class WHERE relkind = 'm'
            UNION SELECT refobjid, depth + 1 FROM read JOIN pg_rewrite r ON ev_class = read.oid AND ev_type = '1'
                JOIN pg_depend ON (classid, objid, refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
            WHERE refobjid <> read.oid AND depth < (SELECT count(*) FROM pg_rewrite))
        SELECT oid::regclass::text FROM read JOIN pg_class USING (oid) WHERE relkind = 'm' AND relispopulated
        GROUP BY oid ORDER BY max(depth) DESC";
    db.list(in_order, &[]).await
}

/// Lets another server's subscription log in here, and read these tables. The role's name needs no quotes.
///
/// # Errors
/// Any [`Error`].
pub async fn admit(here: &Session, login: &Conninfo, tables: &[Table]) -> Result<(), Error> {
    let role = login.get("user");
    if here.value("to_regrole($1) IS NULL", &[role]).await? {
        let verifier = escape_literal(&scram_sha_256(login.get("password").as_bytes()));
        let database = escape_identifier(login.get("dbname"));
        here.batch(&format!(
            "CREATE ROLE {role} LOGIN REPLICATION BYPASSRLS PASSWORD {verifier}; GRANT CONNECT ON DATABASE {database} TO {role}"
        ))
        .await?;
    }
    for name in quorate_sql::timeout_names(here.major) {
        here.batch(&format!("ALTER ROLE {role} SET {name} = 0")).await?;
    }
    let grants = "SELECT format('GRANT USAGE ON SCHEMA %1$I TO %3$s; GRANT SELECT ON %2$s TO %3$s;', (parse_ident(name))[1], name, $2)
                  FROM json_array_elements_text($1::json) name";
    let names: Vec<_> = tables.iter().map(|table| &table.name).collect();
    here.batch(&here.list::<String>(grants, &[&json(&names), role]).await?.concat()).await
}

/// Drops that role if it exists.
///
/// # Errors
/// Any [`Error`].
pub async fn dismiss(here: &Session, role: &str) -> Result<(), Error> {
    if here.value("to_regrole($1) IS NOT NULL", &[role]).await? {
        here.batch(&format!("DROP OWNED BY {role}; DROP ROLE {role}")).await?;
    }
    Ok(())
}

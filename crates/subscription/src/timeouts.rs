//! Keeps the timeouts of a role, a database or a server away from a subscription's connections. The
//! first copy of a table is one statement, which would be cancelled and begun again forever.

use quorate_sql::{Conninfo, Error, Session};

/// `reset_val` is the value that the session had at its login.
const NOTE: &str = "
    SELECT format('role %1$I has a %2$s on the other server. The subscription asks for none, but older minor versions \
            of PostgreSQL drop that request. If it cancels the first copy of a table, run ALTER ROLE %1$I IN DATABASE %3$I SET %2$s = 0',
        current_user, name, current_database())
    FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout') AND reset_val <> '0'";

/// Marks a subscription for which its owner has got a setting.
const EXEMPT: &str = "Quorate has switched off transaction_timeout for the owner in this database";

/// The statements for that. An owner with own settings in this database keeps them as they are.
const EXEMPTION: &str = "
    SELECT format('ALTER ROLE CURRENT_USER IN DATABASE %I SET transaction_timeout = 0; COMMENT ON SUBSCRIPTION %I IS %L', datname, $1, $2)
    FROM pg_database d, pg_settings WHERE datname = current_database() AND name = 'transaction_timeout'
        AND (reset_val <> '0' OR $3::boolean)
        AND NOT EXISTS (SELECT FROM pg_db_role_setting WHERE setdatabase = d.oid AND pg_get_userbyid(setrole) = current_user)";

const END_OF_EXEMPTION: &str = "
    SELECT format('ALTER ROLE CURRENT_USER IN DATABASE %I RESET transaction_timeout', datname)
    FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database() AND quote_ident(subname) = $1 AND obj_description(s.oid, 'pg_subscription') = $2";

/// Keeps `transaction_timeout` from ending a subscription's workers, which take no options. Only a
/// setting of the owner in this database overrides all others. A local session cannot see whether that
/// is needed, because it has logged in without timeouts.
pub(crate) async fn exempt_workers(target: &Session, subscription: &str) -> Result<(), Error> {
    let values = [subscription, EXEMPT, &target.server.is_local().to_string()];
    target.batch(&target.list::<String>(EXEMPTION, &values).await?.concat()).await
}

/// Undoes that.
pub(crate) async fn end_exemption(target: &Session, subscription: &str) -> Result<(), Error> {
    let sql = target.list::<String>(END_OF_EXEMPTION, &[subscription, EXEMPT]).await?;
    target.batch(&sql.concat()).await
}

/// The login with which a subscription reaches its source. Quorate's own roles have no timeouts.
pub(crate) fn switched_off(login: &Conninfo, source: &Session) -> Conninfo {
    if source.server.is_local() {
        return login.clone();
    }
    let mut options = vec![login.get("options").to_owned()];
    options.extend(quorate_sql::timeout_names(source.major).map(|name| format!("-c {name}=0")));
    login.clone().with("options", options.join(" ").trim_start())
}

/// Warns of the timeouts of another server that a subscription may be unable to switch off.
pub async fn notes(source: &Session) -> Result<Vec<String>, Error> {
    source.list(NOTE, &[]).await
}

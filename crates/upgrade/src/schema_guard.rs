//! Rejects schema changes while an upgrade has a stream, which would not carry them.

use quorate_core::upgrade::PREFIX;
use quorate_sql::{Error, Session};
use quorate_subscription::{Table, truncation};

/// A concurrent build or drop has committed a part of its work before it ends. `pg_upgrade` restores
/// these triggers, and may then still add other event triggers to their extensions.
const GUARD: &str = "
    CREATE SCHEMA IF NOT EXISTS quorate_upgrade;
    CREATE OR REPLACE FUNCTION quorate_upgrade.guard() RETURNS event_trigger LANGUAGE plpgsql
    SET search_path = pg_catalog, pg_temp AS $$
    DECLARE
        is_lasting boolean;
    BEGIN
        IF TG_EVENT = 'ddl_command_start' THEN
            is_lasting := TG_TAG = 'REFRESH MATERIALIZED VIEW' OR TG_TAG ~ 'INDEX|ALTER TABLE' AND current_query() ~* '\\mconcurrently\\M';
        ELSIF TG_EVENT = 'sql_drop' THEN
            is_lasting := EXISTS (SELECT FROM pg_event_trigger_dropped_objects()
                                  WHERE original AND NOT is_temporary AND object_identity !~ 'pg_temp');
        ELSE
            is_lasting := EXISTS (SELECT FROM pg_event_trigger_ddl_commands() WHERE coalesce(object_identity, '') !~ 'pg_temp');
        END IF;
        IF is_lasting AND current_setting('application_name') <> 'quorate agent'
            AND current_setting('quorate_upgrade.restoring', true) IS DISTINCT FROM 'on' THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s cannot run during a major upgrade', TG_TAG),
                HINT = 'The other version would lack the change. Run it after `quorate upgrade finish` or `quorate upgrade abandon`.';
        END IF;
    END $$;
    CREATE EVENT TRIGGER quorate_upgrade_start ON ddl_command_start EXECUTE FUNCTION quorate_upgrade.guard();
    CREATE EVENT TRIGGER quorate_upgrade_drop ON sql_drop EXECUTE FUNCTION quorate_upgrade.guard();
    CREATE EVENT TRIGGER quorate_upgrade_end ON ddl_command_end EXECUTE FUNCTION quorate_upgrade.guard();
    ALTER EVENT TRIGGER quorate_upgrade_start ENABLE ALWAYS;
    ALTER EVENT TRIGGER quorate_upgrade_drop ENABLE ALWAYS;
    ALTER EVENT TRIGGER quorate_upgrade_end ENABLE ALWAYS";

const UNGUARD: &str = "
    DROP EVENT TRIGGER IF EXISTS quorate_upgrade_start, quorate_upgrade_drop, quorate_upgrade_end;
    DROP SCHEMA IF EXISTS quorate_upgrade CASCADE";

/// Rejects schema changes in a database, and each `TRUNCATE` that would stop the stream, or allows
/// them again. Temporary objects stay free.
pub(crate) async fn guard(db: &Session, is_on: bool) -> Result<(), Error> {
    truncation::allow(db, PREFIX).await?;
    if !is_on {
        return db.batch(UNGUARD).await;
    }
    db.batch(&format!("{UNGUARD}; {GUARD}")).await?;
    truncation::guard(db, db, PREFIX, &Table::list(db, &[]).await?).await
}

/// Whether a database rejects schema changes.
pub(crate) async fn is_guarded(db: &Session) -> Result<bool, Error> {
    db.value("to_regnamespace('quorate_upgrade') IS NOT NULL", &[]).await
}

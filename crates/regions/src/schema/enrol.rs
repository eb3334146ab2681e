//! Puts the rules of `[regions.tables]` in force: adds tables to the publication, with their
//! triggers, and removes them again.

use std::collections::BTreeMap;

use quorate_core::region::TableRule;
use serde_json::json;

use super::{ENCODING, PUBLICATION, Table};
use crate::Error;
use crate::home::{APPLIER, Admin};

type Rules = BTreeMap<String, TableRule>;

/// The heartbeat's new digest marks the change of rules in the stream.
const MARK: &str = "UPDATE quorate.heartbeat
    SET rules = encode(sha256(convert_to(quorate.rules()::text, 'UTF8')), 'hex')";

const RECORD: &str = "
    INSERT INTO quorate.exchanged
        (id, name, relid, rule, used, shape, states_sql, is_copied, was_empty, last_key_sql)
    SELECT $1, $2, relid, $3::text::jsonb, used, quorate.shape(relid, used), $4,
        NOT EXISTS (SELECT FROM quorate.region WHERE heir IS NULL) OR $5, false, $6
    FROM quorate.relid($2) relid, LATERAL (SELECT ARRAY(
        SELECT attname::text FROM quorate.columns(relid)
        WHERE attname = ANY (quorate.key(relid)) OR attname = $3::text::jsonb ->> 'owner'
            OR $3::text::jsonb -> 'merge' ? attname
            OR attnum IN (SELECT refobjsubid FROM pg_depend WHERE refobjid = relid
                          AND classid = 'pg_publication_rel'::regclass)) AS used) columns";

const WAS_EMPTY: &str = "UPDATE quorate.exchanged SET was_empty = true WHERE name = $1";

const ENROLLED: &str = "
    INSERT INTO quorate.enrolment (table_name) VALUES ($1)
    ON CONFLICT (table_name) DO UPDATE SET token = excluded.token";

const WITHDRAWN: &str = "
    INSERT INTO quorate.enrolment (table_name, is_repeated)
    SELECT $1, EXISTS (SELECT FROM quorate.region WHERE heir IS NULL)
    ON CONFLICT (table_name) DO UPDATE SET is_repeated = excluded.is_repeated";

impl Admin {
    /// The rules in force.
    pub(crate) async fn rules(&self) -> Result<Rules, Error> {
        let sql = "SELECT coalesce(json_object_agg(name, rule), '{}') FROM quorate.exchanged";
        self.json(sql, &[]).await
    }

    /// Checks that these rules could be put in force. Changes nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] with the first rule that does not fit.
    pub async fn check_rules(self, wanted: &Rules) -> Result<(), Error> {
        self.begin_change().await?;
        for (name, rule) in changes(&self.rules().await?, wanted) {
            self.set_rule(name, rule).await?;
        }
        Ok(self.0.batch_execute("ROLLBACK").await?)
    }

    /// Puts these rules in force, each in its own transaction. Returns why some are not.
    ///
    /// # Errors
    /// [`Error::Local`], [`Error::Busy`].
    pub async fn keep_rules(&self, wanted: &Rules) -> Result<BTreeMap<String, String>, Error> {
        let mut refused = BTreeMap::new();
        for (name, rule) in changes(&self.rules().await?, wanted) {
            self.begin_change().await?;
            let done = match rule {
                Some(_) => self.set_rule(name, rule).await,
                None => self.remove_rule(name).await,
            };
            self.0.batch_execute(if done.is_ok() { "COMMIT" } else { "ROLLBACK" }).await?;
            refused.extend(done.err().map(|error| (name.to_owned(), error.to_string())));
        }
        Ok(refused)
    }

    /// Removes a rule for good. Nothing checks the table's code afterwards, so no session that could
    /// still use the table may outlast the transaction.
    async fn remove_rule(&self, name: &str) -> Result<(), Error> {
        let hold = "SELECT to_json(quorate.hold_applier(quorate.relid($1)))";
        let is_held: bool = self.json(hold, &[&name]).await?;
        self.set_rule(name, None).await?;
        if is_held && !self.end_applier_sessions().await? {
            return Err(Error::Busy);
        }
        Ok(())
    }

    /// Adds, changes or removes the rule of one table, after [`Self::begin_change`].
    pub(crate) async fn set_rule(&self, name: &str, rule: Option<&TableRule>) -> Result<(), Error> {
        let former = "SELECT json_build_array(quorate.describe(relid), is_copied)
                      FROM quorate.exchanged WHERE name = $1";
        let former: Option<(Table, bool)> = self.json(former, &[&name]).await?;
        if former.as_ref().map(|(table, _)| &table.rule) == rule {
            return Ok(());
        }
        if let Some((table, _)) = &former {
            self.withdraw(table, rule).await?;
        }
        if let Some(rule) = rule {
            self.enrol(name, rule, former.map(|(table, is_copied)| (table.id, is_copied))).await?;
        }
        Ok(self.0.batch_execute(MARK).await?)
    }

    /// Removes a table's rule. Tombstones stay if another rule follows.
    async fn withdraw(&self, table: &Table, next: Option<&TableRule>) -> Result<(), Error> {
        let Table { id, name, sql, .. } = table;
        let keys = table.keys();
        self.0
            .batch_execute(&format!(
                "LOCK ONLY {sql};
             DELETE FROM quorate.exchanged WHERE id = {id};
             ALTER PUBLICATION {PUBLICATION} DROP TABLE ONLY {sql};
             DROP FUNCTION IF EXISTS quorate.written_{id}, quorate.merging_{id} CASCADE;
             DROP TRIGGER aa_quorate_statement ON {sql}"
            ))
            .await?;
        // A part would lack the writes that happen while its column has no rule or another one.
        let next_merge = |column: &String| next.and_then(|next| next.merge.get(column));
        let merged = &table.rule.merge;
        let ended: Vec<_> = merged.keys().filter(|c| next_merge(c) != merged.get(*c)).collect();
        if !ended.is_empty() {
            if next.is_some_and(|next| !next.merge.is_empty()) {
                return Err(Error::Refused(format!(
                    "cannot change how table {name} merges {}: set conflict = \"latest\" first",
                    quorate_core::because::list(ended)
                )));
            }
            self.0.execute("DELETE FROM quorate.part WHERE table_name = $1", &[name]).await?;
        }
        if next.is_some() {
            return Ok(());
        }
        if self
            .0
            .query_opt(&format!("SELECT FROM {keys} WHERE kind = 'parked' LIMIT 1"), &[])
            .await?
            .is_some()
        {
            return Err(Error::Refused(format!(
                "table {name} has rows in quorate.parked: first fix the conflicts or constraint \
                 violations that parked the rows"
            )));
        }
        self.0
            .batch_execute(&format!("DROP TABLE {keys}; REVOKE ALL ON {sql} FROM {APPLIER}"))
            .await?;
        self.0
            .execute("DELETE FROM quorate.column_name WHERE relid = quorate.relid($1)", &[name])
            .await?;
        self.0
            .execute("DELETE FROM quorate.used_name WHERE relid = quorate.relid($1)", &[name])
            .await?;
        self.0.execute("DELETE FROM quorate.copy WHERE table_name = $1", &[name]).await?;
        self.0.execute("DELETE FROM quorate.twin WHERE table_name = $1", &[name]).await?;
        self.0.execute(WITHDRAWN, &[name]).await?;
        Ok(self.0.batch_execute("SELECT quorate.allow_foreign_keys()").await?)
    }

    /// Gives a table its rule. `former` has the table's ID under the rule before, and whether it
    /// was copied.
    async fn enrol(
        &self,
        name: &str,
        rule: &TableRule,
        former: Option<(u32, bool)>,
    ) -> Result<(), Error> {
        // A table that is unfit anyway is not locked.
        let sql = self.fit(name, rule).await?.sql;
        self.0
            .batch_execute(&format!("LOCK ONLY {sql}; ALTER TABLE {sql} REPLICA IDENTITY FULL"))
            .await?;
        let filter = rule.stays.as_ref().map(|stays| format!("WHERE (({stays}\n) IS NOT TRUE)"));
        let publish = format!(
            "ALTER PUBLICATION {PUBLICATION} ADD TABLE ONLY {sql} {}",
            filter.unwrap_or_default()
        );
        self.0.execute(&publish, &[]).await.map_err(|error| match Error::from(error) {
            Error::Sql { message, .. } => Error::Refused(format!(
                "table {name} cannot use its `stays` condition: {message}. Use only the table's \
                 columns and built-in operators"
            )),
            other => other,
        })?;
        let mut table = self.fit(name, rule).await?;
        table.rule = rule.clone();
        table.id = match former {
            Some((id, _)) => id,
            None => self.json("SELECT to_json(nextval('quorate.exchanged_id'))", &[]).await?,
        };
        if former.is_none() {
            self.check_encoding().await?;
            self.0.execute(ENROLLED, &[&name]).await?;
            self.0.batch_execute(&table.create_keys()).await?;
        }
        let schema = "SELECT to_json(relnamespace::regnamespace) FROM pg_class WHERE oid = quorate.relid($1)";
        let schema: String = self.json(schema, &[&name]).await?;
        self.0
            .batch_execute(&format!(
                "{} GRANT USAGE ON SCHEMA {schema} TO {APPLIER};
             GRANT SELECT, INSERT, UPDATE, DELETE ON {sql} TO {APPLIER}",
                table.create_triggers()
            ))
            .await?;
        if let Some(function) = &rule.function {
            self.allow(function).await?;
        }
        let is_copied = former.is_some_and(|(_, is)| is);
        let (id, rule) = (table.id.cast_signed(), json!(rule).to_string());
        let (states, last_key) = (table.states(), table.last_key());
        self.0.execute(RECORD, &[&id, &name, &rule, &states, &is_copied, &last_key]).await?;
        // Reading the table may run its owner's code, so the check comes first.
        self.0.execute("SELECT quorate.check_enrolled(quorate.relid($1))", &[&name]).await?;
        if former.is_none() {
            self.0.execute("SELECT quorate.step_sequences(quorate.relid($1))", &[&name]).await?;
        }
        if self.is_empty(&table).await? {
            self.0.execute(WAS_EMPTY, &[&name]).await?;
        }
        self.0.execute("SELECT quorate.record_columns(quorate.relid($1))", &[&name]).await?;
        self.0.execute("SELECT quorate.adapt(quorate.relid($1))", &[&name]).await?;
        // A new condition in `stays` may let old rows travel.
        self.0.execute("SELECT quorate.need_copy(NULL, $1)", &[&name]).await?;
        Ok(())
    }

    /// PostgreSQL cannot send arbitrary bytes as UTF-8, so one such value would stop a stream.
    async fn check_encoding(&self) -> Result<(), Error> {
        if self.json::<String>(ENCODING, &[]).await? == "SQL_ASCII" {
            return Err(Error::Refused(
                "the database has the encoding SQL_ASCII, whose values other regions may be unable \
                 to read: use a database with the encoding UTF8"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Lets the judge call a function, if this region has it.
    async fn allow(&self, function: &str) -> Result<(), Error> {
        let grants = "SELECT to_json(string_agg(format(
                'GRANT USAGE ON SCHEMA %I TO %I; GRANT EXECUTE ON FUNCTION %s TO %2$I;',
                nspname, $2::text, p.oid::regprocedure), ''))
            FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
            WHERE nspname || '.' || proname = $1 AND pronargs = 2 AND proargtypes[0] = prorettype
                AND prorettype IN (SELECT reltype FROM pg_class)";
        let grants: Option<String> = self.json(grants, &[&function, &APPLIER]).await?;
        Ok(self.0.batch_execute(&grants.unwrap_or_default()).await?)
    }

    /// Finds a table, and checks that regions can exchange it under a rule.
    pub(crate) async fn fit(&self, name: &str, rule: &TableRule) -> Result<Table, Error> {
        let sql = "SELECT json_build_array(quorate.describe(relid), quorate.unfit(relid, $2::text::jsonb))
                   FROM quorate.relid($1) relid";
        match self.json(sql, &[&name, &json!(rule).to_string()]).await? {
            (None, _) => {
                Err(Error::Refused(format!("table {name} does not exist: create it first")))
            }
            (_, Some::<String>(why)) => Err(Error::Refused(format!("table {name} {why}"))),
            (Some(table), None) => Ok(table),
        }
    }

    /// Whether an exchanged table has no rows.
    pub(crate) async fn is_empty(&self, table: &Table) -> Result<bool, Error> {
        let query = format!("SELECT to_json(NOT EXISTS (SELECT FROM ONLY {}))", table.sql);
        self.json("SELECT quorate.read_value(quorate.relid($1), $2)", &[&table.name, &query]).await
    }
}

/// The tables whose rule differs, each with the wanted one.
fn changes<'a>(now: &'a Rules, wanted: &'a Rules) -> Vec<(&'a str, Option<&'a TableRule>)> {
    let removed = now.keys().filter(|name| !wanted.contains_key(*name)).map(|name| (&**name, None));
    let changed = wanted.iter().filter(|(name, rule)| now.get(*name) != Some(rule));
    removed.chain(changed.map(|(name, rule)| (&**name, Some(rule)))).collect()
}

//! Puts the rules of `[regions.tables]` in force: adds tables to the publication, with their
//! triggers, and removes them again.

use std::collections::BTreeMap;

use quorate_core::region::TableRule;
use serde_json::json;

use super::Table;
use crate::Error;
use crate::home::Admin;

type Rules = BTreeMap<String, TableRule>;

/// The heartbeat's new digest marks the change of rules in the stream.
const MARK: &str = "UPDATE quorate.heartbeat
    SET rules = encode(sha256(convert_to(quorate.rules()::text, 'UTF8')), 'hex')";

const ENROL: &str = "
    SELECT quorate.enrol(quorate.relid($1), $2::text::jsonb, coalesce($3::int, nextval('quorate.exchanged_id')::int),
        $4 OR NOT EXISTS (SELECT FROM quorate.region WHERE heir IS NULL))";

const WITHDRAW: &str =
    "SELECT quorate.withdraw(e, $2::text::jsonb) FROM quorate.exchanged e WHERE name = $1";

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
        if self.has_schemas().await? {
            let why = "these regions exchange whole schemas, whose rules travel: remove \
                       [regions.tables], and use `quorate region rule`";
            return if wanted.is_empty() { Ok(()) } else { Err(Error::Refused(why.to_owned())) };
        }
        for (name, rule) in changes(&self.rules().await?, wanted) {
            self.set_rule(name, rule).await?;
        }
        self.undo_change().await
    }

    /// Puts these rules in force, each in its own transaction. Returns why some are not.
    ///
    /// # Errors
    /// [`Error::Local`], [`Error::Busy`].
    pub async fn keep_rules(&self, wanted: &Rules) -> Result<BTreeMap<String, String>, Error> {
        let mut refused = BTreeMap::new();
        if self.has_schemas().await? {
            return Ok(refused);
        }
        for (name, rule) in changes(&self.rules().await?, wanted) {
            self.begin_change().await?;
            let done = match rule {
                _ if self.has_schemas().await? => Ok(()),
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
        let former =
            "SELECT json_build_array(id, is_copied, rule) FROM quorate.exchanged WHERE name = $1";
        let former: Option<(i32, bool, TableRule)> = self.json(former, &[&name]).await?;
        if former.as_ref().map(|(_, _, rule)| rule) == rule {
            return Ok(());
        }
        self.0.execute(WITHDRAW, &[&name, &rule.map(|rule| json!(rule).to_string())]).await?;
        match rule {
            Some(rule) => self.enrol(name, rule, former.map(|(id, is, _)| (id, is))).await?,
            None => _ = self.0.execute(WITHDRAWN, &[&name]).await?,
        }
        Ok(self.0.batch_execute(MARK).await?)
    }

    /// Gives a table its rule. `former` has the table's ID under the rule before, and whether it
    /// was copied.
    async fn enrol(
        &self,
        name: &str,
        rule: &TableRule,
        former: Option<(i32, bool)>,
    ) -> Result<(), Error> {
        let table = self.fit(name, rule).await?;
        let (id, is_copied) = (former.map(|(id, _)| id), former.is_some_and(|(_, is)| is));
        self.0.execute(ENROL, &[&name, &json!(rule).to_string(), &id, &is_copied]).await?;
        if former.is_none() {
            self.0.execute(ENROLLED, &[&name]).await?;
            self.0.execute("SELECT quorate.step_sequences(quorate.relid($1))", &[&name]).await?;
        }
        if self.is_empty(&table).await? {
            self.0.execute(WAS_EMPTY, &[&name]).await?;
        }
        self.0.execute("SELECT quorate.adapt(quorate.relid($1))", &[&name]).await?;
        // A new condition in `stays` may let old rows travel.
        self.0.execute("SELECT quorate.need_copy(NULL, $1)", &[&name]).await?;
        Ok(())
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
        let query = format!("SELECT to_json(NOT EXISTS (SELECT FROM {}))", table.scan);
        self.json("SELECT quorate.read_value(quorate.relid($1), $2)", &[&table.name, &query]).await
    }
}

/// The tables whose rule differs, each with the wanted one.
fn changes<'a>(now: &'a Rules, wanted: &'a Rules) -> Vec<(&'a str, Option<&'a TableRule>)> {
    let removed = now.keys().filter(|name| !wanted.contains_key(*name)).map(|name| (&**name, None));
    let changed = wanted.iter().filter(|(name, rule)| now.get(*name) != Some(rule));
    removed.chain(changed.map(|(name, rule)| (&**name, Some(rule)))).collect()
}

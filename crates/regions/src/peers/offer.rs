//! What a joining region gets of whole schemas: the database, the roles, and a dump without rows.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;
use serde_json::Value;

use crate::home::Admin;
use crate::{Error, Home};

/// The kinds of a dump's objects that stay in their cluster.
const LOCAL_KINDS: [&str; 5] =
    ["EVENT TRIGGER ", "SERVER ", "FOREIGN SERVER ", "FOREIGN DATA WRAPPER ", "USER MAPPING "];

const STORE: &str = "
    WITH outdated AS (DELETE FROM quorate.offer)
    INSERT INTO quorate.offer SELECT $1, state FROM quorate.offer_state() state WHERE state = $2::text::jsonb";

/// The state of the whole schemas before they are dumped.
#[derive(Debug)]
pub struct Offer {
    state: Value,
    /// The schemas that the dump leaves out.
    pub outside: Vec<String>,
}

/// The result of `quorate.offer_for`.
#[derive(Deserialize)]
pub(super) struct Received {
    script: String,
    state: Value,
    /// The row of `pg_database`, and the roles.
    #[serde(flatten)]
    rest: Value,
}

impl Offer {
    /// Whether an object of the dump travels, by its entry in `pg_restore --list`. Each region
    /// generates Quorate's triggers itself.
    pub fn includes(entry: &str) -> bool {
        let object =
            ["COMMENT - ", "ACL - "].iter().find_map(|of| entry.strip_prefix(of)).unwrap_or(entry);
        let is_own = [" aa_quorate_", " zz_quorate_"].iter().any(|name| entry.contains(name));
        !(LOCAL_KINDS.iter().any(|kind| object.starts_with(kind))
            || entry.starts_with("TRIGGER ") && is_own)
    }
}

impl Admin {
    /// Begins an offer, if the regions exchange whole schemas.
    ///
    /// # Errors
    /// [`Error::Refused`] in another region than the schema region, or during a migration.
    pub async fn offer(&self, home: &Home) -> Result<Option<Offer>, Error> {
        let Some(state) = self.json::<Option<Value>>("SELECT quorate.offer_state()", &[]).await?
        else {
            return Ok(None);
        };
        if let Some(region) = state["region"].as_str().filter(|name| *name != home.region) {
            return Err(Error::Refused(format!(
                "region {region} changes the schema: get the token there"
            )));
        } else if state["is_migrating"] == true {
            return Err(Error::Refused(
                "a migration is under way: get the token afterwards".to_owned(),
            ));
        }
        let outside = Vec::deserialize(&state["outside"]).unwrap_or_default();
        Ok(Some(Offer { state, outside }))
    }

    /// Stores the dump that was made since an offer began.
    ///
    /// # Errors
    /// [`Error::Refused`] if the schema has changed meanwhile.
    pub async fn store_offer(&self, offer: &Offer, script: &str) -> Result<(), Error> {
        self.0.batch_execute("BEGIN").await?;
        if self.0.execute(STORE, &[&script, &offer.state.to_string()]).await? == 0 {
            self.0.batch_execute("ROLLBACK").await?;
            return Err(Error::Refused(
                "the schema has changed while Quorate read it: try again".to_owned(),
            ));
        }
        Ok(self.0.batch_execute("COMMIT").await?)
    }
}

impl Received {
    /// Creates the database like the other region's, unless it exists.
    pub(super) async fn create_database(&self, home: &Home) -> Result<(), Error> {
        let mut elsewhere = home.clone();
        elsewhere.login.dbname("postgres");
        let admin = elsewhere.admin().await?;
        let exists = "SELECT to_json(EXISTS (SELECT FROM pg_database WHERE datname = $1::text))";
        if admin.json(exists, &[&home.database]).await? {
            return Ok(());
        }
        let create = create_database(&home.database, &self.rest["database"]);
        admin.0.batch_execute(&create).await.map_err(|error| match error.into() {
            Error::Sql { message, .. } => Error::Refused(format!(
                "cannot create database {} like that of the other regions: {message}. Install the \
                 locale on all nodes, or create an empty database yourself",
                home.database
            )),
            other => other,
        })
    }

    /// Creates the roles and the schemas, and enrols their tables, after [`Admin::begin_change`].
    pub(super) async fn install(&self, admin: &Admin) -> Result<(), Error> {
        let mut offer = self.rest.clone();
        offer["state"] = self.state.clone();
        admin
            .0
            .execute("SELECT quorate.prepare_offer($1::text::jsonb)", &[&offer.to_string()])
            .await?;
        admin.0.batch_execute(&without_psql(&self.script)).await.map_err(|error| match error.into() {
            Error::Sql { message, .. } => Error::Refused(format!(
                "cannot create the other regions' schema here: {message}. This cluster needs their \
                 extensions and collations, and a PostgreSQL with the features that they use"
            )),
            other => other,
        })?;
        admin.0.batch_execute("RESET ALL").await?;
        admin.configure().await?;
        let accept = "SELECT quorate.accept_offer($1::text::jsonb)";
        Ok(admin.0.execute(accept, &[&self.state.to_string()]).await.map(drop)?)
    }
}

fn create_database(name: &str, like: &Value) -> String {
    let text = |field: &str| like[field].as_str().map(escape_literal);
    // PostgreSQL 17 has renamed the column.
    let locale = text("datlocale").or_else(|| text("daticulocale")).unwrap_or_default();
    let provider = match like["datlocprovider"].as_str() {
        Some("i") => format!("LOCALE_PROVIDER icu ICU_LOCALE {locale}"),
        Some("b") => format!("LOCALE_PROVIDER builtin BUILTIN_LOCALE {locale}"),
        _ => "LOCALE_PROVIDER libc".to_owned(),
    };
    let [encoding, collate, ctype] =
        ["encoding", "datcollate", "datctype"].map(|field| text(field).unwrap_or_default());
    format!(
        "CREATE DATABASE {} TEMPLATE template0 ENCODING {encoding} LC_COLLATE {collate} LC_CTYPE {ctype} {provider}",
        escape_identifier(name)
    )
}

/// A dump without its commands for psql, and without a setting that PostgreSQL 15 and 16 lack.
fn without_psql(script: &str) -> String {
    let key = script.lines().find_map(|line| line.strip_prefix("\\restrict ")).unwrap_or_default();
    [
        format!("\n\\restrict {key}\n"),
        format!("\n\\unrestrict {key}\n"),
        "\nSET transaction_timeout = 0;\n".into(),
    ]
    .iter()
    .fold(script.to_owned(), |script, line| script.replacen(line, "\n", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_objects_of_all_regions_are_offered() {
        let entries = [
            ("TABLE public aa_quorate_notes shop", true),
            ("TRIGGER public orders audit shop", true),
            ("TRIGGER public orders aa_quorate_row_3 shop", false),
            ("COMMENT - EVENT TRIGGER watch postgres", false),
            ("USER MAPPING - USER MAPPING shop SERVER remote postgres", false),
        ];
        assert_eq!(entries.map(|(entry, _)| (entry, Offer::includes(entry))), entries);
    }

    #[test]
    fn a_function_keeps_text_that_looks_like_a_command_for_psql() {
        let script = "--\n\\restrict k\nAS $$\n\\unrestrict x\n$$;\n\\unrestrict k\n";
        assert_eq!(without_psql(script), "--\nAS $$\n\\unrestrict x\n$$;\n");
    }
}

//! Makes a database the first region, or a further one.
//!
//! The joining region commits last, so a join that fails leaves it unchanged. It then copies the rows
//! from each peer while the streams run, as after a gap, so no other region holds its writes.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use quorate_api::regions::RegionSchemasRequest;
use quorate_core::region::TableRule;
use quorate_logical::{Connection, Login};
use ring::rand::{SecureRandom, SystemRandom};
use serde::Deserialize;
use serde_json::{Value, json};

use super::offer::Received;
use super::{Member, Token};
use crate::error::from_json;
use crate::home::{Admin, single};
use crate::limits::PASSWORD_BYTES;
use crate::schema::{ENCODING, plain_names};
use crate::{Error, Home};

/// The increments of a region's sequences. Every release answers this.
const INCREMENTS: &str =
    "SELECT coalesce(json_object_agg(seqrelid::regclass, seqincrement), '{}') FROM pg_sequence";

/// A table from a region's dump has that region's steps already.
const ACCEPT_STEPS: &str = "
    SELECT quorate.accept_steps(ARRAY(
        SELECT seq FROM quorate.sequences(quorate.relid($1)) JOIN pg_sequence ON seqrelid = seq
        WHERE $2::text::jsonb -> seq::text = to_jsonb(seqincrement)))";

/// A region's roles, in the form of `quorate.describe_roles`. Every release answers this.
const ROLES: &str = "
    SELECT jsonb_agg(to_jsonb(r) - 'rolconfig' || jsonb_build_object('member_of', ARRAY(
        SELECT to_jsonb(m) || jsonb_build_object('name', pg_get_userbyid(roleid))
        FROM pg_auth_members m WHERE member = r.oid)))
    FROM pg_roles r WHERE rolname !~ '^pg_'";

/// Fails if a role that both clusters have would act with other rights here. Single tables bring no
/// roles along, so a membership in a role that this cluster lacks does not count.
const COMPARE_ROLES: &str = "
    SELECT quorate.reject_join(ARRAY(SELECT what || ': ' || remedy FROM quorate.role_differences((
        SELECT jsonb_agg(r || jsonb_build_object('member_of', ARRAY(
            SELECT m FROM jsonb_array_elements(r -> 'member_of') m
            WHERE to_regrole(quote_ident(m ->> 'name')) IS NOT NULL)))
        FROM jsonb_array_elements($1::text::jsonb) r WHERE NOT quorate.is_own_role(r ->> 'rolname')
    ), $2, false)))";

/// A connection to the region that made a token, which would accept this cluster.
pub struct Invitation {
    connection: Connection,
    address: String,
    from: String,
    /// The encoding of that region's database.
    encoding: String,
    /// The tables of `[regions.tables]`.
    tables: BTreeMap<String, Offered>,
    /// The answer to [`INCREMENTS`].
    increments: Option<String>,
    /// The answer to [`ROLES`].
    roles: Option<String>,
    /// The whole schemas.
    offer: Option<Received>,
}

/// A table that the regions exchange.
#[derive(Deserialize)]
struct Offered {
    rule: TableRule,
    definition: String,
}

#[derive(Deserialize)]
struct Admitted {
    members: Vec<Member>,
    horizon: i64,
}

impl Admin {
    /// Makes the database a region without peers, unless it is this region already.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is another region or a copy of one, or with the obstacles of the schemas.
    pub async fn create(self, home: &Home, whole: &RegionSchemasRequest) -> Result<(), Error> {
        self.begin_change().await?;
        let is_same = "SELECT to_json((name, cluster) = ($1, $2)) FROM quorate.home";
        if self.json::<Option<bool>>(is_same, &[&home.region, &home.cluster]).await? != Some(true) {
            self.set_home(home, "active", &[]).await?;
        }
        if !whole.schemas.is_empty() || !whole.rules.is_empty() {
            if self.json("SELECT to_json(quorate.has_peers())", &[]).await? {
                let why = "other regions have joined this one: use `quorate region convert`";
                return Err(Error::Refused(why.to_owned()));
            }
            self.adopt(whole, Vec::new()).await?;
        }
        Ok(self.0.batch_execute("COMMIT").await?)
    }

    /// Gives the database a new identity. Returns its entry in the list of regions.
    async fn set_home(
        &self,
        home: &Home,
        stage: &str,
        gateways: &[String],
    ) -> Result<Value, Error> {
        let former =
            "SELECT to_json(name) FROM quorate.home WHERE EXISTS (SELECT FROM quorate.region)";
        if let Some(name) = self.json::<Option<String>>(former, &[]).await? {
            return Err(Error::Refused(format!(
                "the database already belongs to region {name}, or is a copy of that region's \
                 database. Run DROP SCHEMA quorate CASCADE in this cluster's database if you want \
                 to start again"
            )));
        }
        let password = password()?;
        let verifier = scram_sha_256(password.as_bytes());
        self.0.batch_execute("DELETE FROM quorate.home").await?;
        let rename = "UPDATE quorate.plan SET region = $1 WHERE region IS NOT NULL";
        self.0.execute(rename, &[&home.region]).await?;
        let insert = "INSERT INTO quorate.home VALUES ($1, $2, 0, $3, $4, $5, $6)";
        self.0
            .execute(
                insert,
                &[&home.region, &home.cluster, &stage, &gateways, &password, &verifier],
            )
            .await?;
        self.json("SELECT quorate.members() -> 0", &[]).await
    }

    /// Creates a token, and its role.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::Local`].
    pub async fn token(&self, home: &Home, minutes: u32) -> Result<Token, Error> {
        let sql = "SELECT json_build_array('region_token_' || left(gen_random_uuid()::text, 8),
                       now() + make_interval(mins => $1))";
        let (role, until): (String, String) = self.json(sql, &[&minutes.cast_signed()]).await?;
        let (region, database) = (home.region.clone(), home.database.clone());
        let token = Token { region, database, role, password: password()? };
        let create = format!(
            "CREATE ROLE {} LOGIN PASSWORD {} VALID UNTIL {} IN ROLE quorate_invited",
            escape_identifier(&token.role),
            escape_literal(&scram_sha_256(token.password.as_bytes())),
            escape_literal(&until)
        );
        self.0.batch_execute(&create).await?;
        Ok(token)
    }

    /// Drops the roles of tokens that have expired.
    pub(crate) async fn drop_expired_tokens(&self) -> Result<(), Error> {
        let sql = "SELECT to_json(string_agg(r.oid::regrole::text, ', '))
                   FROM pg_roles r JOIN pg_auth_members ON member = r.oid
                   WHERE roleid = 'quorate_invited'::regrole AND rolvaliduntil < now()
                       AND starts_with(rolname, 'region_token_')";
        if let Some(roles) = self.json::<Option<String>>(sql, &[]).await? {
            self.0.batch_execute(&format!("DROP ROLE {roles}")).await?;
        }
        Ok(())
    }
}

impl Invitation {
    /// Logs in at a gateway of the token's region, and asks whether this region may join. Changes
    /// nothing.
    ///
    /// # Errors
    /// [`Error::Refused`], [`Error::Peer`].
    pub async fn open(address: &str, token: Token, home: &Home) -> Result<Self, Error> {
        let Token { region: from, database, role, password } = token;
        let login = Login { database, role, password };
        let mut connection = Connection::open(address, &login).await.map_err(|e| match e {
            quorate_logical::Error::Server { code, .. } if code.starts_with("28") => {
                Error::Refused(format!(
                    "{address} rejects the join token as used, expired or unknown: check the \
                     address, or run `quorate region token` again"
                ))
            }
            other => Error::peer(address)(other),
        })?;
        let me = [Some(home.region.as_str()), Some(home.cluster.as_str())];
        let answer = connection.query("SELECT quorate.invitation($1, $2)", &me).await;
        let tables = from_json(single(answer.map_err(Error::peer(address))?).as_deref())?;
        let answer = connection.query(ENCODING, &[]).await;
        let encoding = from_json(single(answer.map_err(Error::peer(address))?).as_deref())?;
        let has_offers = "SELECT to_json(to_regproc('quorate.offer_for') IS NOT NULL)";
        let answer = connection.query(has_offers, &[]).await;
        let mut offer = None;
        if from_json(single(answer.map_err(Error::peer(address))?).as_deref())? {
            let answer = connection.query("SELECT quorate.offer_for($1, $2)", &me).await;
            offer = from_json(single(answer.map_err(Error::peer(address))?).as_deref())?;
        }
        let tables = if offer.is_some() { BTreeMap::new() } else { tables };
        let answer = connection.query(INCREMENTS, &[]).await;
        let increments = single(answer.map_err(Error::peer(address))?);
        let roles = single(connection.query(ROLES, &[]).await.map_err(Error::peer(address))?);
        let address = address.to_owned();
        Ok(Self { connection, address, from, encoding, tables, increments, roles, offer })
    }

    /// Whether the regions exchange whole schemas.
    pub fn has_schemas(&self) -> bool {
        self.offer.is_some()
    }

    /// The rules of the regions.
    pub fn rules(&self) -> BTreeMap<String, TableRule> {
        self.tables.iter().map(|(name, table)| (name.clone(), table.rule.clone())).collect()
    }

    /// Checks that the database has the regions' tables, empty and with the same columns, or room for
    /// their whole schemas. Changes nothing, but creates an absent database for whole schemas.
    ///
    /// # Errors
    /// [`Error::Refused`] with the first difference.
    pub async fn check(&self, home: &Home) -> Result<(), Error> {
        if let Some(offer) = &self.offer {
            offer.create_database(home).await?;
        }
        let admin = home.admin().await?;
        self.prepare(&admin, home, &[]).await?;
        admin.undo_change().await
    }

    /// Joins, and ends the token.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn accept(mut self, home: &Home, gateways: &[String]) -> Result<(), Error> {
        let admin = home.admin().await?;
        let me = self.prepare(&admin, home, gateways).await?.to_string();
        let answer = self.connection.query("SELECT quorate.admit($1)", &[Some(&me)]).await;
        let answer = single(answer.map_err(Error::peer(&self.address))?);
        let Admitted { members, horizon } = from_json(answer.as_deref())?;
        for member in members {
            if member.name == home.region {
                admin
                    .0
                    .execute("UPDATE quorate.home SET number = $1", &[&member.number.cast_signed()])
                    .await?;
            } else {
                admin
                    .0
                    .execute(
                        "SELECT quorate.add_region($1::text::jsonb)",
                        &[&json!(member).to_string()],
                    )
                    .await?;
            }
        }
        admin
            .0
            .execute("UPDATE quorate.heartbeat SET horizon = $1, received = 0", &[&horizon])
            .await?;
        Ok(admin.0.batch_execute("UPDATE quorate.exchanged SET is_copied = false; COMMIT").await?)
    }

    /// Begins a transaction, and gives the database its identity and the regions' rules.
    async fn prepare(
        &self,
        admin: &Admin,
        home: &Home,
        gateways: &[String],
    ) -> Result<Value, Error> {
        let encoding: String = admin.json(ENCODING, &[]).await?;
        if encoding != self.encoding {
            return Err(Error::Refused(format!(
                "database {} has the encoding {encoding} here, but {} in {}: create the database \
                 with the same encoding",
                home.database, self.encoding, self.from
            )));
        }
        admin.begin_change().await?;
        if admin.has_schemas().await? {
            return Err(Error::Refused(format!(
                "database {} has whole schemas of its own region: drop the database, and join again",
                home.database
            )));
        }
        let mut me = admin.set_home(home, "joining", gateways).await?;
        // Tombstones from before the join would delete the regions' rows.
        for name in admin.rules().await?.keys() {
            admin.set_rule(name, None).await?;
        }
        if let Some(offer) = &self.offer {
            offer.install(admin).await?;
            me["has_schemas"] = true.into();
        } else {
            admin.0.execute(COMPARE_ROLES, &[&self.roles, &self.from]).await?;
        }
        for (name, Offered { rule, definition: theirs }) in &self.tables {
            let table = admin.fit(name, rule).await?;
            let ours = "SELECT to_json(quorate.full_definition(quorate.relid($1)))";
            let ours: String = admin.json(ours, &[name]).await?;
            if plain_names(&ours) != plain_names(theirs) {
                return Err(Error::Refused(format!(
                    "table {name} differs between the regions: make the definitions equal\n\
                     here: {ours}\nin {}: {theirs}",
                    self.from
                )));
            }
            admin.0.execute(ACCEPT_STEPS, &[name, &self.increments]).await?;
            admin.set_rule(name, Some(rule)).await?;
            if !admin.is_empty(&table).await? {
                return Err(Error::Refused(format!(
                    "table {name} has rows here: empty the table, because the join copies all rows"
                )));
            }
        }
        Ok(me)
    }
}

fn password() -> Result<String, Error> {
    let mut bytes = [0; PASSWORD_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled
        .map_err(|_| Error::Refused("cannot generate a random password: try again".to_owned()))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

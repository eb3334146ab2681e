//! The roles and databases that the cluster document declares.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Most declared roles. The writer compares all of them in one query.
const ROLES_MAX: usize = 1000;
/// Most declared databases. The writer connects to each one that has extensions.
const DATABASES_MAX: usize = 300;
/// PostgreSQL would cut a longer name.
const NAME_BYTES_MAX: usize = 63;

/// A role of PostgreSQL that Quorate creates and alters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RoleSpec {
    /// The absolute path of a file with its password, on every data node. Unset: Quorate leaves the
    /// password alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
    /// The roles of which it is a member.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub member_of: BTreeSet<String>,
    /// `LOGIN`.
    pub login: bool,
    /// `SUPERUSER`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub superuser: bool,
    /// `CREATEDB`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub createdb: bool,
    /// `CREATEROLE`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub createrole: bool,
    /// `REPLICATION`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replication: bool,
    /// `BYPASSRLS`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bypassrls: bool,
}

impl Default for RoleSpec {
    fn default() -> Self {
        Self {
            password_file: None,
            member_of: BTreeSet::new(),
            login: true,
            superuser: false,
            createdb: false,
            createrole: false,
            replication: false,
            bypassrls: false,
        }
    }
}

/// A database that Quorate creates and alters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DatabaseSpec {
    /// The role that owns it. Unset: Quorate leaves the owner alone, and a new database belongs to
    /// the superuser.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The extensions that it has at least.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub extensions: BTreeSet<String>,
}

/// Passes each problem to `bad`, with the path of its field.
pub(crate) fn validate(
    roles: &BTreeMap<String, RoleSpec>,
    databases: &BTreeMap<String, DatabaseSpec>,
    bad: &mut impl FnMut(&str, String),
) {
    if roles.len() > ROLES_MAX {
        bad("roles", format!("declare at most {ROLES_MAX}, and create the others with SQL"));
    }
    if databases.len() > DATABASES_MAX {
        bad(
            "databases",
            format!("declare at most {DATABASES_MAX}, and create the others with SQL"),
        );
    }
    for (name, role) in roles {
        let field = format!("roles.{name}");
        check_names(&field, role.member_of.iter().chain([name]), bad);
        if name.starts_with("pg_") || ["quorate", "public", "none"].contains(&name.as_str()) {
            bad(&field, "that name is reserved: choose another".to_owned());
        }
        if role.member_of.contains(name) {
            bad(&format!("{field}.member_of"), "a role cannot be its own member".to_owned());
        }
        if role.password_file.as_ref().is_some_and(|path| !path.starts_with('/')) {
            bad(&format!("{field}.password_file"), "use a file's absolute path".to_owned());
        }
    }
    for (name, database) in databases {
        let field = format!("databases.{name}");
        check_names(&field, database.extensions.iter().chain(&database.owner).chain([name]), bad);
        if ["template0", "quorate", "pgbouncer"].contains(&name.as_str()) {
            bad(&field, "that name is reserved: choose another".to_owned());
        }
    }
}

fn check_names<'a>(
    field: &str,
    names: impl Iterator<Item = &'a String>,
    bad: &mut impl FnMut(&str, String),
) {
    for name in names {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            let rule = format!("use 1 to {NAME_BYTES_MAX} bytes without control characters");
            bad(field, format!("{name:?} is no name: {rule}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::document::Document;

    #[test]
    fn all_problems_are_listed_at_once() {
        let text = format!(
            "[roles.quorate]\n[roles.a]\nmember_of = ['a', '']\npassword_file = 'here'\n\
             [databases.template0]\n[databases.b]\nowner = '{}'",
            "x".repeat(64)
        );
        let problems = toml::from_str::<Document>(&text).unwrap().validate();
        let fields = Vec::from_iter(problems.iter().map(|it| it.field.as_str())).join(" ");
        let expected = "roles.a roles.a.member_of roles.a.password_file roles.quorate databases.b \
                        databases.template0";
        assert_eq!(fields, expected);
    }

    #[test]
    fn a_password_has_no_place_in_the_document() {
        assert!(toml::from_str::<Document>("[roles.a]\npassword = 'x'").is_err());
    }
}

//! The values of the cluster document that can hold secrets, and that only an operator may read:
//! extensions' settings, commands and connection strings. Pure.

use quorate_core::document::{Document, Invalid};
use quorate_core::gateway::ldap::HIDDEN;

/// Endings of the names of PostgreSQL's own settings that are commands or connection strings.
const NAME_ENDINGS: [&str; 2] = ["_command", "_conninfo"];
/// Signs of a connection string in any other text, such as a validation query with `dblink`.
const CONNECTION_SIGNS: [&str; 4] = ["://", "password=", "host=", "dbname="];

/// A place in the document whose text goes to PostgreSQL.
#[derive(Clone, Copy)]
enum Place<'a> {
    Setting(&'a str),
    Query(&'a str),
}

impl Place<'_> {
    fn is_sensitive(self, value: &str) -> bool {
        // Only an extension's or an application's setting has a dot.
        let by_name =
            |name: &str| name.contains('.') || NAME_ENDINGS.iter().any(|it| name.ends_with(it));
        matches!(self, Self::Setting(name) if by_name(&name.to_ascii_lowercase())) || {
            let value = value.to_ascii_lowercase().replace(' ', "");
            CONNECTION_SIGNS.iter().any(|sign| value.contains(sign))
        }
    }

    fn field(self) -> String {
        match self {
            Self::Setting(name) => format!("postgresql.{}", name.to_ascii_lowercase()),
            Self::Query(name) => format!("validation.{name}.sql"),
        }
    }
}

/// The values to hide.
pub(crate) fn sensitive(document: &Document) -> impl Iterator<Item = &String> {
    values(document).filter(|(place, value)| place.is_sensitive(value)).map(|(_, value)| value)
}

/// Puts `(hidden)` in their places.
pub(crate) fn hide(document: &mut Document) {
    for (_, value) in values_mut(document).filter(|(place, value)| place.is_sensitive(value)) {
        HIDDEN.clone_into(value);
    }
}

/// Whether a document has `(hidden)` in place of such a value.
pub fn has_any(document: &Document) -> bool {
    values(document).any(|(_, value)| value == HIDDEN)
}

/// Replaces each `(hidden)` by the current value, and returns the places that have none. Older
/// versions do not count: nobody could see which of their values would come back.
pub fn restore(document: &mut Document, current: &Document) -> Vec<Invalid> {
    let mut problems = Vec::new();
    for (place, value) in values_mut(document).filter(|(_, value)| *value == HIDDEN) {
        let field = place.field();
        if let Some((_, kept)) = values(current).find(|(other, _)| other.field() == field) {
            value.clone_from(kept);
        } else {
            let problem = format!(
                "{HIDDEN} keeps the current value, but the cluster has none: write the value itself. \
                 `quorate config show` prints values on a node, or with --admin-token"
            );
            problems.push(Invalid { field, problem });
        }
    }
    problems
}

fn values(document: &Document) -> impl Iterator<Item = (Place<'_>, &String)> {
    let settings = document.postgresql.iter().map(|(name, it)| (Place::Setting(name), it));
    settings.chain(document.validation.iter().map(|(name, it)| (Place::Query(name), &it.sql)))
}

fn values_mut(document: &mut Document) -> impl Iterator<Item = (Place<'_>, &mut String)> {
    let settings = document.postgresql.iter_mut().map(|(name, it)| (Place::Setting(name), it));
    let queries =
        document.validation.iter_mut().map(|(name, it)| (Place::Query(name), &mut it.sql));
    settings.chain(queries)
}

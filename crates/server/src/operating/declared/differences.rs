//! Compares declared roles and databases with PostgreSQL's, and gives the statements that remove each
//! difference. Pure.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_identifier;
use quorate_core::declared::{DatabaseSpec, RoleSpec};
use serde::Deserialize;

/// One way in which an object differs from its declaration.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// A clause whose subject is the object.
    pub what: String,
    pub statement: String,
}

/// A role in PostgreSQL.
#[derive(Default, Deserialize)]
pub(super) struct Role {
    /// Whether `initdb` has created it. Such a role must keep its attributes.
    pub is_first: bool,
    /// The key words of its attributes.
    pub attributes: BTreeSet<String>,
    /// Each role of which it is a member, and who has granted that.
    pub memberships: Vec<(String, String)>,
    pub verifier: Option<String>,
}

/// `is_revoked` chooses among the memberships that the declaration lacks.
pub(super) fn of_role(
    (name, spec): (&str, &RoleSpec),
    role: &Role,
    major: u32,
    is_revoked: impl Fn(&str) -> bool,
) -> Vec<Difference> {
    let name = escape_identifier(name);
    let mut found = Vec::new();
    for (attribute, is_wanted) in attributes(spec) {
        if !role.is_first && role.attributes.contains(attribute) != is_wanted {
            let (verb, prefix) = if is_wanted { ("lacks", "") } else { ("has", "NO") };
            let statement = format!("ALTER ROLE {name} {prefix}{attribute}");
            found.push(Difference { what: format!("{verb} {attribute}"), statement });
        }
    }
    for group in &spec.member_of {
        if role.memberships.iter().all(|(other, _)| other != group) {
            let statement = format!("GRANT {} TO {name}", escape_identifier(group));
            found.push(Difference { what: format!("is no member of {group}"), statement });
        }
    }
    for (group, grantor) in &role.memberships {
        if !spec.member_of.contains(group) && is_revoked(group) {
            let mut statement = format!("REVOKE {} FROM {name}", escape_identifier(group));
            // From this version on, each grantor's grant stands alone.
            if major >= 16 {
                statement += &format!(" GRANTED BY {}", escape_identifier(grantor));
            }
            found.push(Difference { what: format!("is a member of {group}"), statement });
        }
    }
    found
}

fn attributes(spec: &RoleSpec) -> [(&'static str, bool); 6] {
    [
        ("LOGIN", spec.login),
        ("SUPERUSER", spec.superuser),
        ("CREATEDB", spec.createdb),
        ("CREATEROLE", spec.createrole),
        ("REPLICATION", spec.replication),
        ("BYPASSRLS", spec.bypassrls),
    ]
}

pub(super) fn of_owner((name, spec): (&str, &DatabaseSpec), owner: &str) -> Option<Difference> {
    let wanted = spec.owner.as_deref().filter(|wanted| *wanted != owner)?;
    let statement = format!(
        "ALTER DATABASE {} OWNER TO {}",
        escape_identifier(name),
        escape_identifier(wanted)
    );
    Some(Difference { what: format!("belongs to {owner}"), statement })
}

/// An extension without a schema of its own goes into `public`.
pub(super) fn of_extensions(spec: &DatabaseSpec, present: &BTreeSet<String>) -> Vec<Difference> {
    let missing = |name: &String| Difference {
        what: format!("lacks the extension {name}"),
        statement: format!(
            "SET LOCAL search_path = public; CREATE EXTENSION IF NOT EXISTS {} CASCADE",
            escape_identifier(name)
        ),
    };
    spec.extensions.difference(present).map(missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_names_and_only_chosen_memberships_are_revoked() {
        let spec = RoleSpec { member_of: ["a\"; --".to_owned()].into(), ..RoleSpec::default() };
        let memberships = ["former", "by_hand"].map(|it| (it.to_owned(), "boss".to_owned())).into();
        let role = Role { attributes: ["SUPERUSER".into()].into(), memberships, ..Role::default() };
        let found = of_role(("App", &spec), &role, 16, |group| group == "former");
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| it.statement.as_str())),
            [
                r#"ALTER ROLE "App" LOGIN"#,
                r#"ALTER ROLE "App" NOSUPERUSER"#,
                r#"GRANT "a""; --" TO "App""#,
                r#"REVOKE "former" FROM "App" GRANTED BY "boss""#,
            ]
        );
    }

    #[test]
    fn the_first_superuser_keeps_its_attributes() {
        let role =
            Role { is_first: true, attributes: ["SUPERUSER".into()].into(), ..Role::default() };
        assert_eq!(of_role(("postgres", &RoleSpec::default()), &role, 15, |_| true), []);
    }
}

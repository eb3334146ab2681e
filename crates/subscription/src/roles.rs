//! Finds the roles that would gain or lose a right because a database has moved.
//!
//! Owners and grants travel by name. But a name means the same only if the role has the same
//! attributes and memberships on both servers: a managed server's `postgres` is no superuser.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::because::list;
use quorate_sql::{Error, Session};
use serde::Deserialize;

use crate::definitions::POWERFUL;
use crate::schemas::at_most;
use crate::table::USERS;

const SUPERUSER: &str = "SUPERUSER";

/// Before version 16, the member decides whether it inherits. A grant with only `ADMIN` gives no right.
const ROLES: &str = "
    , owned (owner, name) AS (
        SELECT owner, min(name) FROM (
            SELECT tableoid, oid, relowner, relnamespace, oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
            UNION ALL SELECT tableoid, oid, proowner, pronamespace, oid::regprocedure::text FROM pg_proc WHERE oid >= 16384
        ) o (class, id, owner, schema, name)
        WHERE schema IN (TABLE schemas) AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (class, id)
            AND (deptype = 'e' OR deptype = 'i' AND refclassid = 'pg_type'::regclass))
        GROUP BY owner),
    named AS (
        SELECT refobjid FROM pg_shdepend, pg_database d WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass
            AND (dbid = d.oid OR (classid, objid) = (d.tableoid, d.oid)))
    SELECT json_object_agg(rolname, json_build_object(
        'attributes', CASE WHEN rolsuper THEN '{SUPERUSER}' ELSE array_remove(ARRAY[CASE WHEN rolbypassrls THEN 'BYPASSRLS' END,
            CASE WHEN rolcreaterole THEN 'CREATEROLE' END, CASE WHEN rolcreatedb THEN 'CREATEDB' END], NULL) END,
        'groups', ARRAY(
            SELECT json_build_array(pg_get_userbyid(roleid), inherits)
            FROM pg_auth_members m, coalesce((to_jsonb(m) ->> 'inherit_option')::boolean, rolinherit) inherits
            WHERE member = r.oid AND (inherits OR to_jsonb(m) ->> 'set_option' IS DISTINCT FROM 'false')),
        'owns', name, 'has_rights', name IS NOT NULL OR r.oid IN (TABLE named), 'is_ours', rolname = current_user))
    FROM pg_roles r LEFT JOIN owned ON owner = r.oid WHERE rolname !~ '^(quorate($|_)|copy_[0-9a-f]{8}$)'";

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Role {
    attributes: BTreeSet<String>,
    /// The roles of which it is a member, and whether it inherits from each.
    groups: Vec<(String, bool)>,
    /// One of its relations or functions in the database. Those run code with their owner's rights.
    owns: Option<String>,
    /// Whether it owns something in the database, or a grant or policy names it.
    has_rights: bool,
    /// Whether Quorate logs in as it.
    is_ours: bool,
}

type Roles = BTreeMap<String, Role>;

/// The differences that will remain after [`crate::definitions::create_roles`].
///
/// # Errors
/// Any [`Error`].
pub async fn obstacles(other: &Session, here: &Session) -> Result<Vec<String>, Error> {
    let theirs = read(other).await?;
    let ours = after_creation(&theirs, read(here).await?, &here.list(POWERFUL, &[]).await?);
    Ok(compare(&theirs, &ours))
}

/// The present differences that matter for the other server's database.
///
/// # Errors
/// Any [`Error`].
pub async fn differences(other: &Session, here: &Session) -> Result<Vec<String>, Error> {
    Ok(compare(&read(other).await?, &read(here).await?))
}

async fn read(db: &Session) -> Result<Roles, Error> {
    let sql = format!("WITH schemas AS (SELECT oid FROM pg_namespace n WHERE {USERS}) {ROLES}");
    db.value(&sql, &[]).await
}

fn after_creation(theirs: &Roles, mut ours: Roles, powerful: &[String]) -> Roles {
    let new: BTreeSet<_> = theirs.keys().filter(|name| !ours.contains_key(*name)).collect();
    for (name, role) in theirs {
        let created = ours.entry(name.clone()).or_default();
        if new.contains(name) && !role.is_superuser() {
            created.attributes.clone_from(&role.attributes);
        }
        let travels = |(group, _): &&(String, bool)| {
            (new.contains(name) || new.contains(group)) && !powerful.contains(group)
        };
        created.groups.extend(role.groups.iter().filter(travels).cloned());
    }
    ours
}

fn compare(theirs: &Roles, ours: &Roles) -> Vec<String> {
    let has_rights = |name: &str| theirs.get(name).is_some_and(|role| role.has_rights);
    let mut found = Vec::new();
    for name in BTreeSet::from_iter(theirs.keys().chain(ours.keys())) {
        let reached = [theirs, ours].map(|side| groups_of(side, name));
        if !has_rights(name) && !reached.iter().flatten().any(|(group, _)| has_rights(group)) {
            continue;
        }
        let both = [theirs.get(name), ours.get(name)];
        if let [Some(there), Some(here)] = both {
            found.extend(other_attributes(name, there, here));
        }
        if both.into_iter().flatten().any(Role::is_superuser) {
            continue;
        }
        let there = memberships(theirs, &reached[0], has_rights);
        let here = memberships(ours, &reached[1], has_rights);
        for (only, side) in [(&there - &here, "the other server"), (&here - &there, "this cluster")]
        {
            found.extend((!only.is_empty()).then(|| {
                format!(
                    "role {name} is a member of {} only on {side}: give it the same memberships \
                     on both sides, and none in a role that is a superuser on only one",
                    list(&only)
                )
            }));
        }
    }
    at_most(found, "roles that differ")
}

/// Each server has its own administrators. That matters only if code runs with their rights.
fn other_attributes(name: &str, there: &Role, here: &Role) -> Option<String> {
    let is_administrator = there.is_superuser() || here.is_ours;
    if there.attributes == here.attributes || is_administrator && there.owns.is_none() {
        return None;
    }
    let another_owner = "give its objects another owner there, with REASSIGN OWNED";
    Some(match &there.owns {
        Some(object) if here.is_superuser() => format!(
            "role {name} owns objects such as {object}, and is a superuser only in this cluster, so \
             its views and functions would pass row security and all grants: {another_owner}. See \
             \"Roles\" in the guide to moving in"
        ),
        Some(object) if there.is_superuser() => format!(
            "role {name} owns objects such as {object}, and is a superuser only on the other server, \
             so its views and functions would lose rights: create it as a superuser here, or \
             {another_owner}"
        ),
        _ => format!(
            "role {name} has {} on only one side: make it equal with ALTER ROLE",
            list(&there.attributes ^ &here.attributes)
        ),
    })
}

/// All roles of which a role is a member, also through others, and whether it inherits from each.
fn groups_of<'a>(side: &'a Roles, name: &'a str) -> BTreeMap<&'a str, bool> {
    let mut found = BTreeMap::new();
    let mut due = vec![(name, true)];
    while let Some((member, has_inherited)) = due.pop() {
        for (group, inherits) in side.get(member).into_iter().flat_map(|role| &role.groups) {
            let inherits = has_inherited && *inherits;
            if found.get(group.as_str()) < Some(&inherits) {
                found.insert(group.as_str(), inherits);
                due.push((group, inherits));
            }
        }
    }
    found
}

/// Those of the groups that give a right in the database, in words.
fn memberships(
    side: &Roles,
    groups: &BTreeMap<&str, bool>,
    has_rights: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let words = |(group, inherits): (&&str, &bool)| {
        let how = if *inherits { "" } else { " (without INHERIT)" };
        match side.get(*group).is_some_and(Role::is_superuser) {
            true => Some(format!("the superuser {group}{how}")),
            false => {
                (has_rights(group) || group.starts_with("pg_")).then(|| format!("{group}{how}"))
            }
        }
    };
    groups.iter().filter_map(words).collect()
}

impl Role {
    fn is_superuser(&self) -> bool {
        self.attributes.contains(SUPERUSER)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The obstacles without their remedies. The cluster also has its superuser `postgres`.
    fn found(theirs: Value, mut ours: Value) -> Vec<String> {
        ours["postgres"] = json!({"attributes": [SUPERUSER], "is_ours": true});
        let [theirs, ours] = [theirs, ours].map(|it| serde_json::from_value::<Roles>(it).unwrap());
        let all = compare(&theirs, &after_creation(&theirs, ours, &["postgres".to_owned()]));
        all.iter().map(|it| it.split([':', ',']).next().unwrap().to_owned()).collect()
    }

    #[test]
    fn new_roles_and_administrators_without_objects_are_no_obstacle() {
        let theirs = json!({
            "provider": {"attributes": [SUPERUSER], "has_rights": true},
            "postgres": {"attributes": ["CREATEDB"], "groups": [["shop", true]]},
            "shop": {"attributes": ["BYPASSRLS"], "owns": "t", "has_rights": true},
            "app": {"groups": [["shop", false]]},
            "stranger": {"groups": [["provider2", true]]},
        });
        assert_eq!(found(theirs, json!({"stranger": {"attributes": ["CREATEDB"]}})), [""; 0]);
    }

    #[test]
    fn an_owner_neither_becomes_a_superuser_nor_stops_being_one() {
        let theirs = json!({
            "admin": {"attributes": [SUPERUSER], "owns": "f()", "has_rights": true},
            "postgres": {"owns": "t", "has_rights": true},
            "app": {"groups": [["postgres", true]]},
        });
        let expected = [
            "role admin owns objects such as f()",
            "role app is a member of postgres only on the other server",
            "role postgres owns objects such as t",
        ];
        assert_eq!(found(theirs, json!({})), expected);
    }

    #[test]
    fn a_role_that_exists_here_must_be_the_same() {
        let theirs =
            json!({"readers": {"has_rights": true}, "app": {"groups": [["readers", false]]}});
        let ours = json!({
            "readers": {},
            "app": {"attributes": ["BYPASSRLS"], "groups": [["readers", true]]},
            "guest": {"groups": [["app", true]]},
        });
        let expected = [
            "role app has BYPASSRLS on only one side",
            "role app is a member of readers (without INHERIT) only on the other server",
            "role app is a member of readers only on this cluster",
            "role guest is a member of readers only on this cluster",
        ];
        assert_eq!(found(theirs, ours), expected);
    }
}

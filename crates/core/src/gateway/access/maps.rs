//! Maps from the names of system users and certificates to roles, as in `pg_ident.conf`.

use regex_lite::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pattern::{check_regexes, regex};
use crate::document::Invalid;

/// Stands for the first group of `name_regex` in a role's name.
pub const FIRST_GROUP: &str = r"\1";

/// One entry of a map. It has either `name` or `name_regex`, and one of the other settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Mapping {
    /// The name of a system user, or that in a certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A regular expression for such names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name_regex: Option<String>,
    /// The role that they may use. `\1` stands for the first group of `name_regex`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// A regular expression for the roles that they may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role_regex: Option<String>,
    /// A role that they may use, and so its direct and indirect members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_of: Option<String>,
}

impl Mapping {
    /// Adds all problems of the entry at `path`.
    pub(super) fn validate(&self, path: &str, problems: &mut Vec<Invalid>) {
        check_regexes(&format!("{path}.name_regex"), self.name_regex.as_slice(), problems);
        check_regexes(&format!("{path}.role_regex"), self.role_regex.as_slice(), problems);
        let mut bad = |problem: &str| {
            problems.push(Invalid { field: path.to_owned(), problem: problem.to_owned() });
        };
        if self.name.is_some() == self.name_regex.is_some() {
            bad("needs either name or name_regex");
        }
        if [&self.role, &self.role_regex, &self.member_of].into_iter().flatten().count() != 1 {
            bad("needs exactly one of role, role_regex and member_of");
        }
        let names = self.name_regex.as_deref().and_then(|text| regex(text).ok());
        let refers = self.role.as_ref().is_some_and(|role| role.contains(FIRST_GROUP));
        if refers && names.is_some_and(|names| names.captures_len() < 2) {
            bad(r"role has \1, but name_regex has no group in parentheses");
        }
    }
}

/// A map whose regular expressions are compiled.
#[derive(Debug, Clone)]
pub(super) struct NameMap(Vec<Entry>);

#[derive(Debug, Clone)]
struct Entry {
    written: Mapping,
    names: Option<Regex>,
    roles: Option<Regex>,
}

impl NameMap {
    /// The entries must be valid.
    pub(super) fn new(entries: &[Mapping]) -> Self {
        let compile = |text: &Option<String>| regex(text.as_deref()?).ok();
        let entry = |written: &Mapping| Entry {
            names: compile(&written.name_regex),
            roles: compile(&written.role_regex),
            written: written.clone(),
        };
        Self(entries.iter().map(entry).collect())
    }

    /// Whether `name` may use `role`, which is a member of `groups`.
    pub(super) fn allows(&self, name: &str, role: &str, groups: &[String]) -> bool {
        for Entry { written, names, roles } in &self.0 {
            let found = names.as_ref().and_then(|names| names.captures(name));
            if found.is_none() && written.name.as_deref() != Some(name) {
                continue;
            }
            let is_allowed = match (&written.role, found) {
                (Some(template), Some(found)) if template.contains(FIRST_GROUP) => {
                    // PostgreSQL, too, gives up on the whole map if the group has matched nothing.
                    let Some(first) = found.get(1) else { return false };
                    template.replacen(FIRST_GROUP, first.as_str(), 1) == role
                }
                (Some(exact), _) => exact == role,
                (None, _) => {
                    roles.as_ref().is_some_and(|roles| roles.is_match(role))
                        || written.member_of.as_ref().is_some_and(|group| groups.contains(group))
                }
            };
            if is_allowed {
                return true;
            }
        }
        false
    }
}

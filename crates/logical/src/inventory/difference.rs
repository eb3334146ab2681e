//! Finds the differences of two inventories, and puts them into words.

use std::collections::{BTreeMap, BTreeSet};

use super::{Inventory, Object, Properties, expression};
use crate::limits::SHOWN_PROPERTY_CHARS;

/// The properties that PostgreSQL prints from a parsed expression or query.
const EXPRESSIONS: [&str; 8] = [
    "arguments",
    "check",
    "default",
    "definition",
    "partition bound",
    "partition key",
    "predicate",
    "query",
];
/// The properties that are lists, of which a message shows only the items that differ.
const LISTS: [&str; 2] = ["grants", "grants of MAINTAIN"];
/// The properties that are hashes, or too long to help in a message.
const UNSHOWN: [&str; 6] = ["body", "mappings", "options", "query", "settings", "value"];
/// The kinds of objects that do their work under any name.
const NAMED_AT_WILL: [&str; 4] = ["constraint", "foreign key", "index", "unique index"];

/// One way in which two databases differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The object, as the first database names it if it has it.
    pub object: Object,
    /// What differs.
    pub how: How,
}

/// How an object differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum How {
    /// The second database lacks it.
    OnlyFirst,
    /// The first database lacks it.
    OnlySecond,
    /// The second database has the same index or constraint under this name.
    Renamed(String),
    /// A property has two values.
    Property {
        /// Such as `type` or `owner`.
        name: String,
        /// Its value in the first database.
        first: Option<String>,
        /// Its value in the second one.
        second: Option<String>,
    },
}

/// All differences. The parts of a missing table do not count again.
pub fn differences(first: &Inventory, second: &Inventory) -> Vec<Difference> {
    match first.major == second.major {
        true => compare(first, second, true),
        false => compare(&unquoted(first), &unquoted(second), false),
    }
}

/// Each version has its own keywords, which it quotes as names.
fn unquoted(inventory: &Inventory) -> Inventory {
    let mut objects = BTreeMap::new();
    for (Object { parent, kind, name }, properties) in &inventory.objects {
        let parent = expression::unquoted(parent);
        // A type loses its schema in the version that makes it a part of the grammar, as `json` did.
        let name = expression::unquoted(name).replace("pg_catalog.", "");
        let mut properties = properties.clone();
        for value in properties.values_mut().flatten() {
            *value = expression::unquoted(value);
        }
        objects.insert(Object { parent, kind: kind.clone(), name }, properties);
    }
    Inventory { major: inventory.major, objects }
}

fn compare(first: &Inventory, second: &Inventory, is_same_version: bool) -> Vec<Difference> {
    let (only_first, mut only_second) = (only_in(first, second), only_in(second, first));
    let mut found = Vec::new();
    for (parent, objects) in only_first {
        let candidates = only_second.entry(parent).or_default();
        for object in objects {
            let is_twin = |other: &&Object| {
                let (ours, theirs) = (&first.objects[object], &second.objects[*other]);
                other.kind == object.kind && unequal(ours, theirs, is_same_version).is_empty()
            };
            let is_named_at_will = NAMED_AT_WILL.contains(&object.kind.as_str());
            let how = match is_named_at_will.then(|| candidates.iter().position(is_twin)).flatten()
            {
                Some(at) => How::Renamed(candidates.remove(at).name.clone()),
                None => How::OnlyFirst,
            };
            found.push(Difference { object: object.clone(), how });
        }
    }
    for object in only_second.into_values().flatten() {
        found.push(Difference { object: object.clone(), how: How::OnlySecond });
    }
    for (object, ours) in &first.objects {
        let Some(theirs) = second.objects.get(object) else { continue };
        for how in unequal(ours, theirs, is_same_version) {
            found.push(Difference { object: object.clone(), how });
        }
    }
    found.sort_by(|a, b| (a.object.whole(), &a.object).cmp(&(b.object.whole(), &b.object)));
    found
}

/// The objects that `other` lacks although it has their parent, by that parent.
fn only_in<'a>(this: &'a Inventory, other: &Inventory) -> BTreeMap<&'a str, Vec<&'a Object>> {
    let wholes = other.objects().filter(|object| object.parent.is_empty());
    let wholes: BTreeSet<&str> = wholes.map(|object| object.name.as_str()).collect();
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for object in this.objects().filter(|object| !other.objects.contains_key(object)) {
        if object.parent.is_empty() || wholes.contains(object.parent.as_str()) {
            found.entry(object.parent.as_str()).or_default().push(object);
        }
    }
    found
}

/// The properties that both sides know, and that differ.
fn unequal(ours: &Properties, theirs: &Properties, is_same_version: bool) -> Vec<How> {
    let mut found = Vec::new();
    for (name, first) in ours {
        let Some(second) = theirs.get(name).filter(|second| *second != first) else { continue };
        let is_alike = match (first, second) {
            (Some(a), Some(b)) if EXPRESSIONS.contains(&name.as_str()) => {
                expression::mean_the_same(a, b, is_same_version)
            }
            // A missing column is a difference of its own.
            _ if name == "column order" => items(first.as_deref()) != items(second.as_deref()),
            _ => false,
        };
        if !is_alike {
            let (first, second) = (first.clone(), second.clone());
            found.push(How::Property { name: name.clone(), first, second });
        }
    }
    found
}

fn items(list: Option<&str>) -> BTreeSet<&str> {
    list.into_iter().flat_map(|list| list.split(", ")).collect()
}

impl Difference {
    /// A clause that names the object, given the names of the two sides.
    pub fn describe(&self, first: &str, second: &str) -> String {
        let object = match &self.object {
            Object { kind, name, .. } if name.is_empty() => format!("the {kind}"),
            Object { kind, name, parent } if parent.is_empty() => format!("{kind} {name}"),
            Object { kind, name, parent } => format!("{kind} {name} of {parent}"),
        };
        let (name, ours, theirs) = match &self.how {
            How::OnlyFirst => return format!("{second} lacks {object}"),
            How::OnlySecond => return format!("only {second} has {object}"),
            How::Renamed(name) => return format!("{object} has the name {name} on {second}"),
            How::Property { name, first, second } => (name, first.as_deref(), second.as_deref()),
        };
        if UNSHOWN.contains(&name.as_str()) {
            return format!("{object} differs in its {name} between {first} and {second}");
        }
        if LISTS.contains(&name.as_str()) {
            let (ours, theirs) = (items(ours), items(theirs));
            let only = |side: &str, items: BTreeSet<&str>| {
                let items = Vec::from_iter(items).join(", ");
                (!items.is_empty()).then(|| format!("{} only on {side}", shown(Some(&items))))
            };
            let parts = [only(first, &ours - &theirs), only(second, &theirs - &ours)];
            let parts: Vec<_> = parts.into_iter().flatten().collect();
            return format!("{object} grants {}", parts.join(", and "));
        }
        let (ours, theirs) = (shown(ours), shown(theirs));
        format!("{object} differs in its {name}: {ours} on {first}, and {theirs} on {second}")
    }
}

/// A value on one line, and not too long.
fn shown(value: Option<&str>) -> String {
    let line = Vec::from_iter(value.unwrap_or("none").split_whitespace()).join(" ");
    match line.char_indices().nth(SHOWN_PROPERTY_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

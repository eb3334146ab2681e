//! Applies updates to items.
//!
//! All operands and list indexes refer to the item before the update, so the order of the actions
//! does not matter.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::parser::wrong_type;
use super::path::Path;
use super::tree::{self, Node, Tree};
use crate::error::{Error, quote, reject};
use crate::limits::UPDATE_COPY_BYTES_MAX;
use crate::value::{Item, Number, Value, check_bytes};

/// An `UpdateExpression`. The default has no actions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Update(pub(super) Tree<Change>);

/// A blind action: its effect on a top-level attribute is known without the old item.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Edit {
    Set(String, Value),
    Remove(String),
    /// Adds the elements of a set.
    Add(String, Value),
    /// Deletes the elements of a set.
    Delete(String, Value),
}

/// An action without its path.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Change {
    Set(Term),
    Remove,
    Add(Value),
    Delete(Value),
}

/// The right side of `SET`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Term {
    Value(Value),
    Path(Path),
    IfNotExists(Path, Box<Term>),
    ListAppend(Box<[Term; 2]>),
    Plus(Box<[Term; 2]>),
    Minus(Box<[Term; 2]>),
}

impl Update {
    /// The actions, ordered by attribute, if all of them are blind.
    pub fn edits(&self) -> Option<Vec<Edit>> {
        let edit = |(name, node): (&String, &Node<Change>)| match node {
            Node::Leaf(Change::Set(Term::Value(v))) => Some(Edit::Set(name.clone(), v.clone())),
            Node::Leaf(Change::Remove) => Some(Edit::Remove(name.clone())),
            Node::Leaf(Change::Add(v)) if v.is_set() => Some(Edit::Add(name.clone(), v.clone())),
            Node::Leaf(Change::Delete(v)) => Some(Edit::Delete(name.clone(), v.clone())),
            _ => None,
        };
        self.0.iter().map(edit).collect()
    }

    /// Whether the update creates a missing item: true unless the update has only `REMOVE` and
    /// `DELETE` actions.
    pub fn creates_item(&self) -> bool {
        let stores = |change: &Change| matches!(change, Change::Set(_) | Change::Add(_));
        self.0.is_empty() || self.0.values().any(|node| node.any(stores))
    }

    /// An update of top-level attributes.
    pub(crate) fn of(changes: BTreeMap<String, Change>) -> Self {
        Self(changes.into_iter().map(|(name, change)| (name, Node::Leaf(change))).collect())
    }

    /// Names an action that is not blind.
    pub(crate) fn needs_old_item(&self) -> Option<&'static str> {
        self.0.values().find_map(|node| match node {
            Node::Leaf(Change::Set(term)) => match term {
                Term::Value(_) => None,
                Term::Path(_) => Some("SET from another attribute"),
                Term::IfNotExists(..) => Some("if_not_exists"),
                Term::ListAppend(_) => Some("list_append"),
                Term::Plus(_) => Some("SET with +"),
                Term::Minus(_) => Some("SET with -"),
            },
            Node::Leaf(Change::Add(value)) => (!value.is_set()).then_some("ADD on a number"),
            Node::Leaf(Change::Remove | Change::Delete(_)) => None,
            _ if node.any(|c| matches!(c, Change::Set(_))) => Some("SET with a nested path"),
            _ if node.any(|c| matches!(c, Change::Add(_))) => Some("ADD with a nested path"),
            _ if node.any(|c| matches!(c, Change::Remove)) => Some("REMOVE with a nested path"),
            _ => Some("DELETE with a nested path"),
        })
    }

    /// The bytes that the blind actions store, whatever the old item holds.
    pub(crate) fn stored_bytes_min(&self) -> usize {
        let bytes = |(name, node): (&String, &Node<Change>)| match node {
            Node::Leaf(Change::Set(Term::Value(value))) => name.len() + value.bytes(),
            Node::Leaf(Change::Add(set)) if set.is_set() => name.len() + set.bytes(),
            _ => 0,
        };
        self.0.iter().map(bytes).sum()
    }

    pub(crate) fn changes(&self, attribute: &str) -> bool {
        self.0.contains_key(attribute)
    }

    /// The values at the paths of the actions.
    pub(crate) fn select(&self, item: &Item) -> Item {
        tree::select(&self.0, item)
    }

    pub(crate) fn apply(&self, old: &Item) -> Result<Item, Error> {
        let mut new = old.clone();
        let mut evaluation = Evaluation { old, copied_bytes: 0 };
        for (name, node) in &self.0 {
            evaluation
                .entry(name, node, &mut new)
                .map_err(|error| error.within(&format!("cannot update {}", quote(name))))?;
        }
        Ok(new)
    }
}

struct Evaluation<'a> {
    old: &'a Item,
    copied_bytes: usize,
}

impl Evaluation<'_> {
    fn entry(&mut self, name: &str, node: &Node<Change>, map: &mut Item) -> Result<(), Error> {
        if let Some(value) = self.node(node, map.remove(name))? {
            map.insert(name.to_owned(), value);
        }
        Ok(())
    }

    /// The value that replaces `current`. In `current` and in the result, `None` means a missing
    /// value.
    fn node(
        &mut self,
        node: &Node<Change>,
        current: Option<Value>,
    ) -> Result<Option<Value>, Error> {
        match (node, current) {
            (Node::Leaf(Change::Set(term)), _) => self.term(term).map(Some),
            (Node::Leaf(Change::Remove), _) | (Node::Leaf(Change::Delete(_)), None) => Ok(None),
            (Node::Leaf(Change::Add(value)), None) => Ok(Some(value.clone())),
            (Node::Leaf(Change::Add(value)), Some(current)) => add(current, value).map(Some),
            (Node::Leaf(Change::Delete(value)), Some(current)) => delete(current, value),
            (Node::Map(tree), Some(Value::M(mut map))) => {
                tree.iter().try_for_each(|(name, node)| self.entry(name, node, &mut map))?;
                Ok(Some(Value::M(map)))
            }
            (Node::List(nodes), Some(Value::L(list))) => self.list(nodes, list).map(Some),
            (Node::Map(_), _) => {
                reject!("the path needs a map that the item lacks: SET the map first")
            }
            (Node::List(_), _) => {
                reject!("the path needs a list that the item lacks: SET the list first")
            }
        }
    }

    /// Values for indexes beyond the end are appended, in the order of their indexes.
    fn list(
        &mut self,
        nodes: &BTreeMap<u32, Node<Change>>,
        list: Vec<Value>,
    ) -> Result<Value, Error> {
        let mut slots: Vec<Option<Value>> = list.into_iter().map(Some).collect();
        let mut appended = Vec::new();
        for (&index, node) in nodes {
            match slots.get_mut(index as usize) {
                Some(slot) => *slot = self.node(node, slot.take())?,
                None => appended.push(self.node(node, None)?),
            }
        }
        Ok(Value::L(slots.into_iter().chain(appended).flatten().collect()))
    }

    fn term(&mut self, term: &Term) -> Result<Value, Error> {
        match term {
            Term::Value(value) => self.copy(value),
            Term::Path(path) => match path.find(self.old) {
                Some(value) => self.copy(value),
                None => reject!("the operand {path} does not exist in the item: use if_not_exists"),
            },
            Term::IfNotExists(path, default) => match path.find(self.old) {
                Some(value) => self.copy(value),
                None => self.term(default),
            },
            Term::ListAppend(terms) => match (self.term(&terms[0])?, self.term(&terms[1])?) {
                (Value::L(mut first), Value::L(second)) => {
                    first.extend(second);
                    Ok(Value::L(first))
                }
                (Value::L(_), other) | (other, _) => {
                    Err(wrong_type("list_append", other.type_name(), "L"))
                }
            },
            Term::Plus(terms) => {
                self.numbers("+", terms).and_then(|(a, b)| a.plus(b)).map(Value::N)
            }
            Term::Minus(terms) => {
                self.numbers("-", terms).and_then(|(a, b)| a.plus(b.negated())).map(Value::N)
            }
        }
    }

    fn numbers(&mut self, operator: &str, terms: &[Term; 2]) -> Result<(Number, Number), Error> {
        match (self.term(&terms[0])?, self.term(&terms[1])?) {
            (Value::N(a), Value::N(b)) => Ok((a, b)),
            (Value::N(_), other) | (other, _) => Err(wrong_type(operator, other.type_name(), "N")),
        }
    }

    fn copy(&mut self, value: &Value) -> Result<Value, Error> {
        self.copied_bytes += value.bytes();
        if self.copied_bytes > UPDATE_COPY_BYTES_MAX {
            check_bytes(self.copied_bytes)?;
        }
        Ok(value.clone())
    }
}

fn add(mut current: Value, operand: &Value) -> Result<Value, Error> {
    match (&mut current, operand) {
        (Value::N(a), Value::N(b)) => *a = a.plus(*b)?,
        (Value::SS(a), Value::SS(b)) => a.extend(b.iter().cloned()),
        (Value::NS(a), Value::NS(b)) => a.extend(b),
        (Value::BS(a), Value::BS(b)) => a.extend(b.iter().cloned()),
        _ => return Err(mismatch("ADD", &current, operand)),
    }
    Ok(current)
}

/// Returns `None` if no element remains, because a set cannot be empty.
fn delete(current: Value, operand: &Value) -> Result<Option<Value>, Error> {
    fn without<T: Ord>(mut set: BTreeSet<T>, elements: &BTreeSet<T>) -> Option<BTreeSet<T>> {
        set.retain(|element| !elements.contains(element));
        (!set.is_empty()).then_some(set)
    }
    match (current, operand) {
        (Value::SS(a), Value::SS(b)) => Ok(without(a, b).map(Value::SS)),
        (Value::NS(a), Value::NS(b)) => Ok(without(a, b).map(Value::NS)),
        (Value::BS(a), Value::BS(b)) => Ok(without(a, b).map(Value::BS)),
        (current, _) => Err(mismatch("DELETE", &current, operand)),
    }
}

fn mismatch(action: &str, current: &Value, operand: &Value) -> Error {
    Error::validation(format!(
        "the operand of {action} has type {}, but the attribute has type {}: use the same type",
        operand.type_name(),
        current.type_name()
    ))
}

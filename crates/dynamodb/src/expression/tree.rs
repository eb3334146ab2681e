//! A set of paths that do not overlap, merged into a tree with the shape of an item.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::path::{Path, Step};
use crate::error::{Error, reject};
use crate::value::{Item, Value};

/// Paths by their top-level attribute. Each path ends in a `T`.
pub(super) type Tree<T> = BTreeMap<String, Node<T>>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Node<T> {
    Leaf(T),
    Map(Tree<T>),
    List(BTreeMap<u32, Node<T>>),
}

/// Adds a path. Fails if the path overlaps another, or if one value would have to be both a map and
/// a list.
pub(super) fn insert<T>(tree: &mut Tree<T>, path: &Path, leaf: T) -> Result<(), Error> {
    // An empty map marks a new node: finished trees contain none.
    let new = || Node::Map(Tree::new());
    let mut node = tree.entry(path.attribute.clone()).or_insert_with(new);
    for step in &path.steps {
        if node.is_new() && matches!(step, Step::Index(_)) {
            *node = Node::List(BTreeMap::new());
        }
        node = match (node, step) {
            (Node::Map(map), Step::Name(name)) => map.entry(name.clone()).or_insert_with(new),
            (Node::List(list), Step::Index(index)) => list.entry(*index).or_insert_with(new),
            (Node::Leaf(_), _) => return Err(overlap(path)),
            _ => reject!(
                "the path {path} conflicts with another path: a value is either a map or a list"
            ),
        };
    }
    if !node.is_new() {
        return Err(overlap(path));
    }
    *node = Node::Leaf(leaf);
    Ok(())
}

fn overlap(path: &Path) -> Error {
    Error::validation(format!("the path {path} overlaps another path: remove one of them"))
}

/// Copies the values at the tree's paths. List elements keep their order, but not their indexes.
pub(super) fn select<T>(tree: &Tree<T>, item: &Item) -> Item {
    let pick =
        |(name, node): (&String, &Node<T>)| Some((name.clone(), node.select(item.get(name)?)?));
    tree.iter().filter_map(pick).collect()
}

impl<T> Node<T> {
    /// Whether any leaf passes the test.
    pub(super) fn any(&self, test: fn(&T) -> bool) -> bool {
        match self {
            Self::Leaf(leaf) => test(leaf),
            Self::Map(map) => map.values().any(|node| node.any(test)),
            Self::List(list) => list.values().any(|node| node.any(test)),
        }
    }

    fn is_new(&self) -> bool {
        matches!(self, Self::Map(map) if map.is_empty())
    }

    fn select(&self, value: &Value) -> Option<Value> {
        match (self, value) {
            (Self::Leaf(_), _) => Some(value.clone()),
            (Self::Map(tree), Value::M(map)) => {
                let map = select(tree, map);
                (!map.is_empty()).then_some(Value::M(map))
            }
            (Self::List(nodes), Value::L(list)) => {
                let pick = |(&index, node): (&u32, &Self)| node.select(list.get(index as usize)?);
                let list: Vec<Value> = nodes.iter().filter_map(pick).collect();
                (!list.is_empty()).then_some(Value::L(list))
            }
            _ => None,
        }
    }
}

//! `ProjectionExpression`: the parts of an item that a read returns.

use serde::{Deserialize, Serialize};

use super::parser::Parser;
use super::path::Path;
use super::placeholders::Placeholders;
use super::tree::{self, Tree};
use crate::error::Error;
use crate::value::Item;

/// A list of paths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Projection(Tree<()>);

impl Projection {
    /// The requested parts of the item. The result can be empty.
    pub fn apply(&self, item: &Item) -> Item {
        tree::select(&self.0, item)
    }

    pub(crate) fn parse(text: &str, placeholders: &mut Placeholders) -> Result<Self, Error> {
        Self::of(Parser::run(text, placeholders, |parser| parser.list(Parser::path))?)
    }

    /// The top-level attributes of the paths.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn of(list: Vec<Path>) -> Result<Self, Error> {
        let mut paths = Tree::new();
        for path in list {
            tree::insert(&mut paths, &path, ())?;
        }
        Ok(Self(paths))
    }
}

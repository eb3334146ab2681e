//! DynamoDB's expressions: conditions, updates and projections.
//!
//! The parsers replace all placeholders, so a parsed expression is complete and can be sent to
//! another node. Errors that do not depend on an item appear during parsing.

mod condition;
mod condition_syntax;
mod lexer;
mod parser;
mod path;
mod placeholders;
mod projection;
mod tree;
mod update;
mod update_syntax;

pub use condition::Condition;
pub(crate) use condition::{Comparator, Logic, Operand, Predicate};
pub(crate) use path::Path;
pub(crate) use placeholders::Placeholders;
pub use projection::Projection;
pub(crate) use update::{Change, Term};
pub use update::{Edit, Update};

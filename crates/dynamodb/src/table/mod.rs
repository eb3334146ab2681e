//! Tables: their keys, names and descriptions.

mod description;
mod index;
mod key;
mod name;

pub use description::Description;
pub use index::{Index, check_indexes};
pub use key::{Key, KeyAttribute, KeyType, Schema};
pub(crate) use name::{REGION, checked_name, table_name, table_of_arn};
pub use name::{check_table_name, table_arn};

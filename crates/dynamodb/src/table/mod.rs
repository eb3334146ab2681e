//! Tables: their keys, names and descriptions.

mod description;
mod key;
mod name;

pub use description::Description;
pub use key::{Key, KeyAttribute, KeyType, Schema};
pub use name::table_arn;
pub(crate) use name::{REGION, check_table_name, table_name, table_of_arn};

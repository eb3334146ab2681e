//! The effect of writes on items, and the responses of writes, `Query` and `Scan`.

mod page;
mod query;
mod write;

pub use page::{Page, Reading, Select};
pub use query::{Query, Span};
pub use write::{Action, ReturnValues, Write};

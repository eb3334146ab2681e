//! Brings tables and rows back from a restored server into the live one.
//!
//! ```text
//!   restore --table:  restored server ─ definitions and rows ─▶ a new table on the writer
//!   undo:             restored server before and after one commit ─ difference ─▶ its reverse on the writer
//! ```
//!
//! PostgreSQL's own replay decodes the WAL, so no code here reads a row from a page. Values travel as
//! their text, and a table's own code runs only with its owner's rights.
//!
//! # Where to start reading
//!
//! - Which files a restore needs: `wanted.rs`. The commands: `quorate/src/cli/restore/deliver.rs`,
//!   `quorate/src/cli/undo.rs`
//! - A table or a schema: `deliver.rs` → `load.rs`, `grants.rs`. A database: `database.rs`
//! - An undo: `difference.rs` → `apply.rs` → `reverse.rs`, `foreign_keys.rs` → `report.rs`
//! - The list of recent transactions: `recent.rs` → `list.rs`

mod apply;
mod catalogs;
mod database;
mod deliver;
mod difference;
mod error;
mod foreign_keys;
mod grants;
mod limits;
mod list;
mod load;
mod programs;
mod recent;
mod report;
mod reverse;
mod table;
mod wanted;

pub use apply::Undo;
pub use deliver::{Delivered, Delivery};
pub use difference::Difference;
pub use error::Error;
pub use list::{Line, TableChange};
pub use recent::{LINES, Recent, Search, unbroken_backups};
pub use report::TableReport;
pub use wanted::{Name, Wanted};

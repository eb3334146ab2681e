//! The lowest layer: limits, the other nodes' reports, and the node's own small files.

pub mod background;
pub(crate) mod causes;
pub mod disk_mark;
pub(crate) mod distant_copy;
pub mod durable_file;
pub mod health;
pub mod idle;
pub mod limits;
pub mod progress;
pub mod promise;
#[cfg(feature = "sabotage")]
pub mod sabotage;

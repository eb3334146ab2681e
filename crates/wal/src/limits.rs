//! Every size of this crate.

/// Bytes of a record that are kept for decoding. Only the commit of a transaction with millions of
/// subtransactions is longer, and its time is at the beginning.
pub const RECORD_KEPT_MAX: usize = 16 << 20;

/// Most WAL between the two records with which `DROP DATABASE` begins. Only one flush of the WAL
/// lies between them.
pub const DROP_SPAN_BYTES: u64 = 64 << 20;

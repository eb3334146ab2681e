//! One client: its loop, its state between transactions, and the clean-up after each.

mod abandoned;
pub(crate) mod catalog_queries;
pub(crate) mod catalog_reads;
pub(crate) mod cleanup;
pub(crate) mod client;
pub(crate) mod client_loop;
pub(crate) mod commit_floor;
pub(crate) mod deferred_block;
pub(crate) mod described_types;
pub(crate) mod directives;
pub(crate) mod drain;
pub(crate) mod function_catalog;
mod next_group;
pub(crate) mod pacing;
mod prepare;
pub(crate) mod prepared_statements;
pub(crate) mod sequences;
pub(crate) mod settings;
pub(crate) mod transaction_times;

//! One client: its loop, its state between transactions, and the clean-up after each.

pub(crate) mod catalog_queries;
pub(crate) mod catalog_reads;
pub(crate) mod cleanup;
pub(crate) mod client;
pub(crate) mod client_loop;
pub(crate) mod commit_floor;
pub(crate) mod definitions;
pub(crate) mod described_types;
pub(crate) mod directives;
pub(crate) mod effects;
pub(crate) mod function_catalog;
mod function_settings;
mod prepare;
pub(crate) mod prepared_statements;
pub(crate) mod sequences;
mod set_statements;
pub(crate) mod settings;

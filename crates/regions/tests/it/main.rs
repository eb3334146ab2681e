//! Runs `quorate_regions::rules` in a model of three to five regions.
//!
//! The model imitates the triggers, the applier, the copies and the judge, and leaves each decision
//! to the rules. It has no PostgreSQL, no locks and no failovers, and it keeps all tombstones.
//! [`migrating`] is a second model, for schema changes. Only [`releases`] needs PostgreSQL.

mod examples;
mod histories;
mod invariants;
mod migrating;
mod migrations;
mod parts;
mod region;
mod releases;
mod world;

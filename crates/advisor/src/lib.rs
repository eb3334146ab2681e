//! Advice for people: plans, explanations, reviews, runbooks and checks of migrations.
//!
//! The crate is pure: no IO, no clock, no randomness, no async. No decision of a node depends on it.

pub mod commit_waits;
pub mod ddl;
pub mod explain;
pub mod plan;
pub mod plan_text;
pub mod review;
pub mod runbooks;

//! The language of scenarios, which describe faults and operators' actions on a cluster.
//!
//! The simulator, tests with real servers and drills share this language. A scenario has a
//! description, an empty line, and a step on each line:
//!
//! ```text
//! The writer's host loses power and returns with more WAL than the others:
//! no acknowledged write may be lost.
//!
//! cluster 3
//! lose n1
//! wait until n2 or n3 is writer
//! start n1
//! expect no loss
//! ```
//!
//! This crate is pure: it only parses and formats scenarios. The program that runs a scenario
//! decides which steps it supports.

mod action;
pub mod random;
mod read;
mod scenario;

pub use action::{ScenarioAction, Who};
pub use read::Misread;
pub use scenario::{Condition, Expectation, Scenario, Shape, Step};

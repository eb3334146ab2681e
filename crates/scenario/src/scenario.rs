//! A scenario and its steps.

use std::fmt;
use std::time::Duration;

use quorate_core::NodeId;

use crate::action::{ScenarioAction, Span, either};

/// Actions on a cluster, and what must follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// A description for readers, in one or more lines.
    pub intent: String,
    /// The cluster at the start.
    pub shape: Shape,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// A cluster at the start. Its nodes are `n1`, `n2` and so on; `n1` writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Nodes with a database.
    pub data: u8,
    /// Whether there is also a witness.
    pub witness: bool,
}

/// A step of a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Performs an action.
    Do(ScenarioAction),
    /// Lets time pass.
    Wait(Duration),
    /// Continues when the condition is true, or fails after the runner's time limit.
    WaitUntil(Condition),
    /// Fails unless this is true now.
    Expect(Expectation),
}

/// A condition that a step can wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// One of these nodes serves as the writer.
    Writer(Vec<NodeId>),
    /// Some writer serves.
    AnyWriter,
    /// The node follows the writer.
    Follows(NodeId),
    /// Every node works: it writes, follows or votes.
    Whole,
}

/// A requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expectation {
    /// This condition is true now.
    Now(Condition),
    /// No acknowledged write is missing, and no answer contradicted another one.
    NoLoss,
    /// No node serves as the writer.
    NoWriter,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.intent)?;
        writeln!(f, "{}", self.shape)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {}{}", self.data, if self.witness { " and a witness" } else { "" })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Do(action) => action.fmt(f),
            Self::Wait(time) => write!(f, "wait {}", Span(*time)),
            Self::WaitUntil(condition) => write!(f, "wait until {condition}"),
            Self::Expect(Expectation::Now(condition)) => write!(f, "expect {condition}"),
            Self::Expect(Expectation::NoLoss) => f.write_str("expect no loss"),
            Self::Expect(Expectation::NoWriter) => f.write_str("expect no writer"),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Writer(nodes) => write!(f, "{} is writer", either(nodes)),
            Self::AnyWriter => f.write_str("a writer serves"),
            Self::Follows(node) => write!(f, "{node} follows"),
            Self::Whole => f.write_str("the cluster is whole"),
        }
    }
}

//! Copies of tables between this cluster and another PostgreSQL, as the replicated state has them.
//!
//! One side takes writes, and the other follows. A switch is one change of [`TableCopy::round`], made
//! while both sides reject writes. Whichever node is the writer then opens the side that the record names.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Secret;
/// Hashes of catalogs, by the words for what each covers.
pub type Fingerprints = BTreeMap<String, String>;

/// One copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCopy {
    /// The number of the event that changed this record last.
    pub revision: u64,
    /// Random digits for the names of its objects. Other clusters may use the same server.
    pub id: String,
    /// The database in this cluster.
    pub database: String,
    /// The tables that go to the other server. None: a whole database comes from there.
    pub tables: Vec<ChosenTable>,
    /// The connection string of the other server.
    pub other: Secret,
    /// The password with which the other server logs in here.
    pub password: Secret,
    /// The gateways as the other server reaches them. None: as the nodes advertise them.
    pub gateways: Vec<String>,
    /// The number of switches so far.
    pub round: u32,
    /// Whether the side that takes no writes still follows.
    pub has_stream: bool,
    /// The catalogs of a whole database, when it began to be the source.
    pub catalogs: Fingerprints,
    /// The work that the writer has to do.
    pub task: Option<Task>,
    /// Why the last task was given up.
    pub refusal: Option<String>,
}

/// A table with its partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChosenTable {
    /// Its name, as SQL writes it. The default schema is `public`.
    pub name: String,
    /// An SQL condition for the rows that travel.
    #[serde(default)]
    pub filter: Option<String>,
}

/// Work on a copy. It continues on the next writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "kind")]
#[schemars(rename = "CopyTask")]
pub enum Task {
    /// Create the schema and the stream, and load the rows.
    Start,
    /// Compare all rows.
    Verify {
        /// Give the side that follows the right rows.
        repair: bool,
    },
    /// Let the other side take the writes.
    Switch(SwitchOptions),
    /// Remove the stream and the record.
    Finish {
        /// Leave the other server as it is.
        without_the_other: bool,
    },
}

/// The checks that an operator does without.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "CopySwitchOptions")]
pub struct SwitchOptions {
    /// Do not compare all rows first.
    pub no_verify: bool,
    /// Do not let the former side follow.
    pub no_way_back: bool,
    /// The operator has made the source's schema changes on the target too. The switch checks that
    /// by itself.
    pub schemas_are_equal: bool,
    /// Switch although the definitions differ.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_differences: bool,
}

impl TableCopy {
    /// Whether it moves a whole database in.
    pub fn is_whole(&self) -> bool {
        self.tables.is_empty()
    }

    /// Whether the side that began as the target takes the writes.
    pub fn is_switched(&self) -> bool {
        self.round % 2 == 1
    }

    /// Whether this cluster takes the writes.
    pub fn writes_here(&self) -> bool {
        self.is_whole() == self.is_switched()
    }

    /// The name of its publications and fences, and the beginning of its streams' names.
    pub fn prefix(&self) -> String {
        format!("quorate_copy_{}", self.id)
    }

    /// The name of the slot and subscription of a round.
    pub fn stream(&self, round: u32) -> String {
        format!("{}_{round}", self.prefix())
    }

    /// The record with a further task.
    ///
    /// # Errors
    /// Why that task cannot begin now.
    pub fn with_task(&self, task: Task) -> Result<Self, String> {
        let why = match (self.task, task) {
            (Some(Task::Switch(_)), _) => "a switch is under way: wait for its end",
            (_, Task::Finish { .. }) => "",
            (_, Task::Start) => "the copy has started already",
            (Some(Task::Start), _) => {
                "the first copy of the rows has not ended: see `quorate copy status`"
            }
            (Some(Task::Finish { .. }), _) => "the copy is being finished",
            _ if !self.has_stream => "the switch left no way back: run `quorate copy finish`",
            (None | Some(Task::Verify { .. }), _) => "",
        };
        match why {
            "" => Ok(Self { task: Some(task), refusal: None, ..self.clone() }),
            why => Err(why.to_owned()),
        }
    }
}

/// The things whose hashes differ.
pub fn changed<'a>(before: &'a Fingerprints, now: &Fingerprints) -> Vec<&'a String> {
    before
        .iter()
        .filter(|(what, hash)| now.get(*what) != Some(hash))
        .map(|(what, _)| what)
        .collect()
}

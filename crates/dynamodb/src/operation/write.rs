//! `PutItem`, `DeleteItem` and `UpdateItem` as functions from the old item to the new one.

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::Json;
use crate::error::{Error, Kind, quote, reject};
use crate::expression::{Condition, Update};
use crate::table::{Key, Schema};
use crate::value::{Item, check_item, item_json};

/// A write to one item.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub action: Action,
    pub condition: Option<Condition>,
    pub returns: ReturnValues,
    /// Whether the error of a failed condition contains the old item.
    pub returns_on_failure: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Replaces the whole item.
    Put(Item),
    /// Deletes the item with this key.
    Delete(Item),
    /// Changes the item with this key.
    Update(Item, Update),
}

/// The attributes that the response contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnValues {
    None,
    AllOld,
    UpdatedOld,
    AllNew,
    UpdatedNew,
}

impl Write {
    /// An unconditional write that returns no attributes.
    pub fn new(action: Action) -> Self {
        Self { action, condition: None, returns: ReturnValues::None, returns_on_failure: false }
    }

    /// The key of the item. Runs all checks that need the schema.
    pub fn key(&self, schema: &Schema) -> Result<Key, Error> {
        match &self.action {
            Action::Put(item) => schema.key_of(item),
            Action::Delete(key) => schema.key(key),
            Action::Update(key, update) => {
                if let Some(changed) = schema.attributes().find(|key| update.changes(&key.name)) {
                    let name = quote(&changed.name);
                    reject!("cannot update the key attribute {name}: put a new item instead");
                }
                schema.key(key)
            }
        }
    }

    /// Checks the condition and returns the item after the write. `None` means that no item exists.
    pub fn apply(&self, old: Option<&Item>) -> Result<Option<Item>, Error> {
        if let Some(condition) = &self.condition
            && !condition.holds(old.unwrap_or(&Item::new()))
        {
            return Err(Error {
                kind: Kind::ConditionalCheckFailed,
                message: "the item does not meet the condition, so the request wrote nothing"
                    .to_owned(),
                item: old.filter(|_| self.returns_on_failure).cloned(),
            });
        }
        let new = match &self.action {
            Action::Put(item) => item.clone(),
            Action::Delete(_) => return Ok(None),
            Action::Update(_, update) if old.is_none() && !update.creates_item() => {
                return Ok(None);
            }
            Action::Update(key, update) => update.apply(old.unwrap_or(key))?,
        };
        check_item(&new)?;
        Ok(Some(new))
    }

    /// The body of the response: `{}` or `{"Attributes": …}`.
    pub fn response(&self, old: Option<&Item>, new: Option<&Item>) -> Json {
        let updated = |item: &Item| match &self.action {
            Action::Update(_, update) => {
                Some(update.select(item)).filter(|part| !part.is_empty()).as_ref().map(item_json)
            }
            Action::Put(_) | Action::Delete(_) => None,
        };
        let attributes = match self.returns {
            ReturnValues::None => None,
            ReturnValues::AllOld => old.map(item_json),
            ReturnValues::AllNew => new.map(item_json),
            ReturnValues::UpdatedOld => old.and_then(updated),
            ReturnValues::UpdatedNew => new.and_then(updated),
        };
        attributes.map_or_else(|| json!({}), |item| Json::from_iter([("Attributes", item)]))
    }

    /// Whether a repetition leaves the same item and gets the same response.
    pub fn is_repeatable(&self) -> bool {
        let returns_old = matches!(self.returns, ReturnValues::AllOld | ReturnValues::UpdatedOld);
        let is_blind = match &self.action {
            Action::Update(_, update) => update.needs_old_item().is_none(),
            Action::Put(_) | Action::Delete(_) => true,
        };
        self.condition.is_none() && !returns_old && is_blind
    }

    /// Names the first part of the write that needs the old item. Returns `None` for a blind write.
    /// Every `ReturnValues` except `NONE` counts as such a part.
    pub fn needs_old_item(&self) -> Option<String> {
        if self.condition.is_some() {
            return Some("ConditionExpression".to_owned());
        }
        if self.returns != ReturnValues::None {
            return Some(format!("ReturnValues={}", self.returns.as_str()));
        }
        match &self.action {
            Action::Update(_, update) => update.needs_old_item().map(str::to_owned),
            Action::Put(_) | Action::Delete(_) => None,
        }
    }
}

impl ReturnValues {
    pub(crate) const ALL: [Self; 5] =
        [Self::None, Self::AllOld, Self::UpdatedOld, Self::AllNew, Self::UpdatedNew];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::AllOld => "ALL_OLD",
            Self::UpdatedOld => "UPDATED_OLD",
            Self::AllNew => "ALL_NEW",
            Self::UpdatedNew => "UPDATED_NEW",
        }
    }
}

//! The parameters in one JSON object. Readers take the parameters that they know; any remaining
//! parameter is an error.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::attribute;
use super::json::{Members, Node};
use crate::Json;
use crate::error::{Error, quote, reject};
use crate::expression::Placeholders;
use crate::table::table_name;
use crate::value::{Item, check_name};

/// The members that no reader has taken yet. Members that are `null` count as absent.
pub(super) struct Parameters<'a>(Members<'a>);

impl<'a> Parameters<'a> {
    /// Passes an object to a reader, and rejects the parameters that the reader leaves.
    pub(super) fn read<T>(
        node: Node<'a>,
        name: &str,
        reader: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut members = node.object(name)?;
        members.retain(|(_, node)| !node.is_null());
        let mut parameters = Self(members);
        let result = reader(&mut parameters)?;
        if let Some((left, _)) = parameters.0.first() {
            reject!("{} in {name} is unknown, unsupported or repeated: remove it", quote(left));
        }
        Ok(result)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(given, _)| given == name)
    }

    pub(super) fn optional<T>(
        &mut self,
        name: &str,
        convert: impl FnOnce(Node<'a>, &str) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let at = self.0.iter().position(|(given, _)| given == name);
        at.map(|at| convert(self.0.swap_remove(at).1, name)).transpose()
    }

    pub(super) fn required<T>(
        &mut self,
        name: &str,
        convert: impl FnOnce(Node<'a>, &str) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.optional(name, convert)?.ok_or_else(|| missing(name))
    }

    /// A nested object.
    pub(super) fn object<T>(
        &mut self,
        name: &str,
        reader: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        self.optional(name, |node, name| Self::read(node, name, reader))
    }

    /// An array of objects. A missing array is empty.
    pub(super) fn objects<T>(
        &mut self,
        name: &str,
        reader: impl Fn(&mut Self) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let nodes = self.optional(name, Node::array)?.unwrap_or_default();
        nodes.into_iter().map(|node| Self::read(node, name, &reader)).collect()
    }

    /// A Boolean whose default is false.
    pub(super) fn flag(&mut self, name: &str) -> Result<bool, Error> {
        Ok(self.optional(name, Node::flag)?.unwrap_or(false))
    }

    pub(super) fn integer(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, Error> {
        let Some(given) = self.optional(name, Node::integer)? else { return Ok(None) };
        match u64::try_from(given) {
            Ok(integer) if range.contains(&integer) => Ok(Some(integer)),
            _ => reject!("{name} must be from {} to {}, not {given}", range.start(), range.end()),
        }
    }

    /// One of a few strings.
    pub(super) fn choice(
        &mut self,
        name: &str,
        allowed: &[&'static str],
    ) -> Result<Option<&'static str>, Error> {
        let Some(given) = self.optional(name, Node::text)? else { return Ok(None) };
        match allowed.iter().find(|choice| **choice == given) {
            Some(choice) => Ok(Some(choice)),
            None => reject!("{name} cannot be {}: use {}", quote(&given), allowed.join(" or ")),
        }
    }

    pub(super) fn table(&mut self) -> Result<String, Error> {
        table_name(&self.required("TableName", Node::text)?).map_err(|e| e.within("TableName"))
    }

    /// Whether the response must contain `ConsumedCapacity`.
    pub(super) fn capacity(&mut self) -> Result<bool, Error> {
        let choice = self.choice("ReturnConsumedCapacity", &["NONE", "TOTAL", "INDEXES"])?;
        Ok(choice.is_some_and(|choice| choice != "NONE"))
    }

    /// Accepts `ReturnItemCollectionMetrics`. Collections have no size limit here, and no metrics.
    pub(super) fn collection_metrics(&mut self) -> Result<(), Error> {
        self.choice("ReturnItemCollectionMetrics", &["NONE", "SIZE"]).map(drop)
    }

    pub(super) fn placeholders(&mut self) -> Result<Placeholders, Error> {
        let names = self.optional("ExpressionAttributeNames", names)?;
        let values = self.optional("ExpressionAttributeValues", values)?;
        Ok(Placeholders::new(names.unwrap_or_default(), values.unwrap_or_default()))
    }

    pub(super) fn expression<T>(
        &mut self,
        name: &str,
        placeholders: &mut Placeholders,
        parse: impl FnOnce(&str, &mut Placeholders) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let text = self.optional(name, Node::text)?;
        text.map(|text| parse(&text, placeholders).map_err(|error| error.within(name))).transpose()
    }

    /// A copy of the remaining parameters among `names`.
    pub(super) fn to_json(&self, names: &[&str]) -> Json {
        let copy = |name: &&str| {
            let (_, node) = self.0.iter().find(|(given, _)| given == name)?;
            Some((name.to_string(), node.to_json()))
        };
        names.iter().filter_map(copy).collect()
    }
}

pub(super) fn missing(name: &str) -> Error {
    Error::validation(format!("the parameter {name} is missing: add it"))
}

fn names(node: Node<'_>, parameter: &str) -> Result<BTreeMap<String, String>, Error> {
    let entry = |(placeholder, node): (Cow<'_, str>, Node<'_>)| {
        let name = node.text(parameter)?;
        check_name(&name).map_err(|error| error.within(parameter))?;
        Ok((placeholder.into_owned(), name.into_owned()))
    };
    not_empty(
        node.object(parameter)?.into_iter().map(entry).collect::<Result<_, Error>>()?,
        parameter,
    )
}

fn values(node: Node<'_>, parameter: &str) -> Result<Item, Error> {
    not_empty(attribute::item(node, parameter)?, parameter)
}

fn not_empty<T>(map: BTreeMap<String, T>, parameter: &str) -> Result<BTreeMap<String, T>, Error> {
    if map.is_empty() {
        reject!("{parameter} is empty: omit the parameter instead");
    }
    Ok(map)
}

//! Requests for one item.

use super::parameters::Parameters;
use super::{CONTEXT_ATTRIBUTE, Request, attribute, legacy};
use crate::error::{Error, reject};
use crate::expression::{Condition, Placeholders, Projection, Update};
use crate::operation::{Action, ReturnValues, Write};
use crate::value::{Item, check_bytes, item_bytes};

pub(super) fn get(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    Ok(Request::Get {
        table: parameters.table()?,
        key: parameters.required("Key", attribute::item)?,
        consistent: parameters.flag("ConsistentRead")?,
        projection: projection(parameters)?,
        capacity: parameters.capacity()?,
    })
}

pub(super) fn put(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    write(parameters, |parameters, _| whole_item(parameters).map(Action::Put))
}

pub(super) fn delete(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    write(parameters, |parameters, _| {
        parameters.required("Key", attribute::item).map(Action::Delete)
    })
}

pub(super) fn update(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    write(parameters, |parameters, placeholders| {
        let key = parameters.required("Key", attribute::item)?;
        let update = parameters.expression("UpdateExpression", placeholders, Update::parse)?;
        let update = update.map_or_else(|| legacy::update(parameters), Ok)?;
        // Blind updates never reach `Write::apply`, so they need this check of their size.
        check_bytes(item_bytes(&key) + update.stored_bytes_min())?;
        Ok(Action::Update(key, update))
    })
}

/// The projection of a request that has no other expression.
pub(super) fn projection(parameters: &mut Parameters<'_>) -> Result<Option<Projection>, Error> {
    legacy::check_style(parameters)?;
    let mut names = parameters.placeholders()?;
    let projection =
        parameters.expression("ProjectionExpression", &mut names, Projection::parse)?;
    names.finish()?;
    Ok(projection.or(legacy::projection(parameters)?))
}

pub(super) fn whole_item(parameters: &mut Parameters<'_>) -> Result<Item, Error> {
    let item = parameters.required("Item", attribute::item)?;
    let context = item.get(CONTEXT_ATTRIBUTE).map_or(0, |v| CONTEXT_ATTRIBUTE.len() + v.bytes());
    check_bytes(item_bytes(&item) - context)?;
    Ok(item)
}

fn write(
    parameters: &mut Parameters<'_>,
    action: fn(&mut Parameters<'_>, &mut Placeholders) -> Result<Action, Error>,
) -> Result<Request, Error> {
    let table = parameters.table()?;
    legacy::check_style(parameters)?;
    let mut placeholders = parameters.placeholders()?;
    let action = action(parameters, &mut placeholders)?;
    let condition =
        parameters.expression("ConditionExpression", &mut placeholders, Condition::parse)?;
    placeholders.finish()?;
    let condition = condition.or(legacy::expected(parameters)?);

    let choice = parameters.choice("ReturnValues", &ReturnValues::ALL.map(ReturnValues::as_str))?;
    let returns = ReturnValues::ALL.into_iter().find(|returns| Some(returns.as_str()) == choice);
    let returns = returns.unwrap_or(ReturnValues::None);
    let is_update = matches!(action, Action::Update(..));
    if !is_update && !matches!(returns, ReturnValues::None | ReturnValues::AllOld) {
        reject!("ReturnValues={} needs UpdateItem: use NONE or ALL_OLD", returns.as_str());
    }
    let on_failure =
        parameters.choice("ReturnValuesOnConditionCheckFailure", &["NONE", "ALL_OLD"])?;
    parameters.collection_metrics()?;

    let write =
        Write { action, condition, returns, returns_on_failure: on_failure == Some("ALL_OLD") };
    Ok(Request::Write { table, write, capacity: parameters.capacity()? })
}

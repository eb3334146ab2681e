//! `Query` and `Scan`.

use super::json::Node;
use super::parameters::{Parameters, missing};
use super::{Request, attribute, index, legacy};
use crate::error::{Error, reject};
use crate::expression::{Condition, Placeholders, Projection};
use crate::limits::SEGMENTS_MAX;
use crate::operation::{Query, Reading, Select};

pub(super) fn query(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    const NAME: &str = "KeyConditionExpression";
    let table = parameters.table()?;
    legacy::check_style(parameters)?;
    let reverse = parameters.optional("ScanIndexForward", Node::flag)? == Some(false);
    let mut placeholders = parameters.placeholders()?;
    let query = parameters.expression(NAME, &mut placeholders, |text, placeholders| {
        Query::new(Condition::parse(text, placeholders)?, reverse)
    })?;
    let query = match (query, legacy::key_condition(parameters)?) {
        (Some(query), None) => query,
        (None, Some(keys)) => Query::new(keys, reverse).map_err(|e| e.within("KeyConditions"))?,
        (Some(_), Some(_)) => reject!("a request cannot have both KeyConditions and {NAME}"),
        (None, None) => return Err(missing(NAME)),
    };
    let reading = reading(parameters, placeholders, "QueryFilter")?;
    Ok(Request::Query { table, query, reading, capacity: parameters.capacity()? })
}

pub(super) fn scan(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let table = parameters.table()?;
    legacy::check_style(parameters)?;
    let segment = parameters.integer("Segment", 0..=u64::from(SEGMENTS_MAX) - 1)?;
    let segments = parameters.integer("TotalSegments", 1..=SEGMENTS_MAX.into())?;
    let (segment, segments) = match (segment, segments) {
        (None, None) => (0, 1),
        (Some(segment), Some(segments)) if segment < segments => (segment as u32, segments as u32),
        (Some(_), Some(_)) => reject!("Segment must be below TotalSegments: segments count from 0"),
        _ => reject!("a parallel Scan needs both Segment and TotalSegments"),
    };
    let placeholders = parameters.placeholders()?;
    let reading = reading(parameters, placeholders, "ScanFilter")?;
    Ok(Request::Scan { table, segment, segments, reading, capacity: parameters.capacity()? })
}

fn reading(
    parameters: &mut Parameters<'_>,
    mut placeholders: Placeholders,
    legacy_filter: &str,
) -> Result<Reading, Error> {
    let filter = parameters.expression("FilterExpression", &mut placeholders, Condition::parse)?;
    let projection =
        parameters.expression("ProjectionExpression", &mut placeholders, Projection::parse)?;
    placeholders.finish()?;
    let filter = filter.or(legacy::filter(parameters, legacy_filter)?);
    let projection = projection.or(legacy::projection(parameters)?);
    let index = parameters.optional("IndexName", index::name)?;
    let select = parameters.choice(
        "Select",
        &["ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES", "SPECIFIC_ATTRIBUTES", "COUNT"],
    )?;
    match (select, &projection) {
        (Some("SPECIFIC_ATTRIBUTES"), None) => {
            reject!("Select=SPECIFIC_ATTRIBUTES needs a ProjectionExpression")
        }
        (Some("ALL_PROJECTED_ATTRIBUTES"), _) if index.is_none() => {
            reject!("Select=ALL_PROJECTED_ATTRIBUTES needs an IndexName")
        }
        (Some(select), Some(_)) if select != "SPECIFIC_ATTRIBUTES" => {
            reject!("Select={select} contradicts ProjectionExpression: remove one of them")
        }
        _ => {}
    }
    Ok(Reading {
        consistent: parameters.flag("ConsistentRead")?,
        limit: parameters.integer("Limit", 1..=i32::MAX as u64)?.map(|limit| limit as usize),
        start: parameters.optional("ExclusiveStartKey", attribute::item)?,
        filter,
        projection,
        select: match select {
            Some("COUNT") => Select::Count,
            Some("ALL_ATTRIBUTES") => Select::All,
            _ => Select::Projected,
        },
        index,
    })
}

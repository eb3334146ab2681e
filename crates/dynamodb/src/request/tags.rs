//! Requests for the tags of a table.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Request;
use super::json::Node;
use super::parameters::Parameters;
use crate::error::{Error, quote, reject};
use crate::limits::{TAG_KEY_CHARS_MAX, TAG_VALUE_CHARS_MAX, TAGS_MAX};
use crate::table::table_of_arn;

/// The characters that tags can contain, besides letters, digits and white space.
const PUNCTUATION: &str = "+-=._:/@";

pub(super) fn tag(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let (table, tags) = (resource(parameters)?, tags(parameters)?);
    if tags.is_empty() {
        reject!("Tags must contain at least one tag");
    }
    Ok(Request::Tag { table, tags })
}

pub(super) fn untag(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    let table = resource(parameters)?;
    let nodes = parameters.required("TagKeys", Node::array)?;
    if !(1..=TAGS_MAX).contains(&nodes.len()) {
        reject!("TagKeys must contain 1 to {TAGS_MAX} keys");
    }
    let keys = nodes.into_iter().map(|node| key(node, "TagKeys")).collect::<Result<_, _>>()?;
    Ok(Request::Untag { table, keys })
}

pub(super) fn list(parameters: &mut Parameters<'_>) -> Result<Request, Error> {
    Ok(Request::ListTags { table: resource(parameters)? })
}

/// The parameter `Tags`, which may be missing.
pub(super) fn tags(parameters: &mut Parameters<'_>) -> Result<BTreeMap<String, String>, Error> {
    let pairs = parameters
        .objects("Tags", |p| Ok((p.required("Key", key)?, p.required("Value", value)?)))?;
    if pairs.len() > TAGS_MAX {
        reject!("Tags must contain at most {TAGS_MAX} tags");
    }
    let mut tags = BTreeMap::new();
    for (key, value) in pairs {
        if tags.contains_key(&key) {
            reject!("Tags contains the key {} twice: send each key once", quote(&key));
        }
        tags.insert(key, value);
    }
    Ok(tags)
}

fn resource(parameters: &mut Parameters<'_>) -> Result<String, Error> {
    let arn = parameters.required("ResourceArn", Node::text)?;
    table_of_arn(&arn).map_err(|error| error.within("ResourceArn"))
}

fn key(node: Node<'_>, name: &str) -> Result<String, Error> {
    let key = checked(&node.text(name)?, "key", 1..=TAG_KEY_CHARS_MAX)?;
    if key.starts_with("aws:") {
        reject!("the tag key {} has the reserved prefix 'aws:': choose another key", quote(&key));
    }
    Ok(key)
}

fn value(node: Node<'_>, name: &str) -> Result<String, Error> {
    checked(&node.text(name)?, "value", 0..=TAG_VALUE_CHARS_MAX)
}

fn checked(text: &str, part: &str, lengths: RangeInclusive<usize>) -> Result<String, Error> {
    let blank = |c: char| c.is_whitespace() && !c.is_control();
    let allowed = |c: char| c.is_alphanumeric() || blank(c) || PUNCTUATION.contains(c);
    if !lengths.contains(&text.chars().count()) || !text.chars().all(allowed) {
        reject!(
            "the tag {part} {} is invalid: use {} to {} letters, digits, spaces or {PUNCTUATION}",
            quote(text),
            lengths.start(),
            lengths.end()
        );
    }
    Ok(text.to_owned())
}

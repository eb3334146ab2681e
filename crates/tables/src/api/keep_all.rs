//! `keep-all` tables: a read returns all concurrent values with a context. A write that includes
//! the context replaces those values.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_core::State;
use quorate_core::tables::Table;
use quorate_dynamodb::{Action, CONTEXT_ATTRIBUTE as CONTEXT, Error, Item, Value};

use super::secrets::derive;
use super::{Headers, Service};
use crate::coordinator::damaged;
use crate::model::{Context, Key, Record, Siblings, Watermark, decode, encode};

const SIBLINGS: &str = "quorate:siblings";
/// Bytes of the signature in a context.
const SEAL_BYTES: usize = 9;

/// The newest value with its context. If concurrent values differ, the item also lists all
/// siblings.
pub(super) fn item(state: &State, key: &Key, siblings: &Siblings) -> Result<Option<Item>, Error> {
    let mut values: Vec<Item> = Vec::new();
    for value in siblings.values.values().rev() {
        let value = decode(value).map_err(damaged)?;
        if !values.contains(&value) {
            values.push(value);
        }
    }
    let Some(mut item) = values.first().cloned() else { return Ok(None) };
    if values.len() > 1 {
        item.insert(SIBLINGS.to_owned(), Value::L(values.into_iter().map(Value::M).collect()));
    }
    let seen = encode(&siblings.seen);
    let token = URL_SAFE_NO_PAD.encode([&seal(&state.ca.key, key, &seen)[..], &seen].concat());
    item.insert(CONTEXT.to_owned(), Value::S(token));
    Ok(Some(item))
}

pub(super) fn check(action: &Action) -> Result<(), Error> {
    match action {
        Action::Update(..) => Err(Error::validation(
            "a keep-all table rejects UpdateItem: read the item, change it, and put it back",
        )),
        Action::Put(item) if item.contains_key(SIBLINGS) => Err(Error::validation(format!(
            "the item still has {SIBLINGS}: merge these siblings, then remove the attribute"
        ))),
        Action::Put(_) | Action::Delete(_) => Ok(()),
    }
}

impl Service {
    pub(super) async fn write_keep_all(
        &self,
        table: &Table,
        key: Key,
        action: Action,
        headers: &Headers,
    ) -> Result<usize, Error> {
        let open = |token: &str| open(&self.node.state(), &key, token);
        let given = headers.context.as_deref().map(open).transpose()?;
        if let Action::Put(mut item) = action {
            let context = match item.remove(CONTEXT) {
                Some(Value::S(token)) => open(&token)?,
                Some(_) => return Err(foreign()),
                None => given.unwrap_or_default(),
            };
            return self.node.append(table, key, context, encode(&item)).await;
        }
        // Without a context, a delete removes the values that a read sees now.
        let context = match given {
            Some(context) => context,
            None => match self.node.get(table, key.clone()).await? {
                Some(Record::Siblings(siblings)) => siblings.seen,
                _ => return Ok(0),
            },
        };
        let delete = Record::Siblings(Siblings::delete(context));
        self.node.replicate(table, key, delete, Watermark::default()).await
    }
}

/// Binds a context to its item. Another item's context would remove values that nobody has read.
fn seal(ca_key: &str, key: &Key, seen: &[u8]) -> Vec<u8> {
    let length = (key.0.len() as u32).to_be_bytes();
    derive(ca_key, &[b"context ", &length, &key.0, seen]).as_ref()[..SEAL_BYTES].to_vec()
}

fn open(state: &State, key: &Key, token: &str) -> Result<Context, Error> {
    let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| foreign())?;
    let sealed = bytes
        .split_at_checked(SEAL_BYTES)
        .filter(|(s, seen)| state.unsealing_keys().any(|ca_key| *s == seal(ca_key, key, seen)));
    decode(sealed.ok_or_else(foreign)?.1).map_err(|_| foreign())
}

fn foreign() -> Error {
    Error::validation(format!("{CONTEXT} is not from a read of this item: read the item again"))
}

//! `BatchGetItem` and `BatchWriteItem`. Failed items are returned as unprocessed. If all items
//! fail, the request fails.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorate_dynamodb::{Action, BatchGet, Error, Json, Kind, Write, item_bytes, item_json};
use serde_json::json;

use super::{Answer, Headers, Service, no_capacity, project};
use crate::limits;

impl Service {
    pub(super) async fn batch_get(
        &self,
        tables: Vec<BatchGet>,
        capacity: bool,
        headers: &Headers,
    ) -> Result<Answer, Error> {
        let mut targets = Vec::new();
        for part in &tables {
            targets.push(self.target(&part.table, headers, part.consistent).await?);
        }
        let mut gets = Vec::new();
        for (part, target) in tables.iter().zip(&targets) {
            for names in &part.keys {
                gets.push((part, target, names, target.key(&target.schema.key(names)?)));
            }
        }
        let mut found: BTreeMap<&str, Vec<Json>> =
            tables.iter().map(|p| (&*p.table, Vec::new())).collect();
        let mut left: BTreeMap<&str, Json> = BTreeMap::new();
        let (mut bytes, mut errors) = (0, Vec::new());
        for chunk in gets.chunks(limits::BATCH_GETS_AT_ONCE) {
            let wanted = if bytes < limits::BATCH_ANSWER_BYTES_MAX { chunk } else { &[] };
            let reads =
                join_all(wanted.iter().map(|(_, target, _, key)| self.get(target, key.clone())));
            let mut results = reads.await.into_iter();
            for (part, _, names, _) in chunk {
                let item =
                    results.next().and_then(|result| result.map_err(|e| errors.push(e)).ok());
                let item = item.map(|item| item.map(|i| project(i, part.projection.as_ref())));
                bytes += item.iter().flatten().map(item_bytes).sum::<usize>();
                match item.filter(|_| bytes <= limits::BATCH_ANSWER_BYTES_MAX) {
                    Some(item) => {
                        found.entry(&part.table).or_default().extend(item.as_ref().map(item_json))
                    }
                    None => {
                        let keys = &mut left
                            .entry(&part.table)
                            .or_insert_with(|| part.settings.clone())["Keys"];
                        push(keys, item_json(names));
                    }
                }
            }
        }
        if errors.len() == gets.len() {
            errors.pop().map_or(Ok(()), Err)?;
        }
        let body = json!({ "Responses": found, "UnprocessedKeys": left });
        Ok(with_capacity(body, capacity, found.keys().copied()).into())
    }

    pub(super) async fn batch_write(
        &self,
        writes: Vec<(String, Write)>,
        capacity: bool,
        headers: &Headers,
    ) -> Result<Answer, Error> {
        let (mut checked, mut keys) = (Vec::new(), BTreeSet::new());
        for (name, write) in &writes {
            let target = self.target(name, headers, true).await?;
            let key = target.check(write)?;
            if !keys.insert(key.clone()) {
                return Err(Error::validation(
                    "the batch has two requests for one key: remove one",
                ));
            }
            checked.push((target, key, write));
        }
        let all = checked
            .iter()
            .map(|(target, key, w)| self.write(target, key.clone(), (*w).clone(), headers));
        let mut results = join_all(all).await;
        // Clients retry unprocessed items, which cannot help after a validation error.
        let is_final =
            |result: &Result<_, Error>| result.as_ref().is_err_and(|e| e.kind == Kind::Validation);
        if let Some(at) =
            results.iter().position(is_final).or(results.iter().all(Result::is_err).then_some(0))
        {
            return results.swap_remove(at);
        }
        let mut left = json!({});
        for ((name, write), _) in writes.iter().zip(&results).filter(|(_, result)| result.is_err())
        {
            let request = match &write.action {
                Action::Put(item) => json!({ "PutRequest": { "Item": item_json(item) } }),
                Action::Delete(key) | Action::Update(key, _) => {
                    json!({ "DeleteRequest": { "Key": item_json(key) } })
                }
            };
            push(&mut left[name], request);
        }
        let names: BTreeSet<&str> = writes.iter().map(|(name, _)| name.as_str()).collect();
        let body = with_capacity(json!({ "UnprocessedItems": left }), capacity, names.into_iter());
        Ok(Answer { body, hints: results.iter().flatten().map(|answer| answer.hints).sum() })
    }
}

/// Appends to a list, which may still be `null`.
fn push(list: &mut Json, value: Json) {
    match list.as_array_mut() {
        Some(values) => values.push(value),
        None => *list = json!([value]),
    }
}

fn with_capacity<'a>(mut body: Json, wanted: bool, tables: impl Iterator<Item = &'a str>) -> Json {
    if wanted {
        body["ConsumedCapacity"] = tables.map(no_capacity).collect();
    }
    body
}

//! Reads the values of `[postgresql]`. Numbers and booleans become text, which all releases read.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a string, a number or a boolean. A name with a dot needs quotes"
)]
enum Written {
    Text(String),
    Number(serde_json::Number),
    Boolean(bool),
}

pub(crate) fn read<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let text = |value| match value {
        Written::Text(text) => text,
        Written::Number(number) => number.to_string(),
        Written::Boolean(is_on) => is_on.to_string(),
    };
    let written = BTreeMap::<String, Written>::deserialize(from)?;
    Ok(written.into_iter().map(|(name, value)| (name, text(value))).collect())
}

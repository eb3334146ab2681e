//! Single settings of the cluster document, named by paths such as `gateway.pool.size`.

use anyhow::{Context, Result, ensure};
use toml::{Table, Value};

/// The section whose names may contain dots, such as `auto_explain.log_analyze`.
pub(super) const POSTGRESQL: &str = "postgresql";

/// The possible meanings of a value on the command line: as TOML if it parses, then as a string.
/// PostgreSQL gets a number as it was typed, because 1.10 may be a version.
pub(super) fn meanings(key: &str, value: &str) -> impl Iterator<Item = Value> {
    let is_text = matches!(path(key).as_deref(), Ok([section, _]) if section == POSTGRESQL);
    value
        .parse()
        .ok()
        .filter(|it: &Value| it.is_str() || !is_text)
        .into_iter()
        .chain([value.into()])
}

/// Sets a value, and creates its sections. `None` removes the setting.
pub(super) fn change(document: &mut Table, key: &str, value: Option<Value>) -> Result<()> {
    let mut path = path(key)?;
    let (name, mut section) = (path.pop().unwrap_or_default(), document);
    for part in path {
        let inner = section.entry(&part).or_insert(Table::new().into()).as_table_mut();
        section = inner.with_context(|| format!("{part} is not a section: use `config edit`"))?;
    }
    match value {
        Some(value) => section.insert(name, value),
        None => section.remove(&name),
    };
    Ok(())
}

/// The settings of `before` that `given` omits, and that therefore differ in `after`.
pub(super) fn reset(before: &Table, given: &Table, after: &Table) -> Vec<String> {
    let (mut names, empty) = (Vec::new(), Table::new());
    for (name, value) in before.iter().filter(|(name, value)| after.get(*name) != Some(*value)) {
        let [given, after] = [given, after].map(|table| table.get(name));
        if let Value::Table(section) = value {
            let [given, after] = [given, after].map(|v| v.and_then(Value::as_table));
            let inner = reset(section, given.unwrap_or(&empty), after.unwrap_or(&empty));
            names.extend(inner.iter().map(|inner| format!("{name}.{inner}")));
        } else if given.is_none() {
            names.push(name.clone());
        }
    }
    names
}

/// Splits a key as TOML does, so that quotes protect dots.
pub(super) fn path(key: &str) -> Result<Vec<String>> {
    let wrong = || format!("{key:?} is not a setting's name, such as gateway.pool.size");
    let mut rest = Value::Table(format!("{key} = 0").parse().ok().with_context(wrong)?);
    let mut path = Vec::new();
    while let Value::Table(table) = rest {
        ensure!(table.len() == 1, wrong());
        let (name, inner) = table.into_iter().next().with_context(wrong)?;
        path.push(name);
        rest = inner;
    }
    if let Some(at) = path.iter().position(|part| part == POSTGRESQL)
        && at + 2 < path.len()
    {
        let name = path.split_off(at + 1).join(".");
        path.push(name);
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_split_at_dots_outside_quotes_and_postgresqls_names() {
        assert_eq!(
            path("regions.tables.'a.b'.writes").unwrap(),
            ["regions", "tables", "a.b", "writes"]
        );
        assert_eq!(
            path("postgresql.auto_explain.log_analyze").unwrap(),
            [POSTGRESQL, "auto_explain.log_analyze"]
        );
        for wrong in ["", "a..b", "a = 1\nb", "# a"] {
            assert!(path(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_omitted_settings_that_change_are_reset() {
        let [before, given, after] =
            ["a = 1\nb = 1\nc = 1\n[s]\nd = 1", "a = 2", "a = 2\nb = 1\nc = 2"]
                .map(|text| text.parse().unwrap());
        assert_eq!(reset(&before, &given, &after), ["c", "s.d"]);
    }
}

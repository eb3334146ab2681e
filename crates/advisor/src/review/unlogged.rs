//! The item about unlogged tables. Only their owners know whether their rows may be lost.

use super::{Facts, Found, Item, Items, proved, unknown};

const ID: &str = "unlogged";

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    items.add(ID, "no needed rows are in unlogged tables", judge(facts));
}

fn judge(facts: &Facts<'_>) -> Found {
    let Some(tables) = &facts.unlogged else {
        return unknown("no server has listed its tables yet", "run `quorate review` again");
    };
    let Some(tables) = tables.describe() else { return proved("there is no unlogged table") };
    let evidence = format!("every change or restart of the writer empties {tables}");
    match facts.document.attested.get(ID) {
        Some(words) => proved(format!("{evidence}. Attested: {words}")),
        None => unknown(
            evidence,
            "run ALTER TABLE … SET LOGGED, or set attested.unlogged if the rows may be lost",
        ),
    }
}

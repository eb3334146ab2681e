//! Measures pairs of cases right after each other, because a shared host's speed drifts.

use anyhow::{Result, ensure};
use quorate_e2e::Builder;
use quorate_e2e::tables::Application;
use quorate_e2e::tables::load::{self, Measured, Mix};

use super::{Options, VALUE_BYTES, addresses, dynalite, measure};
use crate::table::markdown;

const ROUNDS: usize = 3;
/// Writes alone are compared with a table without an index, and the others with dynalite.
const CASES: [(&str, &str, Mix); 5] = [
    ("plain, beside dynalite", "plain", Mix::Half),
    ("conditional, beside dynalite", "conditional", Mix::Half),
    ("conditional with conditions, beside dynalite", "conditional", Mix::Guarded),
    ("plain writes with an index, beside none", "plain", Mix::Writes),
    ("conditional writes with an index, beside none", "conditional", Mix::Writes),
];

pub(super) fn run(options: &Options, builder: Builder) -> Result<()> {
    let cluster = builder.start()?;
    let (app, at) = (Application::start(&cluster)?, addresses(&cluster)?);
    let load = |table: &str, mix| load::Options {
        mix,
        ..super::load(table, options.items, VALUE_BYTES.0)
    };
    let mut tables = 0;
    let mut ours = |kind, mix, has_index| {
        tables += 1;
        let table = format!("table-{tables}");
        app.create(at[0], &table, &[("kind", kind)])?;
        if has_index {
            app.add_index(&cluster, &table, "g")?;
        }
        rate(&measure(options, &app, &at, &load(&table, mix), || Ok(()))?)
    };
    let mut rows = Vec::new();
    for (case, kind, mix) in CASES {
        let mut pairs = Vec::new();
        for _ in 0..ROUNDS {
            let other = match &options.dynalite {
                _ if mix == Mix::Writes => ours(kind, mix, false)?,
                Some(program) => rate(&dynalite(options, &app, program, &load("peer", mix))?)?,
                None => break,
            };
            let own = ours(kind, mix, mix == Mix::Writes)?;
            eprintln!("{case}: {own:.0} and {other:.0}");
            pairs.push((own / other, own, other));
        }
        pairs.sort_by(|a, b| a.0.total_cmp(&b.0));
        let Some((ratio, own, other)) = pairs.get(ROUNDS / 2) else { continue };
        let ratio = format!("{ratio:.2} ({:.2}–{:.2})", pairs[0].0, pairs[ROUNDS - 1].0);
        rows.push(vec![case.to_owned(), format!("{own:.0}"), format!("{other:.0}"), ratio]);
    }
    println!("The median of {ROUNDS} pairs. All tables start empty.\n");
    println!("{}", markdown(&["case", "requests a second", "the other", "ratio"], &rows));
    Ok(())
}

fn rate(measured: &Measured) -> Result<f64> {
    ensure!(measured.errors.is_empty(), "a request failed: {}", measured.errors[0]);
    Ok(measured.rate())
}

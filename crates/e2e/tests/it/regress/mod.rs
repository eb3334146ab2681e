//! PostgreSQL's own regression tests as a workload. Each object or statement ends equal on both
//! sides, or is refused beforehand. `QUORATE_E2E_REGRESS` names PostgreSQL's source.

mod copy;
mod objects;
mod region;
mod stream;
mod upgrade;

use anyhow::{Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::regress::{DATABASE, Outcome, Suite, Target};

#[test]
#[ignore = "long, regress"]
fn the_reader_reports_each_statement_with_its_outcome() -> Result<()> {
    let suite = Suite::find()?;
    let cluster = Cluster::of(1).start()?;
    let create = format!("CREATE DATABASE {DATABASE}");
    crate::slots::session(&cluster, "n1")?.simple(&create)?.ok()?;
    let files = suite.files()?;
    ensure!(files[0] == "test_setup" && files.len() > 200, "{files:?}");
    let setup = suite.run(&files[0], &Target::socket(&cluster, "n1")?)?;
    ensure!(setup.broke_off.is_none() && setup.statements.len() > 50, "{setup:?}");
    ensure!(setup.statements.iter().all(|it| it.outcome == Outcome::Ran), "{setup:?}");
    let target = Target::gateway(&cluster, "n1")?;
    let run = suite.run_stepwise("boolean", &target, |_, next| Ok(next != "SELECT 1 AS one;"))?;
    let outcome = |text| run.statements.iter().find(|it| it.text == text).map(|it| &it.outcome);
    let message = r#"invalid input syntax for type boolean: "test""#.to_owned();
    assert_eq!(outcome("SELECT 1 AS one;"), Some(&Outcome::Skipped));
    assert_eq!(outcome("SELECT true AS true;"), Some(&Outcome::Ran));
    assert_eq!(
        outcome("SELECT bool 'test' AS error;"),
        Some(&Outcome::Failed { code: "22P02".to_owned(), message })
    );
    Ok(())
}

//! Planned work and the review name the unlogged tables.

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits};

use crate::major_version::session;

/// The function would answer for PostgreSQL's own, if the search used the database's path.
const SHOP: &str = r#"
CREATE UNLOGGED TABLE "Staging" (id serial PRIMARY KEY, body text);
CREATE FUNCTION format(text, name, name, name) RETURNS text RETURN 'wrong';
ALTER DATABASE shop SET search_path = public, pg_catalog"#;
const NAMED: &str = r#"empties 1 unlogged table: shop.public."Staging""#;

#[test]
fn unlogged_tables_are_named_and_no_lock_hinders_that() -> Result<()> {
    let scenario = Scenario::new("a second database has an unlogged table");
    let cluster = Cluster::of(2).start()?;
    let review_has = |words: &str| {
        let has_them = || cluster.output("n2", &["review"]).ok()?.1.contains(words).then_some(());
        cluster.wait_until(limits::RECOVER, words, has_them)
    };
    review_has("there is no unlogged table")?;
    session(&cluster, "n1", "postgres")?.simple("CREATE DATABASE shop")?.ok()?;
    let mut job = session(&cluster, "n1", "shop")?;
    job.simple(SHOP)?.ok()?;

    scenario.step("the table is locked, and then its catalog");
    job.simple(r#"BEGIN; LOCK "Staging""#)?.ok()?;
    review_has(NAMED)?;
    job.simple("LOCK pg_class")?.ok()?;
    review_has("any unlogged tables in 1 database that Quorate could not read")?;
    job.simple("ROLLBACK")?.ok()?;
    review_has(NAMED)?;

    scenario.step("only work on the writer warns");
    for (command, warnings) in
        [(&["restart", "n2"][..], 0), (&["switchover"], 1), (&["restart", "--rolling"], 1)]
    {
        cluster.wait_healthy()?;
        let done = || cluster.says("n2", command).ok();
        let said = cluster.wait_until(limits::RECOVER, &command.join(" "), done)?;
        ensure!(said.matches(NAMED).count() == warnings, "{command:?}: {said}");
    }
    cluster.check_logs()
}

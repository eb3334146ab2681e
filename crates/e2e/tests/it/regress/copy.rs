//! Moves the database that the regression tests leave into a cluster.

use anyhow::{Result, ensure};
use quorate_e2e::plain_server::PlainServer;
use quorate_e2e::regress::{DATABASE, Suite, Tally, Target};
use quorate_e2e::{Cluster, postgres};

use super::objects::{Database, compare, count_refused};

/// A switch refreshes them, as the manual says.
const REFRESH: &str = "
    SELECT format('REFRESH MATERIALIZED VIEW %s', oid::regclass) FROM pg_class, generate_series(1, 3) round
    WHERE relkind = 'm' AND relispopulated ORDER BY round \\gexec";

#[test]
#[ignore = "long, regress"]
fn each_object_is_copied_or_refused() -> Result<()> {
    let suite = Suite::find()?;
    let (cluster, bin) = (Cluster::of(1).start()?, postgres::bin_dir()?);
    let initdb = ["--encoding=UTF8".to_owned(), "--locale=C".to_owned()];
    let settings = ["wal_level=logical".to_owned(), "fsync=off".to_owned()];
    let server = PlainServer::start(&bin, &cluster.dir().join("plain"), &initdb, &settings)?;
    let host = server.socket_dir().display().to_string();
    let new = Database { target: Target::socket(&cluster, "n1")?, bin: bin.clone() };
    let old = Database { target: Target { host: host.clone(), ..new.target.clone() }, bin };
    old.fill(&suite)?;
    let (mut tally, first) = (Tally::default(), [old.definitions()?, old.contents()?]);
    let from = format!("host={host} dbname={DATABASE} user=postgres");
    let start = ["copy", "start", "--from", &from];
    let notes = old.remove_obstacles(&cluster, &start)?;
    // The notes name what stays behind, and what the restore changes.
    let rest = "SELECT format('DROP PUBLICATION %I', pubname) FROM pg_publication \\gexec";
    for publication in old.sql("SELECT pubname FROM pg_publication")?.lines() {
        ensure!(notes.contains(publication), "{notes} does not name {publication}");
    }
    old.sql(rest)?;
    for note in notes.lines().filter(|note| note.contains("--accept-differences")) {
        let table = note.split("table ").nth(1).and_then(|rest| rest.split(' ').next());
        ensure!(note.contains("column order"), "{note}");
        old.sql(&format!("DROP TABLE {} CASCADE", table.unwrap_or_default()))?;
    }
    count_refused(&mut tally, &first[0], &old.definitions()?);
    count_refused(&mut tally, &first[1], &old.contents()?);
    let dump = old.dump()?;

    cluster.command("n1", &start)?;
    old.change_rows()?;
    old.sql(REFRESH)?;
    let contents = old.contents()?;
    cluster.command("n1", &["copy", "switch"])?;
    cluster.command("n1", &["copy", "finish"])?;
    compare(&mut tally, &contents, &new.contents()?);
    new.compare_definitions(&mut tally, &dump)?;
    tally.finish("objects of a copy")
}

//! A writer with few writes stores its WAL in many small pieces.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, local};

use crate::backups::{PRECIOUS, archive, restore, write};

#[test]
#[ignore = "long, 2 min"]
fn a_segment_of_many_pieces_is_ended() -> Result<()> {
    let scenario = Scenario::new(
        "a trickle of commits never fills its segment: the writer ends it after 600 pieces, and a \
         restore has every row",
    );
    let cluster = Cluster::of(1).start()?;
    let dir = archive(&cluster, "every_ms = 100")?;
    write(&cluster, PRECIOUS)?;
    cluster.command_until_done("n1", &["backup"])?;
    let (socket, began, mut rows) = (cluster.node("n1")?.socket_dir(), Instant::now(), 1);
    let segment = || local::one(&socket, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())");
    let first = segment()?;
    while segment()? == first {
        ensure!(began.elapsed() < Duration::from_secs(300), "{first} has not ended");
        write(&cluster, "INSERT INTO precious VALUES (1)")?;
        rows += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    let folder =
        dir.read_dir()?.next().context("no folder")??.path().join("wal").join(&first[..16]);
    let names = folder.read_dir()?.flatten().map(|file| file.file_name());
    let pieces = names.filter(|name| name.to_string_lossy().starts_with(&first)).count();
    scenario.step(format!("{first} ended with {pieces} pieces"));
    ensure!((600..620).contains(&pieces));
    let (_, past) = restore(&cluster, "n1", "look", &[])?;
    ensure!(folder.join(format!("{first}.zst")).exists());
    ensure!(local::one(&past, "SELECT count(*) FROM precious")? == rows.to_string());
    cluster.check_logs()
}

//! A distant follower, on a poor line. See [`quorate_e2e::cable::storm::settings`].

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::storm::{self, MB, Storm, Weather};
use quorate_e2e::cable::{Cable, Mode};
use quorate_e2e::random::Random;
use quorate_e2e::{Cluster, Scenario, check, limits, local};

use super::{
    Pair, READABLE, SEIZE, follows, init, insert, invitation, lead, logged, run, shows, sql,
    wait_status,
};
use crate::common::{flows, patient};

/// About 6 MB of WAL that does not compress, which no connection of a storm lives to carry.
const LARGE: &str = "
    DROP TABLE IF EXISTS picture;
    CREATE TABLE picture AS SELECT (
        SELECT string_agg(sha512((i * 99 + j)::text::bytea), '') FROM generate_series(1, 16) j)
    FROM generate_series(1, 6000) i";
const WAL_END: &str = "SELECT pg_current_wal_flush_lsn() - '0/0'";

#[test]
fn a_follower_makes_progress_on_a_poor_line() -> Result<()> {
    let (duration, seed) = storm::settings()?;
    let scenario = Scenario::new(&format!(
        "seed {seed}: a follower catches up while the line stalls and resets, under failovers and \
         power cuts, and then leads with every acknowledged row"
    ));
    let mut pair = Pair::built([Cluster::of(3), Cluster::of(2)])?.connect()?;
    let workload = pair.east.workload(patient(), &[]);
    let (mut random, began) = (Random::new(seed), Instant::now());
    for round in (0..).take_while(|_| began.elapsed() < duration) {
        let weather = Weather::draw(&mut random, round);
        scenario.step(format!("round {round}: {weather:?}"));
        let figures = play(&mut pair, weather, round, &mut random);
        scenario.step(figures.with_context(|| format!("round {round}"))?);
    }
    flows(&pair.east, &workload)?;
    let ledger = workload.stop();
    let weather = Weather { round_trip: Duration::from_millis(300), ..Weather::default() };
    let _distance = Storm::begin(&pair.line, weather);
    lead(&pair.west)?;
    let missing = check::judge(&pair.west, &ledger)?.missing;
    ensure!(missing.is_empty(), "acknowledged rows are lost: {missing:?}");
    scenario.step(format!("the follower leads with all {} rows", ledger.acked().count()));
    pair.east.check_logs().and(pair.west.check_logs())
}

fn play(pair: &mut Pair, weather: Weather, round: usize, random: &mut Random) -> Result<String> {
    let storm = Storm::begin(&pair.line, weather);
    let Pair { east, west, .. } = pair;
    let (before, copies) = (sql(east, WAL_END)?.parse::<u64>()?, logged(west, "doing=Cloning"));
    sql(east, &format!("{LARGE}; {READABLE}"))?;
    sleep(Duration::from_millis(random.between(0, 4000)));
    let fault = match round % 4 {
        1 => {
            let writer = east.wait_writer()?;
            east.kill_quorate(&writer)?;
            east.wait_other_writer(&writer)?;
            east.restart(&writer)?;
            "a failover of the leader"
        }
        2 => {
            west.power_loss().and_then(|()| west.revive()).map(|_| "a power cut of the follower")?
        }
        3 => east.power_loss().and_then(|()| east.revive()).map(|_| "a power cut of the leader")?,
        _ => "no other fault",
    };
    east.wait_healthy()?;
    let end: u64 = sql(east, WAL_END)?.parse()?;
    let has_all = format!("SELECT pg_last_wal_replay_lsn() - '0/0' >= {end}");
    west.wait_until(limits::CONVERGE, "the backlog has shrunk", || {
        let has_all = |socket: std::path::PathBuf| {
            local::one(&socket, &has_all).is_ok_and(|answer| answer == "t")
        };
        west.nodes().iter().map(|node| node.socket_dir()).all(has_all).then_some(())
    })?;
    ensure!(logged(west, "doing=Cloning") == copies, "a node has copied the database again");
    // After a reset, both nodes stream from the leader for a while, and each loses what it had not read.
    let figures = storm.check_bytes(4 * (end - before), 2)?;
    Ok(format!("caught up {} MB after {fault}: {figures}", (end - before) / MB))
}

#[test]
#[ignore = "long, 1 min"]
fn the_line_carries_one_copy_compressed_wal_and_few_questions() -> Result<()> {
    let scenario = Scenario::new("a follower of two nodes begins, follows and forces the lead");
    let mut pair = Pair::built([Cluster::of(1), Cluster::of(2)])?;
    sql(&pair.east, &format!("{LARGE}; {READABLE}"))?;
    let narrow = Weather { rate: Some(1 << 20), ..Weather::default() };
    let storm = Storm::begin(&pair.line, narrow);
    let (token, link) = invitation(&pair.east)?;
    let bin = quorate_e2e::postgres::bin_dir()?.display().to_string();
    init(&mut pair.west, &["--follow", &link, "--postgres-bin", &bin], ("QUORATE_TOKEN", &token))?;
    pair.west.join("n2")?;
    follows(&pair.west)?;
    let copies = logged(&pair.west, "copied the data directory: fetched");
    scenario.step(format!("{copies} copy and {} MB have crossed the line", storm.carried() / MB));
    ensure!(copies == 1 && logged(&pair.west, "from another node of this cluster") == 1);

    let (carried, before) = (storm.carried(), sql(&pair.east, WAL_END)?.parse::<u64>()?);
    sql(
        &pair.east,
        "CREATE TABLE words AS SELECT repeat('word ', 200) FROM generate_series(1, 60000)",
    )?;
    let wal = sql(&pair.east, WAL_END)?.parse::<u64>()? - before;
    insert(&pair.east, 1)?;
    shows(&pair.west, 1)?;
    let carried = storm.carried() - carried;
    scenario.step(format!("{} MB of WAL took {} MB", wal / MB, carried / MB));
    ensure!(carried < wal / 2, "the WAL is not compressed");
    drop(storm);

    pair.set_line(Mode::CUT);
    insert(&pair.east, 2)?;
    pair.east.power_loss()?;
    run(&pair.west, &SEIZE)?;
    pair.set_line(Mode::UP);
    pair.east.revive()?;
    wait_status(&pair.east, "it is fenced", |status| status["follow"]["stance"] == "superseded")?;
    // The first cables lead west. Their exchange of statuses makes four round trips a second.
    let dialogue = || pair.line[..2].iter().map(Cable::longest_dialogue).max().unwrap_or_default();
    let (before, began) = (dialogue(), Instant::now());
    run(&pair.east, &["follow", "--yes"])?;
    let statuses = before + 4 * (began.elapsed().as_secs() + 1);
    scenario.step(format!("the longest dialogue has {} round trips", dialogue()));
    ensure!(dialogue() <= statuses.max(100), "the way back asks for one file after the other");
    Ok(())
}

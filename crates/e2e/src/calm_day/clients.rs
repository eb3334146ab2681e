//! The application: tenants that read and write all day.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::side::{ADMIN, APP, NODES, Side, run};
use super::verdict::Actor;
use crate::lived_in::{Contents, Part, tenant};
use crate::random::Random;
use crate::wire::{Mode, Session};

/// One client stays at each gateway. The last one is a visitor, which logs in again and again.
pub(super) const CLIENTS: usize = NODES.len() + 1;
/// The table of the writes that must not be lost.
pub(super) const RECEIPTS: &str = "CREATE TABLE shop.receipts (id bigint PRIMARY KEY)";

/// The pause between a client's turns. The day is about overlaps, not about load.
const PACE: Duration = Duration::from_millis(400);
/// A visitor's turns for each login.
const VISIT_TURNS: usize = 4;
/// Turns after which the others log in again, and so return to a node that was killed.
const STAY_TURNS: usize = 150;

/// Requests, with the part that they need.
const WORK: [(Option<Part>, &[&str]); 9] = [
    (None, &["BEGIN", "SELECT place_order(1, 5)", "INSERT INTO payments VALUES (1, 5)", "COMMIT"]),
    (None, &["BEGIN", "SELECT shop.enter(3)", "SELECT count(*) FROM shop.documents", "COMMIT"]),
    (None, &["SELECT sum FROM revenue"]),
    (None, &["INSERT INTO shop.events (document) VALUES (1) RETURNING id"]),
    (None, &["UPDATE customers SET name = md5(name) WHERE id = 1"]),
    (None, &["SELECT shop.next_id()"]),
    (Some(Part::UnloggedTables), &["INSERT INTO shop.raw_lines (line) VALUES ('a line')"]),
    (Some(Part::Postgis), &["SELECT ST_AsText(location) FROM shop.places WHERE id = 7"]),
    (Some(Part::StatStatements), &["SELECT count(*) FROM pg_stat_statements(false)"]),
];
/// Requests that leave session state. Only visitors send them, so that the others stay pooled.
const VISITORS_WORK: [(Option<Part>, &[&str]); 3] = [
    (None, &["SELECT shop.report()"]),
    (None, &["SELECT shop.remember('app.tenant', '4')"]),
    (Some(Part::Dblink), &["SELECT dblink_get_connections()"]),
];

/// Runs the client with this number until the day is over.
pub(super) fn work(side: &Side, number: usize, seed: u64, contents: &Contents, over: &AtomicBool) {
    let is_visitor = number == NODES.len();
    let all = WORK.iter().chain(VISITORS_WORK.iter().filter(|_| is_visitor));
    let work: Vec<_> = all.filter(|(part, _)| part.is_none_or(|it| contents.has(it))).collect();
    let mut random = Random::new(seed.wrapping_add(number as u64));
    let (user, mut id) = (tenant(number as u32 + 1), number as u64);
    while !over.load(Ordering::Relaxed) {
        let (choice, turns) = if is_visitor {
            (random.below(NODES.len()), VISIT_TURNS)
        } else {
            (number, STAY_TURNS)
        };
        let (place, address) = side.entrance(choice);
        let log_in = || side.session(address, &user, APP);
        if let Ok(mut session) = side.attempt(Actor::Client, &format!("a login at {place}"), log_in)
        {
            for _ in (0..turns).take_while(|_| !over.load(Ordering::Relaxed)) {
                id += CLIENTS as u64;
                let mode = *random.pick(&[Mode::Simple, Mode::Unnamed]);
                if turn(side, (&mut session, place), mode, id, random.pick(&work).1).is_err() {
                    break;
                }
                sleep(PACE);
            }
        }
        sleep(PACE);
    }
}

/// Writes a receipt, sends the requests, and reads the receipt.
fn turn(
    side: &Side,
    (session, place): (&mut Session, &str),
    mode: Mode,
    id: u64,
    requests: &[&str],
) -> Result<()> {
    let mut ask = |sql: &str| {
        side.attempt(Actor::Client, &format!("`{sql}` at {place}"), || {
            let answer = session.run(mode, sql)?.ok()?;
            let is_missing = sql.starts_with("SELECT id") && answer.value() != Some(id.to_string());
            ensure!(!is_missing, "the session does not see its own write");
            Ok(())
        })
    };
    ask(&format!("INSERT INTO shop.receipts (id) VALUES ({id})"))?;
    side.state().record.acknowledged.insert(id, side.began.elapsed());
    requests.iter().try_for_each(|sql| ask(sql))?;
    ask(&format!("SELECT id FROM shop.receipts WHERE id = {id}"))
}

/// The receipts that the writer has.
pub(super) fn stored(side: &Side) -> Result<BTreeSet<u64>> {
    let mut session = side.session(side.entrance(0).1, ADMIN, APP)?;
    run(&mut session, &["BEGIN READ WRITE"])?;
    let rows = session.simple("SELECT id FROM shop.receipts")?.ok()?.rows();
    rows.into_iter().flatten().flatten().map(|id| Ok(id.parse()?)).collect()
}

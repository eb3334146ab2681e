//! Keeps fresh reads off replicas if they may reach code that only the writer may run.
//!
//! A standby rejects writes, but a function can catch that error, and its write is lost. So the
//! gateway must know beforehand, by exactly the definitions that the replica will use:
//!
//! ```text
//!   WAL   ──DDL────────c────c───────c──▶
//!            ▲              ▲       ▲
//!            known here     floor   ceiling: an answer counts if no DDL lies up to here
//! ```

use quorate_wire::frame::{HEADER, body_len};

use crate::catalog::{Reach, has_time_constant};
use crate::client::Client;
use crate::metrics::route::Because;
use crate::worker::catalog_reads;
use crate::worker::thread::Worker;
use crate::world::Token;

/// Why a client's request needs the writer, by the definitions after this change.
pub(super) fn obstacle(worker: &Worker, client: &Client, change: Token) -> Option<Because> {
    let account = &client.account;
    let has_no_later =
        || account.catalog.shared.state().last().is_some_and(|it| it.ceiling <= Some(change));
    if !catalog_reads::has(worker, account, Some(change)) || !has_no_later() {
        return Some(Because::NewDefinitions);
    }
    let reach = of_request(client).unwrap_or(Reach::WRITER_ONLY);
    let reasons = [(Reach::WRITER_ONLY, Because::VolatileCode), (Reach::CLOCK, Because::Clock)];
    reasons.into_iter().find(|(code, _)| reach.contains(*code)).map(|(_, because)| because)
}

fn of_request(client: &Client) -> Option<Reach> {
    let catalog = client.account.catalog.get();
    let mut messages = &client.end.stash[..];
    let (mut reach, mut parsed) = (Reach::empty(), None);
    loop {
        let (tag, body) = take(&mut messages)?;
        let mut parts = body.splitn(3, |byte| *byte == 0);
        let [first, second, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
        match tag {
            b'Q' => return Some(reach | catalog.of_query(first, b"")),
            b'S' => return Some(reach),
            b'P' => {
                parsed = Some(first);
                reach |= catalog.of_query(second, rest);
            }
            b'B' if parsed != Some(second) => {
                let statement = client.statements.get(second)?;
                reach |= catalog.of_query(&statement.text, &statement.types);
            }
            _ => {}
        }
        if tag == b'B' && has_time_constant(rest) {
            reach |= Reach::CLOCK;
        }
    }
}

/// Removes the first message, and returns its tag and body.
fn take<'a>(messages: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let header = messages.first_chunk::<HEADER>()?;
    let (message, rest) = messages.split_at_checked(HEADER + body_len(header).ok()?)?;
    *messages = rest;
    Some((message[0], &message[HEADER..]))
}

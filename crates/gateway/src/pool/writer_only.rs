//! Keeps fresh reads off replicas if they may reach code that only the writer may run.
//!
//! A standby rejects writes, but a function can catch that error, and its write is lost. So the
//! gateway must know beforehand, by exactly the definitions that the replica will use. The writer's
//! node reports the last commit that changed any system catalog, and the gateway's knowledge holds
//! only for that commit:
//!
//! ```text
//!   WAL   ──DDL────────c────c───────c──▶
//!            ▲              ▲       ▲
//!            known here     floor   ceiling: an answer counts if no DDL lies up to here
//! ```
//!
//! After DDL, the writer answers while a replica's connection reads the definitions again.
//!
//! The clock counts as such code. With a replica's clock behind the writer's, `created_at <= now()`
//! would miss the newest rows.

mod names;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quorate_core::Term;
use quorate_wire::frame::{HEADER, body_len};
use tokio::time::{Instant, timeout};

pub(crate) use self::names::has_time_constant;
use self::names::{Definition, Kind, Names, Uses};
use crate::floors::Source;
use crate::limits;
use crate::metrics::route::Because;
use crate::pool::account::Account;
use crate::pool::catalog_queries::{Bookmark, CALLS};
use crate::pool::server::{Answer, Gone, Server};
use crate::protocol::statement_names::StatementNames;
use crate::world::Token;

const DEFINITIONS: &str = include_str!("writer_only/definitions.sql");

/// PostgreSQL's `FirstNormalObjectId`: lower OIDs are built in.
const FIRST_USER_OID: u32 = 16_384;

/// A thread's knowledge about one database.
#[derive(Default)]
pub(crate) struct WriterOnly {
    /// The names, and the change of the catalogs for which they hold.
    known: RefCell<Option<(Token, Reach)>>,
    is_reading: Cell<bool>,
    /// No read of the definitions begins earlier.
    next_read: Cell<Option<Instant>>,
    /// Reads in a row that failed, or were outdated at their end.
    in_vain: Cell<u32>,
    /// The names early in a term, for the blocks that its writer resumes.
    of_writer: tokio::sync::Mutex<Option<(Term, Rc<Reach>)>>,
}

/// The names by which a query reaches such code.
pub(crate) struct Reach {
    all: Names,
    /// Those that do not only reach the clock.
    volatile: Names,
}

impl Reach {
    /// The kind of such code that a query with these parameter types may reach.
    pub(crate) fn of_query(&self, text: &[u8], types: &[u8]) -> Option<Because> {
        let kinds = [(&self.volatile, Because::VolatileCode), (&self.all, Because::Clock)];
        kinds.into_iter().find(|(names, _)| reaches(names, text, types)).map(|(_, kind)| kind)
    }
}

impl WriterOnly {
    /// Reads the names from the writer of a term, once. The caller must rule out DDL in that term.
    pub(crate) async fn of_writer(
        &self,
        server: &mut Server,
        term: Term,
    ) -> Result<Rc<Reach>, Gone> {
        let mut known = self.of_writer.lock().await;
        if let Some((_, reach)) = known.as_ref().filter(|(of, _)| *of == term) {
            return Ok(Rc::clone(reach));
        }
        let reach = Rc::new(names(server).await?);
        *known = Some((term, Rc::clone(&reach)));
        Ok(reach)
    }

    /// Whether the definitions after this change of the catalogs are known.
    pub(crate) fn knows(&self, change: Token) -> bool {
        self.known.borrow().as_ref().is_some_and(|(known, _)| *known == change)
    }

    /// Whether a read of the definitions may begin.
    pub(crate) fn may_read(&self) -> bool {
        !self.is_reading.get() && self.next_read.get().is_none_or(|at| Instant::now() >= at)
    }

    /// Why a client's request needs the writer, if it may reach such code.
    pub(crate) fn obstacle(&self, request: &[u8], statements: &StatementNames) -> Option<Because> {
        let known = self.known.borrow();
        let Some((_, reach)) = known.as_ref() else { return Some(Because::VolatileCode) };
        if !is_reached(request, statements, &reach.all, has_time_constant) {
            return None;
        }
        let is_volatile = is_reached(request, statements, &reach.volatile, |_| false);
        Some(if is_volatile { Because::VolatileCode } else { Because::Clock })
    }
}

/// Whether a request has one of these names, or parameters for which `in_values` holds.
fn is_reached(
    mut messages: &[u8],
    statements: &StatementNames,
    names: &Names,
    in_values: impl Fn(&[u8]) -> bool,
) -> bool {
    let mut parsed = None;
    loop {
        let Some((tag, body)) = take(&mut messages) else { return true };
        let mut parts = body.splitn(3, |byte| *byte == 0);
        let (first, second) = (parts.next().unwrap_or_default(), parts.next());
        let rest = parts.next().unwrap_or_default();
        let (text, types) = match (tag, second) {
            (b'Q', _) => return names.are_in(first),
            (b'S', _) => return false,
            (b'P', Some(text)) => {
                parsed = Some(first);
                (text, rest)
            }
            (b'B', _) if in_values(rest) => return true,
            (b'B', Some(name)) if parsed != Some(name) => match statements.get(name) {
                Some(statement) => (&*statement.text, &*statement.types),
                None => return true,
            },
            _ => continue,
        };
        if reaches(names, text, types) {
            return true;
        }
    }
}

fn reaches(names: &Names, text: &[u8], types: &[u8]) -> bool {
    names.are_in(text) || names.has_checked_types() && has_user_type(types)
}

/// Removes the first message, and returns its tag and body.
fn take<'a>(messages: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let header = messages.first_chunk::<HEADER>()?;
    let (message, rest) = messages.split_at_checked(HEADER + body_len(header).ok()?)?;
    *messages = rest;
    Some((message[0], &message[HEADER..]))
}

/// Whether a Parse message gives a parameter a type that is not built in. The text need not name it.
fn has_user_type(types: &[u8]) -> bool {
    let (oids, _) = types.get(2..).unwrap_or_default().as_chunks::<4>();
    oids.iter().any(|oid| u32::from_be_bytes(*oid) >= FIRST_USER_OID)
}

/// Reads the definitions in the background, from a replica that has replayed this change of the
/// catalogs. `now` is the worker's clock.
pub(crate) fn read(
    account: &Rc<Account>,
    mut server: Box<Server>,
    (source, change): (Source, Token),
    now: u64,
) {
    let (account, state) = (Rc::clone(account), account.writer_only());
    if !state.may_read() {
        return account.put(server);
    }
    state.is_reading.set(true);
    tokio::task::spawn_local(async move {
        let began = Instant::now();
        let names = match names(&mut server).await {
            Ok(names) => is_unchanged(&server, &source, change).await.then_some(names),
            Err(gone) => {
                tracing::info!(
                    database = %account.database,
                    "cannot read the definitions of a database; the writer answers its fresh \
                     reads: {}", gone.sentence()
                );
                None
            }
        };
        account.put(server);
        let in_vain = if names.is_some() { 0 } else { state.in_vain.get().saturating_add(1) };
        state.in_vain.set(in_vain);
        state.next_read.set(Some(Instant::now() + pause(began.elapsed(), in_vain)));
        state.is_reading.set(false);
        let Some(names) = names else { return };
        if state
            .known
            .borrow()
            .as_ref()
            .is_some_and(|(_, before)| before.volatile != names.volatile)
        {
            // The cache of functions is outdated, too.
            account.code_defined.set(Some(now));
        }
        state.known.replace(Some((change, names)));
    });
}

/// The time between two reads. Without it, a steady stream of DDL would keep a replica busy.
fn pause(took: Duration, in_vain: u32) -> Duration {
    let times = limits::DEFINITIONS_PAUSE_TIMES.saturating_mul(1 << in_vain.min(u32::BITS - 1));
    took.saturating_mul(times).min(limits::DEFINITIONS_PAUSE_MAX)
}

/// Whether the server's last answer shows no later change of the catalogs.
async fn is_unchanged(server: &Server, source: &Source, change: Token) -> bool {
    let Some(ceiling) = server.ceiling().filter(|ceiling| ceiling.term == change.term) else {
        return false;
    };
    let shown = timeout(limits::FLOOR_STREAM_WAIT, source.shows(ceiling.lsn)).await;
    shown.ok().flatten().is_some_and(|shown| shown.catalog_changed == Some(change.lsn))
}

async fn names(server: &mut Server) -> Result<Reach, Gone> {
    let calls = ask(server, CALLS).await?;
    let query = Bookmark::first(&calls, None).fill(DEFINITIONS);
    let answer = ask(server, &format!("{query} LIMIT {}", limits::DEFINITIONS_MAX)).await?;
    let rows = (0..answer.rows.len()).map(|row| definition(&answer, row));
    let all: Option<Vec<_>> = rows.collect();
    let Some(mut definitions) = all.filter(|all| all.len() < limits::DEFINITIONS_MAX) else {
        return Ok(Reach { all: Names::everything(), volatile: Names::everything() });
    };
    for word in names::clock_words() {
        definitions.push(word);
    }
    let all = Names::of(&definitions);
    definitions.retain(|(_, _, uses)| !matches!(uses, Uses::Clock));
    Ok(Reach { all, volatile: Names::of(&definitions) })
}

async fn ask(server: &mut Server, sql: &str) -> Result<Answer, Gone> {
    let answer = server.ask_catalog(sql.as_bytes()).await?;
    answer.failed().map_or(Ok(answer), |why| Err(Gone::Lost(why)))
}

fn definition(answer: &Answer, row: usize) -> Option<Definition<'_>> {
    let column = |column| answer.column(row, column).unwrap_or_default();
    Some((Kind::parse(column(0))?, column(1), Uses::parse(column(2), column(3))?))
}

//! Queries of the gateway's own that are sent before they are asked, to share one round trip.
//!
//! The code that asks stays the same. [`Server::ask`] takes the answer to the first such query with
//! the same text, and drops those before it. So answers keep the order of the questions, and a wrong
//! guess costs only time.

use std::rc::Rc;

use quorate_wire::backend::READY;
use quorate_wire::frame::{HEADER, body_len, put, put_cstr};

use super::{Answer, Gone, Server};
use crate::protocol::exchange::{Kind, Undo};
use crate::protocol::settings::Settings;

/// Bytes of a client's settings that are sent ahead. Nothing is read until all is written, so it
/// must fit into the sockets' buffers.
const SETTINGS_BYTES_MAX: usize = 8 * 1024;

/// A query whose answer has not been read.
pub(crate) struct Ahead {
    sql: Vec<u8>,
    /// The session's settings if it succeeds.
    applies: Option<Rc<Settings>>,
}

impl Server {
    /// Sends a query that changes nothing, together with the next request. Does nothing for a server
    /// on this host, where a wrong guess would cost more than a right one saves.
    pub(crate) fn send_ahead(&mut self, sql: Vec<u8>) {
        self.push_ahead(Ahead { sql, applies: None });
    }

    /// The same for a client's settings. If the server rejects one, it rolls back all.
    pub(crate) fn apply_ahead(&mut self, settings: &Rc<Settings>) {
        let sql = Settings::change(&self.applied, settings);
        if let Some(sql) = sql.filter(|sql| sql.len() <= SETTINGS_BYTES_MAX) {
            self.push_ahead(Ahead { sql: sql.into(), applies: Some(Rc::clone(settings)) });
        }
    }

    /// Whether such queries are under way. No client may use the connection then.
    pub(crate) fn is_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Reads the answers that nobody has asked for.
    pub(crate) async fn catch_up(&mut self) -> Result<(), Gone> {
        while let Some(sql) = self.ahead.back().map(|last| last.sql.clone()) {
            self.ask(&sql).await?;
        }
        Ok(())
    }

    fn push_ahead(&mut self, query: Ahead) {
        if !self.here {
            put(&mut self.end.out, b'Q', |out| put_cstr(out, &query.sql));
            self.unnamed = None;
            self.ahead.push_back(query);
        }
    }

    /// The answer to this query, if it was sent ahead.
    pub(super) async fn answer_ahead(&mut self, sql: &[u8]) -> Result<Option<Answer>, Gone> {
        while let Some(query) = self.ahead.pop_front() {
            self.exchange.sent(Kind::Query, true, Undo::Nothing);
            self.end.drain().await?;
            // The exchange would mix the rows of several answers.
            let len = self.first_answer_len().await?;
            let later = self.end.stash.split_off(len);
            let answer = self.settle().await?;
            self.end.stash.extend_from_slice(&later);
            if let Some(settings) = query.applies.filter(|_| answer.error.is_none()) {
                self.applied = settings;
            }
            if query.sql == sql {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }

    /// Reads until the stash has a ReadyForQuery, and returns where that ends.
    async fn first_answer_len(&mut self) -> Result<usize, Gone> {
        let mut len = 0;
        loop {
            while let Some(header) = self.end.stash[len..].first_chunk::<HEADER>() {
                let end = len + HEADER + body_len(header)?;
                if end > self.end.stash.len() {
                    break;
                }
                if header[0] == READY {
                    return Ok(end);
                }
                len = end;
            }
            if !matches!(self.step().await, Ok(false)) {
                // The server's last message may have the reason.
                self.take()?;
                return Err(Gone::Lost("the server closed the connection".to_owned()));
            }
        }
    }
}

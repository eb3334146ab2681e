//! A client's session: its transaction block, what its reads must see, and the state that follows
//! it from server to server.

pub(crate) mod history;
pub(crate) mod local_answers;
pub(crate) mod message_group;
pub(crate) mod outcome;
pub(crate) mod pacing;
pub(crate) mod planned_work;
pub(crate) mod sequences;
pub(crate) mod transaction_times;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use quorate_core::gateway::{Consistency, ReadFrom};
use quorate_core::{Lsn, NodeId};
use quorate_wire::backend::Status;

use crate::client::history::History;
use crate::client::message_group::Peeked;
use crate::client::pacing::Pacing;
use crate::client::planned_work::LastTransaction;
use crate::client::sequences::Values;
use crate::floors::Source;
use crate::metrics::route::{Because, Route};
use crate::net::buffered_socket::End;
use crate::pool::account::{Account, Spec};
use crate::pool::logins::Known;
use crate::protocol::dialect::Dialect;
use crate::protocol::holdback::Holdback;
use crate::protocol::partial_message::PartialMessage;
use crate::protocol::settings::{ENCODING, Settings};
use crate::protocol::statement_names::StatementNames;
use crate::read_options::{self, Directive, ReadOptions, consistency, milliseconds};
use crate::transaction::{Pin, TransactionState};
use crate::worker::handle::Handle;

/// A client's session.
pub(crate) struct Client {
    pub(crate) end: End,
    pub(crate) account: Rc<Account>,
    pub(crate) handle: Rc<Handle>,
    pub(crate) partial: PartialMessage,
    pub(crate) statements: StatementNames,
    pub(crate) settings: Rc<Settings>,
    /// The settings of its login, to which `RESET` returns.
    pub(crate) startup: Rc<Settings>,
    /// The settings and the parameters reported to the client at login.
    pub(crate) greeted: Rc<Known>,
    pub(crate) transaction: TransactionState,
    pub(crate) history: History,
    pub(crate) reads: ReadOptions,
    pub(crate) replica_read: ReplicaRead,
    pub(crate) dialect: Dialect,
    /// Its settings name a consistency level.
    names_level: bool,
    /// The pool's settings that `reads` was derived from.
    spec: Rc<Spec>,
    /// The server of the current transaction, and why.
    pub(crate) route: Cell<Route>,
    /// The beginning of its statement, to be logged if the transaction is slow.
    pub(crate) logged_text: Option<Box<[u8]>>,
    /// Set if it only reads: the hint that it gets with a rejected write.
    pub(crate) only_reads: Option<Arc<str>>,
    /// The same hint, if it uses the read-only port.
    by_port: Option<Arc<str>>,
    /// The gateway must read the catalog for this client when its series of DDL ends.
    pub(crate) defined_code: bool,
    /// Its transactions are serializable by default.
    pub(crate) serializable: bool,
    /// The last values that sequences gave it.
    pub(crate) values: Values,
    /// The gateway itself answered with an error: messages are ignored up to the next Sync, whose
    /// answer has this status.
    pub(crate) skipping: Option<Status>,
    /// Its transaction was lost with the server.
    pub(crate) lost: Option<Lost>,
    /// Its present read was cut off on the writer, where it may have committed a hidden write.
    pub(crate) repeats_read: bool,
    pub(crate) pacing: Pacing,
    pub(crate) last: LastTransaction,
    /// It is in a transaction block that no server has begun yet.
    pub(crate) deferred: Option<Box<DeferredBlock>>,
    pub(crate) holdback: Holdback,
    /// Cached findings about the current message group.
    pub(crate) peeked: Peeked,
}

/// What the routing has found out about a client's read on a replica.
#[derive(Default)]
pub(crate) struct ReplicaRead {
    /// For a fresh read on a replica: the writer whose floor that replica has replayed.
    pub(crate) floor_from: RefCell<Option<Source>>,
    /// For the same read: the last change of the system catalogs by which it was judged.
    pub(crate) judged_at: Cell<Option<Lsn>>,
    /// Why a replica has failed its current read, which therefore waits for no other replica.
    pub(crate) fallback: Cell<Option<Because>>,
    /// The replica that serves it and how late this is, in milliseconds, if the client must be
    /// warned of that.
    pub(crate) late: Cell<Option<(NodeId, u64)>>,
    /// When it was last warned.
    pub(crate) warned: Option<u64>,
}

/// The state of a client whose transaction block was lost with the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lost {
    /// The client has yet to get this error.
    Unreported(quorate_wire::backend::Report),
    /// The client got this error, but may have ignored it. An attempt to commit gets it again.
    Reported(quorate_wire::backend::Report),
    /// The transaction was an implicit one. The client's next request gets this error, which ends it.
    Implicit(quorate_wire::backend::Report),
    /// The client's own statement has failed on a replica, and the block ends as on PostgreSQL.
    Failed {
        /// The statement that began the block, whose modes `AND CHAIN` keeps.
        begin: Vec<u8>,
    },
}

/// See `session/deferred_block.rs`.
pub(crate) struct DeferredBlock {
    /// The client's statement that began it.
    pub(crate) begin: Vec<u8>,
    /// A replica has answered a query of it.
    pub(crate) has_read: bool,
}

impl Client {
    pub(crate) fn new(
        end: End,
        account: Rc<Account>,
        handle: Rc<Handle>,
        greeted: Rc<Known>,
        by_port: Option<Arc<str>>,
    ) -> Self {
        let startup = Rc::clone(&greeted.settings);
        let spec = account.spec();
        let mut client = Self {
            only_reads: by_port.clone().or_else(|| spec.only_reads.clone()),
            by_port,
            spec,
            end,
            handle,
            partial: PartialMessage::default(),
            statements: StatementNames::default(),
            defined_code: false,
            settings: Rc::clone(&startup),
            startup,
            greeted,
            transaction: TransactionState::default(),
            reads: ReadOptions {
                consistency: Consistency::default(),
                read_from: ReadFrom::default(),
                max_staleness_ms: 0,
                sticky: None,
                when_full: false,
            },
            history: History::default(),
            replica_read: ReplicaRead::default(),
            dialect: Dialect::new(None, None),
            names_level: false,
            route: Cell::new(Route::Replica),
            last: LastTransaction::default(),
            logged_text: None,
            serializable: false,
            values: Values::default(),
            skipping: None,
            lost: None,
            repeats_read: false,
            pacing: Pacing::default(),
            deferred: None,
            holdback: Holdback::default(),
            peeked: Peeked::default(),
            account,
        };
        client.read_settings();
        client
    }

    /// Applies the settings that concern the gateway.
    pub(crate) fn read_settings(&mut self) {
        let spec = &self.spec;
        let text = |name: &[u8]| {
            // After a reset, a custom setting without a default is empty.
            let own = self.settings.get(name).filter(|value| !value.is_empty());
            std::str::from_utf8(own.or_else(|| spec.set.get(name))?).ok()
        };
        // An unknown level counts as the strictest one.
        let level = |word| consistency(word).unwrap_or(Consistency::Strong);
        let own = text(b"quorate.read_from").filter(|_| spec.only_reads.is_none());
        let own = own.and_then(ReadFrom::from_word);
        let asks = self.by_port.is_some() || own.is_some_and(|from| from != ReadFrom::Writer);
        let named = text(b"quorate.consistency").map(level);
        self.reads.read_from = own.unwrap_or(spec.read_from);
        let otherwise = if asks { self.level_on_replicas() } else { spec.consistency };
        self.names_level = named.is_some();
        self.reads.consistency = named.unwrap_or(otherwise);
        self.reads.max_staleness_ms =
            text(b"quorate.max_staleness").and_then(milliseconds).unwrap_or(spec.max_staleness_ms);
        self.reads.sticky = text(b"quorate.sticky_key").filter(|k| !k.is_empty()).map(hash);
        self.reads.when_full = text(read_options::WRITES_WHEN_FULL.as_bytes())
            .and_then(read_options::flag)
            == Some(true);
        self.dialect = Dialect::new(text(b"standard_conforming_strings"), text(b"client_encoding"));
        // `ALTER ROLE` keeps the spelling.
        self.serializable = text(b"default_transaction_isolation")
            .is_some_and(|level| level.eq_ignore_ascii_case("serializable"));
    }

    /// The level if the client asks for replicas and names none. `fresh` needs the writer to answer
    /// in their place, so it ends for a client that a port, a rule or a node role keeps off it.
    fn level_on_replicas(&self) -> Consistency {
        let takes_any = self.reads.read_from == ReadFrom::Replica && !self.is_kept_off_writer();
        let has_writer = self.by_port.is_none() && (takes_any || !self.reads.spares_writer());
        match self.spec.consistency {
            Consistency::Fresh if has_writer => Consistency::Fresh,
            _ => self.spec.on_replicas,
        }
    }

    /// Whether the settings were last applied with this configuration of the pool.
    pub(crate) fn is_up_to_date(&self, spec: &Rc<Spec>) -> bool {
        Rc::ptr_eq(&self.spec, spec)
    }

    /// Applies a new configuration of the pool. Only between servers: what a client may do on one
    /// server does not change.
    pub(crate) fn follow(&mut self, spec: Rc<Spec>) {
        self.only_reads = self.by_port.clone().or_else(|| spec.only_reads.clone());
        self.spec = spec;
        self.read_settings();
    }

    /// The encoding of its texts.
    pub(crate) fn encoding(&self) -> Option<Box<[u8]>> {
        let own = self.settings.get(ENCODING);
        own.map(Box::from).or_else(|| self.greeted.reported.get(ENCODING).cloned())
    }

    /// Applies the comment of a statement, such as `/* quorate: replica */`.
    pub(crate) fn asks(&mut self, directive: Directive) {
        self.reads = self.asked_with(self.reads, directive);
        if directive.asks_for_replicas() && !self.names_level {
            self.reads.consistency = self.level_on_replicas();
        }
    }

    /// Combines what the settings ask of reads with such a comment.
    pub(crate) fn asked_with(&self, asked: ReadOptions, directive: Directive) -> ReadOptions {
        let read_from = self.spec.only_reads.is_some().then_some(asked.read_from);
        let asked = directive.over(asked);
        ReadOptions { read_from: read_from.unwrap_or(asked.read_from), ..asked }
    }

    /// Whether a rule for its role keeps it off the writer, whatever it asks for.
    pub(crate) fn is_kept_off_writer(&self) -> bool {
        self.spec.only_reads.is_some() && self.reads.spares_writer()
    }

    /// Identifies what the meaning of a text depends on: role, database, settings and definitions.
    pub(crate) fn mark(&self) -> u64 {
        let account = Rc::as_ptr(&self.account).addr() as u64;
        self.settings.mark() ^ self.account.version.get() ^ account.rotate_left(32)
    }

    pub(crate) fn pin(&self, why: Pin) {
        self.handle.unlisted.update(|state| state.max(why.unlisted()));
        if matches!(self.handle.pin.get(), None | Some(Pin::Session)) {
            self.handle.pin.set(Some(why));
        }
    }

    /// Lets the client change its server again.
    pub(crate) fn unpin(&self) {
        self.handle.pin.set(None);
        self.handle.unlisted.take();
    }

    pub(crate) fn is_pinned(&self) -> bool {
        self.handle.pin.get().is_some()
    }
}

/// FNV-1a: the same on every node, so every gateway chooses the same replica for a key.
fn hash(key: &str) -> u64 {
    let step = |h: u64, b: u8| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3);
    key.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// The ReadyForQuery message outside of a block.
const READY_IDLE: &[u8] = b"Z\0\0\0\x05I";

impl DeferredBlock {
    /// Gives a replica's complete answer the status of this block. False if it has no such end.
    pub(crate) fn adopt(&mut self, answer: &mut [u8], has_failed: bool) -> bool {
        let is_complete = answer.ends_with(READY_IDLE);
        if let Some(status) = answer.last_mut().filter(|_| is_complete) {
            *status = if has_failed { b'E' } else { b'T' };
            self.has_read = true;
        }
        is_complete
    }
}

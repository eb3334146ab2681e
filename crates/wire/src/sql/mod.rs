//! Classifies a query string for the gateway: whether it needs the writer, how it changes the
//! transaction, and which state it may leave in the session.
//!
//! The lexer is as exact as PostgreSQL's. A shallow recogniser reads the head of each statement,
//! and searches its body only for what decides: locking clauses, `INTO`, statements inside `WITH`,
//! function calls, and views about one server. This is no parser, and accepts much that PostgreSQL
//! rejects.
//!
//! Classification allocates and copies nothing, except the name in `SET LOCAL` if its spelling
//! differs from PostgreSQL's. It takes linear time.
//!
//! Invariant: a statement that is not understood needs the writer.
//!
//! # Limits
//!
//! Operators, casts, views, column defaults, triggers and `row.function` notation are not examined.
//! If they write, a standby rejects the statement with 25006. Session state that such code leaves
//! is not detected. Neither is the effect of expressions in `ALTER` or `CREATE INDEX`, nor that of
//! a `search_path` with `pg_temp` in a parameter of `set_config`.

use std::fmt;

pub use set::{Name, Reset, Set, SetScope, Show};
pub use shapes::Shapes;
pub use statements::{Piece, Statement, statements};
pub use verb::{Close, CopyKind, Deallocate, Discard, Isolation, Modes, Verb};

mod bytes;
mod calls;
mod catalog;
mod copy;
mod head;
mod keyword;
mod lexer;
mod scan;
mod set;
mod shapes;
mod statements;
mod verb;
mod walk;
mod words;

/// Words that PostgreSQL reads as the present time or day in a constant or a parameter.
pub const TIME_CONSTANTS: [&[u8]; 4] = [b"now", b"today", b"tomorrow", b"yesterday"];

/// Settings of the classification.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The session's `standard_conforming_strings`. If it is off, `\` is an escape character in
    /// plain strings.
    pub standard_strings: bool,
    /// Whether the text is complete. An incomplete text needs the writer and may do anything. This
    /// must also be `false` if `client_encoding` may have ASCII bytes inside characters (SJIS,
    /// BIG5, GBK, UHC, GB18030, JOHAB), because such text cannot be read byte by byte.
    pub whole: bool,
    /// Knowledge about functions outside `pg_catalog`, and about relations that call functions.
    pub functions: &'a dyn Functions,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self { standard_strings: true, whole: true, functions: &NoFunctions }
    }
}

/// Knowledge about functions and procedures of users and extensions.
pub trait Functions {
    /// The effects of the functions called `name` in any schema except `pg_catalog`.
    ///
    /// `name` is as in `pg_proc.proname`: without its schema, and folded unless it was quoted. The
    /// names of built-in functions are looked up, too, because an overload with other arguments may
    /// exist.
    fn knowledge(&self, name: &[u8]) -> Knowledge;

    /// Whether a query of a relation called `name` in any schema, as in `pg_class.relname`, calls a
    /// function that needs the writer.
    fn are_behind(&self, _name: &[u8]) -> bool {
        false
    }

    /// Whether any such relation exists.
    fn are_behind_some(&self) -> bool {
        false
    }

    /// Whether a sequence called `name` exists in any schema. A standby shows a later value of a
    /// sequence than the last one that the writer returned.
    fn is_sequence(&self, _name: &[u8]) -> bool {
        false
    }
}

/// The effects of the functions of a name; the worst of all overloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Knowledge {
    /// No such function is known. It needs the writer and may leave any state in the session,
    /// unless `pg_catalog` has a function of this name.
    Unknown,
    /// No overload is volatile: it may run on a replica.
    Stable,
    /// It needs the writer, and leaves no state in the session.
    Volatile,
    /// It needs the writer, and may leave state in the session.
    Suspect,
}

/// Knows no function.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFunctions;

impl Functions for NoFunctions {
    fn knowledge(&self, _: &[u8]) -> Knowledge {
        Knowledge::Unknown
    }
}

/// A range of bytes of the query string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// First byte.
    pub start: u32,
    /// One past the last byte.
    pub end: u32,
}

impl Span {
    /// The bytes of this range.
    pub fn of<'a>(&self, sql: &'a [u8]) -> &'a [u8] {
        &sql[self.start as usize..self.end as usize]
    }
}

/// The classification of a query string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Script {
    /// The number of statements, without empty ones.
    pub statements: u32,
    /// The kind of the first statement.
    pub first: Verb,
    /// Which server can run the whole string.
    pub access: Access,
    /// The first thing found that needs the writer.
    pub because: Why,
    /// Whether a statement may end a transaction block.
    pub ends: bool,
    /// Whether a statement begins a transaction block.
    pub begins: bool,
    /// Whether the last statement that certainly begins or ends a block begins one. `None` without
    /// such a statement.
    pub opens: Option<bool>,
    /// Whether a statement may have an effect outside its session, or needs the writer for another
    /// reason than removing session state.
    pub changes: bool,
    /// The state that the string may leave in the session, or remove from it.
    pub leaves: Leaves,
    /// Whether the string names `set_config` in a call.
    pub configures: bool,
    /// Whether the string may change a setting whose name neither it nor a parameter spells out: by
    /// a computed name, by SQL that it puts together, or in a part that cannot be read.
    pub sets_unseen: bool,
    /// Whether the string names `currval` or `lastval` in a call, and nothing that changes their
    /// result.
    pub recalls: bool,
    /// Whether the string names a function or a view that takes or returns the IDs of server
    /// processes, such as `pg_cancel_backend` or `pg_stat_activity`.
    pub names_processes: bool,
    /// Whether the classification depends on values in the string's literals.
    pub by_values: bool,
    /// Whether a statement may return rows.
    pub returns_rows: bool,
    /// A hash that is the same for strings that differ only in literals, parameters, comments,
    /// spacing or case.
    pub fingerprint: u64,
    /// The trimmed text of a comment `/* quorate: ... */` before or inside the first statement.
    pub directive: Option<Span>,
    /// Whether such a comment applies only to a part of the string. This is so if there are several
    /// comments, or several statements that do not begin with `BEGIN`.
    pub in_part: bool,
}

/// Which server can run a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A replica can. This includes statements that run where their transaction does, such as
    /// `SAVEPOINT`, `FETCH` and `SET LOCAL`.
    Read,
    /// Only the writer.
    Write,
}

/// Why the writer is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Why {
    /// The writer is not needed.
    None,
    /// The text is incomplete.
    NotWhole,
    /// A string, comment or parenthesis has no end, or a byte begins no token.
    Unlexable,
    /// Deeper nesting than [`crate::limits::SQL_DEPTH_MAX`].
    TooDeep,
    /// An unknown statement.
    UnknownStatement,
    /// This kind of statement, such as `INSERT`, always needs the writer.
    Keyword,
    /// `FOR UPDATE`, `FOR NO KEY UPDATE`, `FOR SHARE` or `FOR KEY SHARE`.
    RowLock,
    /// A call of a function that is not known to be safe on a replica.
    Function,
    /// A sequence, or a view or table that calls a function not known to be safe on a replica.
    View,
    /// `SELECT ... INTO`.
    SelectInto,
    /// `INSERT`, `UPDATE`, `DELETE` or `MERGE` inside or after `WITH`.
    DataModifyingCte,
    /// `EXPLAIN` of something that needs the writer.
    Explain,
    /// A view or table whose content is about one server or one session.
    SystemView,
    /// A name written as `U&"..."`, which could stand for any name.
    EscapedName,
    /// A setting whose value is about one server.
    ServerSetting,
    /// The beginning or end of a transaction block that is not `READ ONLY`, or a mode that a
    /// standby does not have.
    Transaction,
    /// A change of the session: `SET`, `LISTEN`, `PREPARE`, `WITH HOLD` and the like.
    Session,
}

/// The state that a string may leave in the session or remove from it. A set of bits.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Leaves(u16);

impl Leaves {
    /// Nothing.
    pub const NONE: Self = Self(0);
    /// A setting: `SET`, `RESET`, `set_config` that is not local, session characteristics, role.
    pub const SETTING: Self = Self(1);
    /// A setting by `set_config` whose name is not a plain literal.
    pub const UNKNOWN_SETTING: Self = Self(1 << 1);
    /// A temporary object.
    pub const TEMP: Self = Self(1 << 2);
    /// An advisory lock of the session.
    pub const ADVISORY: Self = Self(1 << 3);
    /// `LISTEN`.
    pub const LISTEN: Self = Self(1 << 4);
    /// A cursor `WITH HOLD`.
    pub const HOLD: Self = Self(1 << 5);
    /// A prepared statement of SQL, or its use by `EXECUTE`.
    pub const PREPARED: Self = Self(1 << 6);
    /// State that ends only with the session: a library, a replication origin, a backup, a
    /// temporary slot.
    pub const LASTING: Self = Self(1 << 7);
    /// Any state: from an unknown function, `DO`, or text that cannot be read.
    pub const UNKNOWN: Self = Self(1 << 8);
    /// The last value of a sequence, which `currval` and `lastval` return. An `INSERT` with a
    /// default may leave one undetected.
    pub const SEQUENCE: Self = Self(1 << 9);
    /// `DISCARD ALL`.
    pub const CLEARS_ALL: Self = Self(1 << 10);
    /// `RESET ALL`.
    pub const CLEARS_SETTINGS: Self = Self(1 << 11);
    /// `DISCARD TEMP`.
    pub const CLEARS_TEMP: Self = Self(1 << 12);
    /// `DEALLOCATE`.
    pub const CLEARS_PREPARED: Self = Self(1 << 13);
    /// `UNLISTEN` or `CLOSE`.
    pub const CLEARS_LISTEN_OR_HOLD: Self = Self(1 << 14);
    /// `pg_advisory_unlock` and kin.
    pub const CLEARS_ADVISORY: Self = Self(1 << 15);

    const NAMES: [(Self, &'static str); 16] = [
        (Self::SETTING, "setting"),
        (Self::UNKNOWN_SETTING, "unknown-setting"),
        (Self::TEMP, "temp"),
        (Self::ADVISORY, "advisory"),
        (Self::LISTEN, "listen"),
        (Self::HOLD, "hold"),
        (Self::PREPARED, "prepared"),
        (Self::LASTING, "lasting"),
        (Self::UNKNOWN, "unknown"),
        (Self::SEQUENCE, "sequence"),
        (Self::CLEARS_ALL, "clears-all"),
        (Self::CLEARS_SETTINGS, "clears-settings"),
        (Self::CLEARS_TEMP, "clears-temp"),
        (Self::CLEARS_PREPARED, "clears-prepared"),
        (Self::CLEARS_LISTEN_OR_HOLD, "clears-listen-or-hold"),
        (Self::CLEARS_ADVISORY, "clears-advisory"),
    ];

    /// The union of both sets.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether the sets overlap.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether it is empty.
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Debug for Leaves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut between = "";
        for (bit, name) in Self::NAMES {
            if self.has(bit) {
                write!(f, "{between}{name}")?;
                between = "|";
            }
        }
        if self.is_none() { f.write_str("none") } else { Ok(()) }
    }
}

/// Classifies `sql`. This never fails: text that cannot be read needs the writer and may do
/// anything.
pub fn classify(sql: &[u8], options: &Options<'_>) -> Script {
    scan::Scan::new(sql, options).run()
}

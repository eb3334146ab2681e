//! Searches a statement's body for everything that makes it more than a read.

use super::{
    Leaves, Why, bytes,
    calls::Folded,
    catalog,
    keyword::Keyword,
    lexer::{Kind, Token},
    scan::Scan,
};
use crate::limits;

/// The kind of text that is searched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// A query: every function call counts.
    Query,
    /// The body of `INSERT`, `UPDATE`, `DELETE` or `MERGE`. Function calls count, and some words
    /// are syntax that are names in a query.
    Change,
    /// Any other statement. A name before `(` is rarely a function that runs now.
    Utility,
    /// The end of `COPY`: options, then perhaps a condition, whose function calls count.
    Options,
    /// `CREATE FUNCTION` or `CREATE PROCEDURE`: like `Utility`, but a body in SQL may follow.
    Routine,
}

/// Where the search ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// At the end of the statement.
    End,
    /// After the closing parenthesis of the open one.
    Close,
}

/// The state of a search.
pub(super) struct Walk {
    pub(super) mode: Mode,
    /// The previous token.
    pub(super) last: Token,
    /// The token before the name that ends with `last`.
    pub(super) before: Token,
    /// The first part of that name, and the number of its parts.
    pub(super) first: Token,
    pub(super) parts: u32,
    /// Whether an operand ended right before the name, which is then no function.
    pub(super) after_operand: bool,
    /// One bit for each open parenthesis, the innermost lowest: whether it followed `ON`,
    /// `OPERATOR` or `WITH`. An expression may begin after such a parenthesis.
    after_keyword: u128,
    /// Whether the last closed parenthesis was such a one.
    closed_after_keyword: bool,
    /// One bit for each open parenthesis: whether it contains definitions of common table
    /// expressions.
    with: u128,
    /// Whether the last name may be a view about this server. It is none if `(` follows.
    suspect: bool,
    /// Whether `RETURNING` was found.
    returning: bool,
    /// Whether the statement after `WITH` changes rows.
    changes: bool,
}

/// The result of a search, in addition to its changes of the script.
#[derive(Debug, Clone, Copy)]
pub(super) struct Walked {
    /// Whether the statement may return rows.
    pub(super) rows: bool,
}

impl Walk {
    fn new(mode: Mode) -> Self {
        Self {
            mode,
            last: Token::NONE,
            before: Token::NONE,
            first: Token::NONE,
            parts: 0,
            after_operand: false,
            after_keyword: 0,
            closed_after_keyword: false,
            with: 0,
            suspect: false,
            returning: false,
            changes: mode == Mode::Change,
        }
    }

    /// Whether the last token certainly ends an operand, after which no function name can follow.
    fn at_operand_end(&self) -> bool {
        match self.last.kind {
            Kind::Word => self.last.keyword == Keyword::Plain,
            Kind::Quoted | Kind::Literal | Kind::Param | Kind::CloseBracket => true,
            Kind::Close => !self.closed_after_keyword,
            _ => false,
        }
    }

    /// Whether the name before `(` is that of a common table expression.
    pub(super) fn names_with(&self) -> bool {
        self.with & 1 != 0
            && (matches!(self.before.keyword, Keyword::With | Keyword::Recursive)
                || self.before.kind == Kind::Comma)
    }
}

impl Scan<'_> {
    /// Searches to the end of the statement or of the parenthesis.
    pub(super) fn walk(&mut self, mode: Mode, until: Until) -> Walked {
        self.walk_from(Walk::new(mode), until)
    }

    /// Searches the rest of a statement whose first token was taken.
    pub(super) fn walk_after(&mut self, first: Token, mode: Mode) -> Walked {
        let mut walk = Walk::new(mode);
        if first.kind == Kind::Open {
            self.depth = 1;
            walk.after_keyword = 0;
        } else if first.keyword == Keyword::With {
            walk.with = 1;
        }
        walk.last = first;
        self.walk_from(walk, Until::End)
    }

    fn walk_from(&mut self, mut walk: Walk, until: Until) -> Walked {
        loop {
            let mut token = self.take();
            if walk.suspect && token.kind != Kind::Open {
                walk.suspect = false;
                self.write(Why::SystemView);
            }
            match token.kind {
                Kind::Word => self.word(&mut walk, &mut token),
                Kind::Quoted => {
                    self.begin_name(&mut walk, token);
                    self.check_escapes(token);
                }
                Kind::Open => self.open(&mut walk),
                Kind::Close => {
                    if !self.close(&mut walk) {
                        break;
                    }
                    if until == Until::Close && self.depth == 0 {
                        break;
                    }
                }
                Kind::End | Kind::Bad => break,
                Kind::Semicolon if self.depth == 0 && !self.atomic => break,
                _ => {}
            }
            walk.last = token;
        }
        Walked { rows: walk.returning || !walk.changes }
    }

    #[inline(always)]
    fn word(&mut self, walk: &mut Walk, token: &mut Token) {
        // After a dot or `AS` any key word is a name, except in `AS (` and `AS NOT MATERIALIZED (`.
        let named = walk.last.kind == Kind::Dot
            || (walk.last.keyword == Keyword::As && self.names_follow_as(walk));
        if named {
            token.keyword = Keyword::Plain;
        }
        self.begin_name(walk, *token);
        if token.keyword != Keyword::Plain {
            self.keyword(walk, *token);
        }
    }

    /// Whether a name follows `AS`. In `CREATE TABLE ... AS` a query does.
    fn names_follow_as(&self, walk: &Walk) -> bool {
        matches!(walk.mode, Mode::Query | Mode::Change) || self.atomic || self.depth > 0
    }

    /// Records the start or the next part of a name.
    #[inline(always)]
    fn begin_name(&mut self, walk: &mut Walk, token: Token) {
        if walk.last.kind == Kind::Dot && walk.parts > 0 {
            walk.parts += 1;
        } else {
            walk.after_operand = walk.at_operand_end();
            walk.before = walk.last;
            walk.first = token;
            walk.parts = 1;
        }
        if self.relations && matches!(walk.mode, Mode::Query | Mode::Change) {
            self.check_behind(token);
        }
        // Columns may have the name of a sequence, so only relations are checked.
        let is_join = || {
            walk.before.keyword == Keyword::Free
                && walk.before.text(self.sql).eq_ignore_ascii_case(b"join")
        };
        if matches!(walk.before.keyword, Keyword::From | Keyword::Table) || is_join() {
            self.check_sequence(token);
        }
        if token.keyword == Keyword::Plain && self.is_local(token) {
            walk.suspect = matches!(walk.mode, Mode::Query | Mode::Change);
            let is = |view| folded_prefix(token.text(self.sql), view);
            self.script.names_processes |=
                walk.suspect && (is(b"pg_stat_activity") || is(b"pg_locks"));
            // Writing to the view `pg_settings` changes settings.
            let settings = folded_prefix(token.text(self.sql), b"pg_settings");
            if settings && (walk.mode == Mode::Change || walk.changes) {
                self.leave(Leaves::UNKNOWN_SETTING);
                self.script.sets_unseen = true;
            }
            let temporary = folded_prefix(token.text(self.sql), b"pg_temp");
            if temporary && matches!(walk.mode, Mode::Utility | Mode::Routine) {
                self.leave(Leaves::TEMP);
            }
        }
    }

    /// Whether a name begins with `pg_` and may be a relation whose content differs between
    /// servers.
    #[inline(always)]
    fn is_local(&self, token: Token) -> bool {
        let text = token.text(self.sql);
        // Few names begin like this.
        if !matches!(text.first(), Some(b'p' | b'P' | b'"')) || !folded_prefix(text, b"pg_") {
            return false;
        }
        let name = text.strip_prefix(b"\"").map_or(text, |t| t.strip_suffix(b"\"").unwrap_or(t));
        !catalog::is_replicated(bytes::hash_folded(name, 0, name.len()), name)
    }

    /// A name with Unicode escapes could stand for any name.
    fn check_escapes(&mut self, token: Token) {
        if token.kind == Kind::Quoted && token.text(self.sql).first() != Some(&b'"') {
            self.write(Why::EscapedName);
            self.script.sets_unseen = true;
            self.leave(Leaves::UNKNOWN);
        }
    }

    /// Marks the string as needing the writer if the name is that of a relation that calls such a
    /// function. Other objects of this name count, too.
    #[cold]
    fn check_behind(&mut self, token: Token) {
        let name = Folded::of(token, self.sql);
        if name.is_some_and(|name| self.functions.are_behind(name.as_bytes())) {
            self.write(Why::View);
        }
    }

    fn check_sequence(&mut self, token: Token) {
        let name = Folded::of(token, self.sql);
        if name.is_some_and(|name| self.functions.is_sequence(name.as_bytes())) {
            self.write(Why::View);
        }
    }

    /// Marks the string as needing the writer if the relation is about one server, or calls a
    /// function that needs the writer.
    pub(super) fn check_relation(&mut self, token: Token) {
        self.check_escapes(token);
        self.check_sequence(token);
        if self.relations {
            self.check_behind(token);
        }
        if self.is_local(token) {
            self.write(Why::SystemView);
        }
    }

    fn open(&mut self, walk: &mut Walk) {
        walk.suspect = false;
        if walk.last.is_name() {
            self.maybe_call(walk);
        }
        // In `WITH x AS (...) (SELECT ...)` the definitions end here.
        if walk.last.kind == Kind::Close {
            walk.with &= !1;
        }
        if self.depth >= limits::SQL_DEPTH_MAX {
            self.give_up(Why::TooDeep);
            return;
        }
        self.depth += 1;
        let after_keyword =
            matches!(walk.last.keyword, Keyword::On | Keyword::Operator | Keyword::With);
        walk.after_keyword = (walk.after_keyword << 1) | u128::from(after_keyword);
        walk.with <<= 1;
        self.enter_query(walk, Keyword::Plain, Kind::Open);
    }

    fn close(&mut self, walk: &mut Walk) -> bool {
        if self.depth == 0 {
            self.give_up(Why::Unlexable);
            return false;
        }
        self.depth -= 1;
        walk.closed_after_keyword = walk.after_keyword & 1 != 0;
        walk.after_keyword >>= 1;
        walk.with >>= 1;
        true
    }

    fn keyword(&mut self, walk: &mut Walk, token: Token) {
        let after_for = walk.last.keyword == Keyword::For;
        match token.keyword {
            Keyword::With => {
                if matches!(walk.last.kind, Kind::End | Kind::Open) {
                    walk.with |= 1;
                }
                self.enter_query(walk, Keyword::With, Kind::Word);
            }
            Keyword::Select | Keyword::Values | Keyword::Table | Keyword::Execute => {
                walk.with &= !1;
                self.enter_query(walk, token.keyword, Kind::Word);
            }
            Keyword::Update | Keyword::Share | Keyword::No | Keyword::Key if after_for => {
                self.write(Why::RowLock);
            }
            // These statements never continue with a parenthesis, but a function may have such a
            // name.
            Keyword::Insert | Keyword::Update | Keyword::Delete | Keyword::Merge
                if self.peek().kind != Kind::Open =>
            {
                self.changes(walk);
            }
            // `ORDER` never occurs between definitions of common table expressions.
            Keyword::Order => walk.with &= !1,
            Keyword::Into => self.into(walk),
            Keyword::Returning if self.depth == 0 => walk.returning = true,
            Keyword::Where if walk.mode == Mode::Options => walk.mode = Mode::Query,
            Keyword::Temp | Keyword::Temporary if walk.last.keyword == Keyword::Create => {
                self.leave(Leaves::TEMP);
            }
            Keyword::Atomic | Keyword::End if walk.mode == Mode::Routine => {
                self.routine_body(walk, token);
            }
            _ => {}
        }
    }

    /// Handles a statement that changes rows, inside another statement or after `WITH`.
    fn changes(&mut self, walk: &mut Walk) {
        if !matches!(walk.mode, Mode::Query | Mode::Change) {
            return;
        }
        self.write(Why::DataModifyingCte);
        if walk.with & 1 != 0 && self.depth == 0 && walk.last.kind == Kind::Close {
            walk.changes = true;
        }
        walk.with &= !1;
    }

    fn into(&mut self, walk: &Walk) {
        if matches!(walk.last.keyword, Keyword::Insert | Keyword::Merge) {
            return;
        }
        self.write(Why::SelectInto);
        let next = self.peek();
        let temporary = matches!(
            next.keyword,
            Keyword::Temp | Keyword::Temporary | Keyword::Local | Keyword::Global
        );
        if temporary || folded_prefix(next.text(self.sql), b"pg_temp") {
            self.leave(Leaves::TEMP);
        }
    }

    /// From here on, function calls count: PostgreSQL runs the query of `CREATE TABLE ... AS`.
    fn enter_query(&mut self, walk: &mut Walk, keyword: Keyword, kind: Kind) {
        if walk.mode != Mode::Utility || walk.last.keyword != Keyword::As {
            return;
        }
        if self.depth == u32::from(kind == Kind::Open) {
            walk.mode = Mode::Query;
            if keyword == Keyword::Execute {
                self.leave(Leaves::PREPARED);
            }
            if keyword == Keyword::With {
                walk.with |= 1;
            }
        }
    }

    /// Finds the body between `BEGIN ATOMIC` and `END`, whose statements end in semicolons. No
    /// statement there begins with `END`, so an `END` after a semicolon ends the body.
    fn routine_body(&mut self, walk: &Walk, token: Token) {
        if token.keyword == Keyword::Atomic {
            self.atomic |= self.depth == 0 && walk.last.keyword == Keyword::Begin;
        } else if self.depth == 0
            && (walk.last.kind == Kind::Semicolon || walk.last.keyword == Keyword::Atomic)
        {
            self.atomic = false;
        }
    }
}

/// Whether a name, quoted or not, begins with `prefix`, ignoring case.
#[inline(always)]
fn folded_prefix(text: &[u8], prefix: &[u8]) -> bool {
    let text = text.strip_prefix(b"\"").unwrap_or(text);
    text.get(..prefix.len()).is_some_and(|t| t.eq_ignore_ascii_case(prefix))
}

//! Function calls: detects which names before `(` are calls, and the effects of the functions.

use super::{
    Knowledge, Leaves, Why, bytes,
    catalog::{self, Builtin},
    keyword::Keyword,
    lexer::{Kind, Token},
    scan::Scan,
    set,
    walk::{Mode, Walk},
};
use crate::limits;

/// A name as PostgreSQL's catalog has it, without quotes and folded.
pub(super) struct Folded {
    bytes: [u8; limits::SQL_NAME_MAX],
    len: usize,
}

impl Folded {
    /// Reads a name. `None` if it is too long or has Unicode escapes.
    pub(super) fn of(token: Token, sql: &[u8]) -> Option<Self> {
        let text = token.text(sql);
        let mut name = Self { bytes: [0; limits::SQL_NAME_MAX], len: 0 };
        let mut put = |b| {
            if let Some(place) = name.bytes.get_mut(name.len) {
                *place = b;
            }
            name.len += 1;
        };
        match token.kind {
            Kind::Quoted if text.first() != Some(&b'"') => return None,
            Kind::Quoted => set::unquote(text, &mut put),
            _ => text.iter().for_each(|b| put(b.to_ascii_lowercase())),
        }
        (name.len <= limits::SQL_NAME_MAX).then_some(name)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The schema in which PostgreSQL looks for a function.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Schema {
    /// The search path, which begins with `pg_catalog` unless it names that schema later.
    Path,
    Catalog,
    Other,
}

impl Scan<'_> {
    /// Handles a name before `(`.
    pub(super) fn maybe_call(&mut self, walk: &Walk) {
        if self.is_call(walk) {
            self.call(walk);
        }
    }

    /// Whether grammar allows a call here. Doubtful cases count as calls.
    fn is_call(&self, walk: &Walk) -> bool {
        let before = walk.before;
        // These are column lists, types with a modifier, sampling methods and prepared statements.
        if walk.after_operand
            || before.kind == Kind::Cast
            || matches!(
                before.keyword,
                Keyword::As
                    | Keyword::Into
                    | Keyword::Tablesample
                    | Keyword::Ordinality
                    | Keyword::Execute
            )
            || walk.names_with()
        {
            return false;
        }
        match walk.last.keyword {
            keyword if !keyword.is_free() => false,
            Keyword::By => {
                !matches!(before.keyword, Keyword::Order | Keyword::Group | Keyword::Partition)
            }
            Keyword::Sets => before.keyword != Keyword::Grouping,
            Keyword::Varying => {
                !matches!(before.keyword, Keyword::Character | Keyword::Char | Keyword::Bit)
            }
            Keyword::Zone => before.keyword != Keyword::Time,
            Keyword::First | Keyword::Next => before.keyword != Keyword::Fetch,
            Keyword::Over => before.keyword != Keyword::Nulls,
            Keyword::Set => before.keyword != Keyword::Update,
            _ => true,
        }
    }

    fn call(&mut self, walk: &Walk) {
        let schema = match walk.parts {
            1 => Schema::Path,
            2 if is_catalog(walk.first, self.sql) => Schema::Catalog,
            _ => Schema::Other,
        };
        // The lexer has already hashed the word, unless it is quoted.
        let Some(name) = Folded::of(walk.last, self.sql) else {
            return self.unknown_call(walk);
        };
        let name = name.as_bytes();
        let known = match schema {
            Schema::Catalog => Knowledge::Unknown,
            Schema::Path | Schema::Other => self.functions.knowledge(name),
        };
        match known {
            Knowledge::Suspect => self.suspect_call(),
            Knowledge::Volatile => self.write(Why::Function),
            Knowledge::Stable | Knowledge::Unknown => {}
        }
        if schema == Schema::Other {
            if known == Knowledge::Unknown {
                self.unknown_call(walk);
            }
            return;
        }
        let hash = match walk.last.kind {
            Kind::Word => walk.last.hash,
            _ => bytes::hash_folded(name, 0, name.len()),
        };
        match catalog::function(hash, name) {
            // The table ignores case, but a quoted name with capitals is another function.
            Some(_) if name.iter().any(u8::is_ascii_uppercase) => self.unknown_call(walk),
            Some(Builtin::Replica) => {}
            Some(Builtin::Writer) => {
                self.write(Why::Function);
                match name {
                    b"nextval" | b"setval" => self.leave(Leaves::SEQUENCE),
                    b"currval" | b"lastval" => self.script.recalls |= may_run(walk),
                    b"pg_backend_pid"
                    | b"pg_blocking_pids"
                    | b"pg_cancel_backend"
                    | b"pg_terminate_backend" => self.script.names_processes |= may_run(walk),
                    _ => {}
                }
            }
            None => self.special_call(walk, name, known),
        }
    }

    /// Handles built-in functions that are in neither list, and functions that are not built in.
    fn special_call(&mut self, walk: &Walk, name: &[u8], known: Knowledge) {
        let runs = may_run(walk);
        match name {
            b"set_config" => self.set_config(),
            b"current_setting" => self.current_setting(),
            b"pg_advisory_lock"
            | b"pg_advisory_lock_shared"
            | b"pg_try_advisory_lock"
            | b"pg_try_advisory_lock_shared" => {
                self.write(Why::Function);
                self.leave(Leaves::ADVISORY);
            }
            b"pg_advisory_unlock" | b"pg_advisory_unlock_shared" | b"pg_advisory_unlock_all" => {
                self.clear(Why::Function);
                self.leave(Leaves::CLEARS_ADVISORY);
            }
            b"pg_replication_origin_session_setup" | b"pg_backup_start" | b"pg_start_backup"
                if runs =>
            {
                self.write(Why::Function);
                self.leave(Leaves::LASTING);
            }
            b"pg_create_logical_replication_slot"
            | b"pg_create_physical_replication_slot"
            | b"pg_copy_logical_replication_slot"
            | b"pg_copy_physical_replication_slot"
                if runs =>
            {
                match self.may_create_temporary_slot() {
                    true => self.leave(Leaves::LASTING),
                    false => self.leave(Leaves::UNKNOWN),
                }
                self.write(Why::Function);
            }
            b"setseed" => {
                self.write(Why::Function);
                self.leave(Leaves::UNKNOWN_SETTING);
            }
            // If `pg_trgm` is installed, its `set_limit` changes a setting.
            b"set_limit" if known != Knowledge::Unknown => {
                self.write(Why::Function);
                self.leave(Leaves::SETTING);
            }
            // These built-in functions run SQL that is given as text.
            b"query_to_xml" | b"cursor_to_xml" => {
                self.script.sets_unseen = true;
                self.suspect_call();
            }
            _ if known != Knowledge::Unknown || is_clause(walk) => {}
            _ => self.unknown_call(walk),
        }
    }

    fn suspect_call(&mut self) {
        self.write(Why::Function);
        self.leave(Leaves::UNKNOWN);
    }

    fn unknown_call(&mut self, walk: &Walk) {
        if may_run(walk) {
            self.suspect_call();
        }
    }

    /// `set_config(name, value, is_local)`, after the opening parenthesis.
    fn set_config(&mut self) {
        self.script.configures = true;
        self.script.by_values = true;
        self.write(Why::Function);
        let arguments = self.arguments();
        let name = arguments.and_then(|all| all[0]);
        self.script.sets_unseen |= !name.is_some_and(|name| self.is_spelled_out(name));
        let Some(arguments) = arguments else {
            return self.leave(Leaves::SETTING.with(Leaves::UNKNOWN_SETTING));
        };
        if arguments[2].is_none_or(|token| token.keyword != Keyword::True) {
            self.leave(Leaves::SETTING);
            let plain =
                |token: Token| token.kind == Kind::Literal || self.is_from_pg_settings(token);
            if !arguments[0].is_some_and(plain) {
                self.leave(Leaves::UNKNOWN_SETTING);
            }
        }
        // With `pg_temp` in the `search_path`, later statements create temporary tables, which is
        // not visible in their text. Only literals are checked here, not parameters.
        let literal = |token: &Token| token.kind == Kind::Literal;
        if arguments[1].filter(literal).is_some_and(|t| mentions(t.text(self.sql), b"pg_temp")) {
            self.leave(Leaves::UNKNOWN);
        }
    }

    /// Whether the name of a setting is a parameter, or a literal without escapes.
    fn is_spelled_out(&self, name: Token) -> bool {
        match name.text(self.sql) {
            [b'\'', inner @ .., b'\''] => !inner.iter().any(|byte| matches!(byte, b'\'' | b'\\')),
            _ => name.kind == Kind::Param || self.is_from_pg_settings(name),
        }
    }

    /// Whether a call may create a temporary slot: by its third argument, or by a named one.
    fn may_create_temporary_slot(&self) -> bool {
        let mut ahead = self.lexer;
        let (mut depth, mut commas) = (0u32, 0);
        loop {
            let token = ahead.next();
            match token.kind {
                Kind::Close if depth == 0 => return false,
                Kind::Close => depth -= 1,
                Kind::Open => depth += 1,
                Kind::End | Kind::Bad => return true,
                Kind::Operator if token.text(self.sql) == b"=>" => return true,
                Kind::Comma if depth == 0 => commas += 1,
                _ if commas == 2 => return !token.text(self.sql).eq_ignore_ascii_case(b"false"),
                _ => {}
            }
        }
    }

    /// Whether the call belongs to `SELECT set_config(name, …) FROM pg_settings WHERE name =
    /// 'literal'`. `pg_dump` uses this form for a setting that a server may not have.
    fn is_from_pg_settings(&self, argument: Token) -> bool {
        let mut ahead = self.lexer;
        let is = |token: Token, word: &[u8]| token.text(self.sql).eq_ignore_ascii_case(word);
        let mut depth = 0u32;
        loop {
            match ahead.next().kind {
                Kind::Close if depth == 0 => break,
                Kind::Close => depth -= 1,
                Kind::Open => depth += 1,
                Kind::End | Kind::Bad => return false,
                _ => {}
            }
        }
        is(argument, b"name")
            && [&b"from"[..], b"pg_settings", b"where", b"name", b"="]
                .into_iter()
                .all(|word| is(ahead.next(), word))
            && ahead.next().kind == Kind::Literal
            && matches!(ahead.next().kind, Kind::End | Kind::Semicolon)
    }

    /// `current_setting(name [, missing_ok])`.
    fn current_setting(&mut self) {
        self.script.by_values = true;
        let mut ahead = self.lexer;
        let name = ahead.next();
        let plain =
            name.kind == Kind::Literal && matches!(ahead.next().kind, Kind::Close | Kind::Comma);
        match name.text(self.sql) {
            [b'\'', inner @ .., b'\''] if plain => {
                let mut folded = [0; limits::SQL_NAME_MAX];
                match folded.get_mut(..inner.len()) {
                    Some(place) => {
                        place.copy_from_slice(inner);
                        place.make_ascii_lowercase();
                        self.check_setting(&folded[..inner.len()]);
                    }
                    None => self.write(Why::ServerSetting),
                }
            }
            _ => self.write(Why::ServerSetting),
        }
    }

    /// The three arguments of a call, each as its token if it has only one. `None` if there are
    /// more or fewer arguments, or more tokens than the limit: a nested call would read them again.
    fn arguments(&self) -> Option<[Option<Token>; 3]> {
        let mut ahead = self.lexer;
        let mut found = [None; 3];
        let (mut argument, mut tokens, mut depth) = (0, 0, 0u32);
        for _ in 0..limits::SQL_ARGUMENTS_MAX {
            let token = ahead.next();
            match token.kind {
                Kind::End | Kind::Bad => return None,
                Kind::Close if depth == 0 => return (argument == 2).then_some(found),
                Kind::Comma if depth == 0 => {
                    argument += 1;
                    tokens = 0;
                    continue;
                }
                Kind::Open => depth += 1,
                Kind::Close => depth -= 1,
                _ => {}
            }
            tokens += 1;
            *found.get_mut(argument)? = (tokens == 1).then_some(token);
        }
        None
    }
}

/// Whether a call may run now. In other statements most names before `(` are no functions.
fn may_run(walk: &Walk) -> bool {
    matches!(walk.mode, Mode::Query | Mode::Change)
}

/// Whether this is the clause `ON CONFLICT (` or `THEN INSERT (`. Functions could have these names,
/// but rarely do.
fn is_clause(walk: &Walk) -> bool {
    walk.mode == Mode::Change
        && matches!(
            (walk.before.keyword, walk.last.keyword),
            (Keyword::On, Keyword::Conflict) | (Keyword::Then, Keyword::Insert)
        )
}

fn is_catalog(token: Token, sql: &[u8]) -> bool {
    let text = token.text(sql);
    text.eq_ignore_ascii_case(b"pg_catalog") || text == b"\"pg_catalog\""
}

/// Whether a literal may contain `word`. With an escape it may contain any word.
pub(super) fn mentions(text: &[u8], word: &[u8]) -> bool {
    text.contains(&b'\\') || text.windows(word.len()).any(|w| w.eq_ignore_ascii_case(word))
}

//! The state of one classification, and the loop over statements.

use super::{
    Access, Functions, Leaves, Options, Script, Verb, Why, bytes,
    keyword::Keyword,
    lexer::{Kind, Lexer, Token},
};

/// The value of `;` in fingerprints.
const SEPARATOR: u64 = 0x3B;

/// A classification in progress.
pub(super) struct Scan<'a> {
    pub(super) sql: &'a [u8],
    pub(super) lexer: Lexer<'a>,
    pub(super) functions: &'a dyn Functions,
    /// Whether some relations call functions that need the writer.
    pub(super) relations: bool,
    pub(super) script: Script,
    /// Number of open parentheses.
    pub(super) depth: u32,
    /// Whether this is inside `BEGIN ATOMIC ... END`, where a semicolon ends no statement.
    pub(super) atomic: bool,
    /// Whether this string has begun a `READ ONLY` block and not ended it.
    pub(super) in_read_only: bool,
    /// The token that ended the statement, once it is reached.
    stop: Option<Token>,
    whole: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn new(sql: &'a [u8], options: &Options<'a>) -> Self {
        Self {
            sql,
            lexer: Lexer::new(sql, options.standard_strings),
            functions: options.functions,
            relations: options.functions.are_behind_some(),
            script: Script {
                statements: 0,
                first: Verb::Empty,
                access: Access::Read,
                because: Why::None,
                ends: false,
                begins: false,
                opens: None,
                changes: false,
                leaves: Leaves::NONE,
                configures: false,
                sets_unseen: false,
                recalls: false,
                names_processes: false,
                by_values: false,
                returns_rows: false,
                fingerprint: 0,
                directive: None,
                in_part: false,
            },
            depth: 0,
            atomic: false,
            in_read_only: false,
            stop: None,
            // Positions have 32 bits. PostgreSQL accepts no longer text.
            whole: options.whole && u32::try_from(sql.len()).is_ok(),
        }
    }

    pub(super) fn run(mut self) -> Script {
        if u32::try_from(self.sql.len()).is_err() {
            self.doubt(Why::NotWhole);
            return self.script;
        }
        while self.statement() {}
        self.script.recalls &= !self.script.leaves.has(Leaves::SEQUENCE);
        let for_all = self.script.statements <= 1 || matches!(self.script.first, Verb::Begin(_));
        self.script.in_part = match self.lexer.directives {
            0 => false,
            1 => self.script.directive.is_none() || !for_all,
            _ => true,
        };
        if !self.whole {
            self.doubt(Why::NotWhole);
        }
        self.script
    }

    /// Reads one statement, empty or not; `false` after the last.
    fn statement(&mut self) -> bool {
        self.stop = None;
        let first = self.take();
        if self.stop.is_none() {
            self.script.statements = self.script.statements.saturating_add(1);
            // A separator counts only between two statements that are not empty.
            if self.script.statements > 1 {
                self.script.fingerprint = bytes::mix(self.script.fingerprint, SEPARATOR);
            }
            let verb = self.head(first);
            while self.stop.is_none() {
                self.take();
            }
            if self.script.statements == 1 {
                self.script.first = verb;
            }
        }
        if self.script.statements <= 1 {
            self.script.directive = self.lexer.directive;
        }
        let torn = self.depth > 0 || self.atomic;
        match self.stop.map(|token| token.kind) {
            Some(Kind::Semicolon) => true,
            Some(Kind::End) if !torn => false,
            _ => {
                self.doubt(Why::Unlexable);
                false
            }
        }
    }

    /// Takes the next token of the statement. At the end this returns the last token again.
    #[inline(always)]
    pub(super) fn take(&mut self) -> Token {
        if let Some(stop) = self.stop {
            return stop;
        }
        let token = self.lexer.next();
        let value = match token.kind {
            Kind::Word => token.hash,
            Kind::Literal | Kind::Param => 1,
            Kind::Quoted | Kind::Operator => {
                bytes::hash_exact(self.sql, token.start as usize, token.end as usize)
            }
            Kind::Semicolon if self.depth == 0 && !self.atomic => {
                self.stop = Some(token);
                return token;
            }
            Kind::End | Kind::Bad => {
                self.stop = Some(token);
                return token;
            }
            _ => token.kind as u64 + 2,
        };
        self.script.fingerprint = bytes::mix(self.script.fingerprint, value);
        token
    }

    /// Returns the next token without taking it.
    pub(super) fn peek(&self) -> Token {
        self.stop.unwrap_or_else(|| {
            let mut ahead = self.lexer;
            ahead.next()
        })
    }

    /// Takes the next token if it is this key word. Returns whether it was.
    pub(super) fn take_if(&mut self, keyword: Keyword) -> bool {
        let found = self.peek().keyword == keyword;
        if found {
            self.take();
        }
        found
    }

    /// Records that the string needs the writer.
    #[inline]
    pub(super) fn write(&mut self, why: Why) {
        self.script.changes = true;
        self.clear(why);
    }

    /// Records that the string only removes session state, for which it needs the writer.
    #[inline]
    pub(super) fn clear(&mut self, why: Why) {
        self.script.access = Access::Write;
        if self.script.because == Why::None {
            self.script.because = why;
        }
    }

    /// Records that the string may leave this state in the session.
    #[inline]
    pub(super) fn leave(&mut self, what: Leaves) {
        self.script.leaves = self.script.leaves.with(what);
    }

    /// Records that the string may do anything.
    #[cold]
    pub(super) fn doubt(&mut self, why: Why) {
        self.write(why);
        self.leave(Leaves::UNKNOWN);
        self.script.sets_unseen = true;
        self.script.ends = true;
        self.script.returns_rows = true;
    }

    /// Stops reading. The rest of the string may do anything.
    #[cold]
    pub(super) fn give_up(&mut self, why: Why) {
        self.doubt(why);
        self.stop = Some(Token { kind: Kind::Bad, ..Token::NONE });
    }
}

//! Records a block on the writer for as long as it has only read, so that the next writer can resume it.

use quorate_wire::sql::{Access, Script, Verb, Why};

use crate::is_sabotaged;
use crate::transaction::recording::is_repeatable;
use crate::transaction::statements::is_plain;

/// The statements of one block, and their bytes. Few requests of a web application have more, and
/// each server connection may hold so many.
const STEPS_MAX: usize = 256;
const BYTES_MAX: usize = 128 * 1024;

/// A statement that the next writer needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// `BEGIN`, a setting or a savepoint, which runs again.
    Run(Box<[u8]>),
    /// A query, with the parameter types of its Parse message. It is only parsed again.
    Read { text: Box<[u8]>, types: Box<[u8]> },
}

#[derive(Debug, Default)]
pub(crate) struct BlockReads {
    steps: Vec<Step>,
    now: State,
    /// The state before the last request that began while everything was answered.
    before_request: State,
    request: LastRequest,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    steps: usize,
    bytes: usize,
    portal: Portal,
    /// The transaction has done something that no other server can take over.
    is_tied: bool,
}

/// The unnamed portal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Portal {
    #[default]
    Done,
    Bound {
        returns_rows: bool,
    },
    /// It ran with a limit, and may have more rows.
    Suspended,
}

/// The statements since [`BlockReads::before_request`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastRequest {
    pub(crate) statements: u32,
    /// One of them may run a program, signal a process, or hide a statement that does.
    pub(crate) is_opaque: bool,
}

impl BlockReads {
    /// Whether a block has begun, and has only read so far.
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        !self.now.is_tied && self.now.steps > 0
    }

    /// Whether another server could take it over once everything is answered.
    #[inline]
    pub(crate) fn is_resumable(&self) -> bool {
        self.is_recording() && (self.now.portal == Portal::Done || is_sabotaged("block-cursor"))
    }

    /// Marks the state to which [`Self::take_request_back`] returns.
    pub(crate) fn before_request(&mut self) {
        self.before_request = self.now;
        self.request = LastRequest::default();
    }

    pub(crate) fn last_request(&self) -> LastRequest {
        self.request
    }

    pub(crate) fn take_request_back(&mut self) {
        self.now = self.before_request;
        self.steps.truncate(self.now.steps);
    }

    pub(crate) fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Records a simple query.
    #[inline]
    pub(crate) fn after_query(&mut self, script: &Script, sql: &[u8]) {
        self.add(script, sql, &[0, 0]);
    }

    #[inline]
    pub(crate) fn after_bind(&mut self, portal: &[u8], script: &Script, sql: &[u8], types: &[u8]) {
        self.add(script, sql, types);
        self.now.portal = Portal::Bound { returns_rows: script.returns_rows };
        if !portal.is_empty() {
            self.tie_by("block-cursor");
        }
    }

    /// Records an Execute message with this body.
    #[inline]
    pub(crate) fn after_execute(&mut self, body: &[u8]) {
        let has_limit = !body.ends_with(&[0; 4]);
        match self.now.portal {
            Portal::Bound { returns_rows: true } if has_limit => {
                self.now.portal = Portal::Suspended
            }
            Portal::Bound { .. } => self.now.portal = Portal::Done,
            Portal::Done | Portal::Suspended => self.tie_by("block-cursor"),
        }
    }

    /// Records an error, or something whose text the gateway does not have.
    pub(crate) fn after_unknown(&mut self) {
        self.now.is_tied = true;
        self.request.is_opaque = true;
    }

    /// Ties the transaction to its server, by the rule of this name.
    pub(crate) fn tie_by(&mut self, rule: &str) {
        self.now.is_tied = self.now.is_tied || !is_sabotaged(rule);
    }

    fn add(&mut self, script: &Script, sql: &[u8], types: &[u8]) {
        let verb = script.first;
        let is_unreadable = script.statements > 1 || script.because == Why::NotWhole;
        self.request.statements = self.request.statements.saturating_add(1);
        self.request.is_opaque |= is_unreadable
            || script.names_processes
            || matches!(verb, Verb::Copy(_) | Verb::Do | Verb::Call);
        let now = &mut self.now;
        // The statement before was recorded, but has never run.
        let was_skipped = matches!(std::mem::take(&mut now.portal), Portal::Bound { .. });
        let is_outside = script.ends || now.steps == 0 && !matches!(verb, Verb::Begin(_));
        let is_full = now.steps >= STEPS_MAX || now.bytes + sql.len() + types.len() > BYTES_MAX;
        now.is_tied |= was_skipped || is_outside || is_full || is_unreadable;
        let step = match verb {
            _ if now.is_tied => return,
            Verb::Show(_) | Verb::Empty | Verb::Deallocate(_) => return,
            Verb::Declare { .. } | Verb::Fetch | Verb::Move => return self.tie_by("block-cursor"),
            _ if is_repeatable(verb) => Step::Run(sql.into()),
            _ if script.access == Access::Read && is_plain(script) => {
                Step::Read { text: sql.into(), types: types.into() }
            }
            _ if matches!(script.because, Why::Function | Why::View) => {
                return self.tie_by("block-volatile");
            }
            _ => return self.tie_by("block-wrote"),
        };
        now.steps += 1;
        now.bytes += sql.len() + types.len();
        self.steps.push(step);
    }
}

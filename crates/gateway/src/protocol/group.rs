//! What a group of a client's messages does.

use quorate_core::NodeId;
use quorate_wire::sql::{Access, Leaves, Script, Show, Verb, Why};

use crate::protocol::settings::TOKEN;
use crate::read_options::Directive;
use crate::transaction::statements as kinds;
use crate::transaction::statements::contains;

/// Messages up to a Sync, a Flush or a simple query, and what they do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Group {
    /// Its length in bytes, as far as it has arrived.
    pub(crate) len: usize,
    /// It has arrived completely, and ends in Sync or is a simple query: it can be repeated.
    pub(crate) whole: bool,
    /// `Read` if a replica may serve it.
    pub(crate) access: Access,
    pub(crate) last: LastMessage,
    pub(crate) messages: Messages,
    pub(crate) block: BlockChange,
    pub(crate) only: OnlyStatement,
    pub(crate) any: AnyStatement,
    /// Nothing in it commits before its end: it only queries and changes rows.
    pub(crate) plain: bool,
    /// It executes several statements before it is answered.
    pub(crate) many: bool,
    /// The number of statement texts that were examined.
    pub(crate) texts: u32,
    /// A hash of its statements, to recognize those that a standby rejected.
    pub(crate) fingerprint: u64,
    /// The `quorate:` directive in the group's SQL comments.
    pub(crate) directive: Option<Directive>,
}

/// The message that ends a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastMessage {
    /// The group is too long to be examined to its end.
    Unseen,
    Query,
    FunctionCall,
    Sync,
    Flush,
    Terminate,
}

/// The messages before a group's Sync, if the gateway may be able to answer them itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Messages {
    /// They only close statements and portals.
    Closes,
    /// They only prepare statements that a server has prepared before.
    KnownParses,
    Other,
}

/// What a group does to transaction blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BlockChange {
    /// A statement begins a transaction block.
    pub(crate) begins: bool,
    /// A statement ends a transaction block.
    pub(crate) ends: bool,
    /// A transaction block that it begins is still open at its end.
    pub(crate) stays_open: bool,
}

/// What a group's statement does, if it has only one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OnlyStatement {
    /// It only begins a transaction block.
    pub(crate) begins: bool,
    /// It only makes or shows a setting, and so neither reads nor changes stored data.
    pub(crate) uses_setting: bool,
    /// It only changes the modes of a transaction.
    pub(crate) sets_modes: bool,
    /// It only uses `lastval` or `currval`.
    pub(crate) reads_last_value: bool,
}

/// What at least one statement of a group does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AnyStatement {
    /// It may show the session's token.
    pub(crate) shows_token: bool,
    /// It changes a setting of the gateway (`quorate.…`).
    pub(crate) sets_option: bool,
    /// It names a portal, or may leave rows in one: a later group of its block may use that.
    pub(crate) keeps_portal: bool,
    /// It leaves state for which a client must keep its connection.
    pub(crate) pins: bool,
    /// It uses SQL `PREPARE` or `EXECUTE`.
    pub(crate) prepares: bool,
    /// A replica would reject it, or it would mean something else there.
    pub(crate) needs_writer: bool,
    /// It has effects only on the server that runs it, and a replica would run it.
    pub(crate) acts_on_server: bool,
    /// It uses `lastval` or `currval`.
    pub(crate) reads_last_value: bool,
}

impl Group {
    /// A group without messages.
    pub(crate) fn nothing() -> Self {
        Self {
            len: 0,
            whole: false,
            access: Access::Read,
            last: LastMessage::Unseen,
            messages: Messages::Other,
            block: BlockChange::default(),
            only: OnlyStatement::default(),
            any: AnyStatement::default(),
            plain: true,
            many: false,
            texts: 0,
            fingerprint: 0,
            directive: None,
        }
    }

    /// The node that the group's comment names.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.directive?.node
    }

    /// Whether it ends in a Sync, as messages of the extended protocol do.
    pub(crate) fn is_extended(&self) -> bool {
        self.last == LastMessage::Sync
    }

    /// Records a text that the group prepares or runs.
    pub(crate) fn add(&mut self, script: &Script, text: &[u8]) {
        if let Verb::Set(set) = &script.first {
            self.any.sets_option |=
                set.name.text(text).to_ascii_lowercase().starts_with(b"quorate.");
        }
        self.any.shows_token |= shows_token(script, text);
        self.texts += 1;
        let alone = self.texts == 1 && script.statements == 1;
        self.only.begins = alone && matches!(script.first, Verb::Begin(_));
        self.only.uses_setting = alone && kinds::tells_nothing(script);
        self.only.reads_last_value = alone && script.recalls;
        self.any.reads_last_value |= script.recalls;
        if script.access == Access::Write {
            self.access = Access::Write;
        }
        self.plain &= script.statements == 1 && script.first.is_plain();
        self.any.pins |= kinds::stays(script, text);
        self.any.prepares |= script.leaves.has(Leaves::PREPARED);
        self.any.needs_writer |= script.access == Access::Write
            && (script.statements > 1 || !kinds::is_neutral(script.first, text));
        self.any.acts_on_server |=
            script.access == Access::Write && kinds::acts_there(script, text);
        self.only.sets_modes = alone && kinds::sets_modes(script.first, text);
        self.add_directive(script, text);
        if script.begins && self.texts > 1 && !self.block.begins {
            // Earlier statements belong to the same transaction, and a repetition could not
            // separate them.
            self.access = Access::Write;
        }
        self.block.stays_open = script.opens.unwrap_or(self.block.stays_open);
        self.block.begins |= script.begins;
        self.block.ends |= script.ends;
        self.fingerprint = self.fingerprint.rotate_left(7) ^ script.fingerprint;
    }

    /// Records what a text's comment asks for. One server serves the whole group, so it must
    /// satisfy all comments.
    fn add_directive(&mut self, script: &Script, text: &[u8]) {
        let asked = script.directive.map(|asked| Directive::parse(asked.of(text)));
        if asked.is_none() && (self.directive.is_none() || self.block.begins) && !script.in_part {
            // No comment asks for anything, or only the one where the block began.
            return;
        }
        let asked = asked.unwrap_or_default();
        // `BEGIN` itself reads nothing.
        let behind_begin = self.texts == 2 && self.block.begins && self.directive.is_none();
        let is_first = self.texts == 1 || behind_begin;
        let before = if is_first { asked } else { self.directive.unwrap_or_default() };
        self.directive = Some(if script.in_part { asked.strictest() } else { before.with(asked) });
    }

    /// A group that is too long to be examined, and so may write.
    pub(crate) fn unseen(mut self, len: usize) -> Self {
        self.access = Access::Write;
        self.len = len;
        self
    }
}

/// Whether a text may ask for the session's token.
pub(crate) fn shows_token(script: &Script, sql: &[u8]) -> bool {
    match &script.first {
        Verb::Show(Show::One(name)) if script.statements == 1 => {
            name.text(sql).eq_ignore_ascii_case(TOKEN)
        }
        // Most queries read it by `current_setting`.
        _ => {
            (script.because == Why::ServerSetting || script.statements > 1) && contains(sql, TOKEN)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::prepared_statements::Statement;

    fn group(texts: &[&str]) -> Group {
        let mut group = Group::nothing();
        for text in texts {
            group.add(&Statement::of_text(text).script, text.as_bytes());
        }
        group
    }

    #[test]
    fn a_second_statement_ends_what_held_for_the_only_one() {
        assert!(group(&["SELECT lastval()"]).only.reads_last_value);
        let both = group(&["SELECT lastval()", "BEGIN"]);
        assert_eq!(both.only, OnlyStatement::default());
        assert!(both.any.reads_last_value && both.block.stays_open);
    }

    #[test]
    fn a_block_that_begins_after_a_statement_needs_the_writer() {
        assert_eq!(group(&["BEGIN READ ONLY", "SELECT 1"]).access, Access::Read);
        assert_eq!(group(&["SELECT 1", "BEGIN READ ONLY"]).access, Access::Write);
    }
}

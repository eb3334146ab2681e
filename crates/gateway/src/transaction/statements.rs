//! What kind of statement a text is, as far as its transaction and its session are concerned.

use quorate_wire::sql::{Access, Leaves, Script, Set, Verb, Why};

use crate::transaction::settings::moves;

/// Whether a text is a single query that needs no record and no clean-up. The fast path relies on
/// this.
#[inline]
pub(crate) fn is_plain_read(script: &Script) -> bool {
    script.access == Access::Read && script.because == Why::None && is_plain(script)
}

/// Whether a text is a single statement that only reads or changes rows, as most are. It has no effect
/// on its session.
#[inline]
pub(crate) fn is_plain(script: &Script) -> bool {
    script.statements == 1
        && script.first.is_plain()
        && script.leaves.is_none()
        && script.because != Why::Function
        && !(script.configures || script.ends || script.begins)
}

pub(crate) fn is_dml(verb: Verb) -> bool {
    matches!(verb, Verb::Insert | Verb::Update | Verb::Delete | Verb::Merge)
}

/// Whether a text only begins or ends a transaction.
pub(super) fn is_control(script: &Script) -> bool {
    use Verb::{Begin, Commit, PrepareTransaction, Rollback};
    script.statements == 1
        && matches!(script.first, Begin(_) | Commit { .. } | Rollback { .. } | PrepareTransaction)
}

/// Whether a text may make its transaction write at the very end, after any query for the ID: to
/// run a cursor `WITH HOLD` to its end, or to queue a notification.
pub(super) fn may_write_at_end(script: &Script) -> bool {
    script.statements != 1
        || matches!(script.because, Why::Function | Why::View)
        || script.leaves.has(Leaves::HOLD)
        || matches!(script.first, Verb::Notify | Verb::Call | Verb::Do | Verb::Execute(_))
}

/// Whether a text surely ends a transaction block and begins another.
pub(super) fn ends_and_begins(script: &Script) -> bool {
    match script.first {
        Verb::Commit { chain } | Verb::Rollback { chain } if script.statements == 1 => chain,
        Verb::Begin(_) => false,
        _ => script.statements > 1 && script.ends && script.opens == Some(true),
    }
}

/// Whether a statement would commit or prepare its block.
pub(crate) fn commits(verb: Verb) -> bool {
    matches!(verb, Verb::Commit { .. } | Verb::PrepareTransaction)
}

/// Whether a statement rolls its block back, wholly or to a savepoint.
pub(crate) fn rolls_back(verb: Verb) -> bool {
    matches!(verb, Verb::Rollback { .. } | Verb::RollbackTo)
}

/// Whether drivers send such a statement by themselves, and may keep its error from the application.
pub(crate) fn is_housekeeping(verb: Verb) -> bool {
    matches!(verb, Verb::Deallocate(_) | Verb::Close(_) | Verb::Empty)
}

/// Whether a text only rolls a transaction back. Its ID does not matter then.
pub(crate) fn undoes(script: &Script) -> bool {
    script.statements == 1 && matches!(script.first, Verb::Rollback { .. })
}

/// State that a transaction must not leave on a replica, because its client would have to stay
/// there. (PostgreSQL itself rejects temporary objects on standbys.)
const STAYS: Leaves = Leaves::ADVISORY
    .with(Leaves::LISTEN)
    .with(Leaves::HOLD)
    .with(Leaves::LASTING)
    .with(Leaves::UNKNOWN_SETTING);

/// Whether a text shows that it may pin its client.
#[inline]
pub(crate) fn may_pin(script: &Script) -> bool {
    script.leaves.has(STAYS.with(Leaves::TEMP).with(Leaves::PREPARED))
}

/// Whether a text leaves state for which a client must keep its connection.
pub(crate) fn stays(script: &Script, sql: &[u8]) -> bool {
    let fixed = match &script.first {
        Verb::Set(set) => !set.default && !moves(&set.name.text(sql).to_ascii_lowercase()),
        _ => false,
    };
    fixed || script.leaves.has(STAYS)
}

/// Whether a text takes an advisory lock, ends statements of others or changes a setting of the
/// gateway. PostgreSQL allows this on a replica, but the effect would be only there.
pub(crate) fn acts_there(script: &Script, sql: &[u8]) -> bool {
    // Each write is searched, and underscores are rarer than letters.
    const FUNCTIONS: [(&[u8], &[u8]); 3] =
        [(b"advisory", b"_xact_lock"), (b"pg", b"_cancel_backend"), (b"pg", b"_terminate_backend")];
    let is_at = |at: usize, word: &[u8]| {
        sql.get(at..at + word.len()).is_some_and(|part| part.eq_ignore_ascii_case(word))
    };
    let mut underscores = sql.iter().enumerate().filter(|(_, byte)| **byte == b'_');
    underscores.any(|(at, _)| {
        FUNCTIONS
            .iter()
            .any(|(head, tail)| is_at(at, tail) && at >= head.len() && is_at(at - head.len(), head))
    }) || script.configures && contains(sql, b"quorate.")
}

/// Whether a text neither reads nor changes stored data: it makes or shows a setting.
pub(crate) fn tells_nothing(script: &Script) -> bool {
    let is_known = script.statements == 1 && !script.leaves.has(Leaves::UNKNOWN);
    is_known && matches!(script.first, Verb::Set(_) | Verb::Reset(_) | Verb::Show(_))
}

/// Whether a statement that is no read still means the same on a replica as on the writer:
/// transaction control, cursors and settings. `WAIT FOR LSN` is about the server of its transaction.
pub(crate) fn is_neutral(verb: Verb, text: &[u8]) -> bool {
    matches!(
        verb,
        Verb::Begin(_)
            | Verb::Commit { .. }
            | Verb::Rollback { .. }
            | Verb::Savepoint
            | Verb::RollbackTo
            | Verb::Release
            | Verb::Reset(_)
            | Verb::Show(_)
            | Verb::SetSessionCharacteristics(_)
            | Verb::SetConstraints
            | Verb::Declare { .. }
            | Verb::Fetch
            | Verb::Move
            | Verb::Close(_)
            | Verb::Deallocate(_)
            | Verb::Discard(_)
            | Verb::Wait
            | Verb::Empty
    ) || match verb {
        Verb::SetTransaction(modes) => modes.on_standby(),
        Verb::Set(set) => standby_takes(&set, text),
        _ => false,
    }
}

/// Whether a standby accepts a `SET`. It rejects transaction modes that it lacks.
fn standby_takes(set: &Set, text: &[u8]) -> bool {
    let value = text.get(set.value.start as usize..set.value.end as usize).unwrap_or_default();
    let name = set.name.text(text);
    if name.eq_ignore_ascii_case(b"transaction_isolation") {
        return !contains(value, b"serializable");
    }
    let on = [&b"on"[..], b"'on'", b"true", b"'true'", b"yes", b"'yes'", b"1", b"'1'"];
    !name.eq_ignore_ascii_case(b"transaction_read_only")
        || on.iter().any(|on| value.eq_ignore_ascii_case(on))
}

/// Whether a statement changes its transaction's modes. PostgreSQL rejects this after a query.
pub(crate) fn sets_modes(verb: Verb, text: &[u8]) -> bool {
    match verb {
        Verb::SetTransaction(_) => true,
        Verb::Set(set) => !standby_takes(&set, text),
        _ => false,
    }
}

/// Whether a transaction has a snapshot after a statement. Otherwise, statements may follow that
/// must precede any query, and the gateway's query for the ID would break them.
pub(crate) fn takes_snapshot(verb: Verb) -> bool {
    !matches!(
        verb,
        Verb::Empty
            | Verb::Set(_)
            | Verb::Reset(_)
            | Verb::Show(_)
            | Verb::SetTransaction(_)
            | Verb::SetSessionCharacteristics(_)
            | Verb::SetConstraints
            | Verb::Savepoint
            | Verb::RollbackTo
            | Verb::Release
            | Verb::Lock
            | Verb::Fetch
            | Verb::Move
            | Verb::Close(_)
            | Verb::Listen(_)
            | Verb::Unlisten { .. }
            | Verb::Notify
            | Verb::Deallocate(_)
            | Verb::Checkpoint
            | Verb::Wait
    )
}

/// Whether a text contains a word, in upper or lower case.
pub(crate) fn contains(text: &[u8], word: &[u8]) -> bool {
    positions(text, word).next().is_some()
}

/// Where it does. Comparing the first letter beforehand saves most of the work.
pub(crate) fn positions(text: &[u8], word: &[u8]) -> impl Iterator<Item = usize> {
    const LOWER_CASE: u8 = 0x20;
    let first = word.first().map_or(0, |letter| letter | LOWER_CASE);
    let starts = text.iter().enumerate().filter(move |(_, byte)| **byte | LOWER_CASE == first);
    let is_word = |part: &[u8]| part.eq_ignore_ascii_case(word);
    starts.map(|(at, _)| at).filter(move |at| text.get(*at..at + word.len()).is_some_and(is_word))
}

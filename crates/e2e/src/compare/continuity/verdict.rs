//! Either a client can notice nothing of a fault, or its connection ends. Pure.

use super::probe::Expect;
use crate::compare::violation::Kind;
use crate::wire::Said;

/// After another process has crashed, PostgreSQL ends a connection with a warning.
const CRASH_WARNING: &str = "terminating connection";

/// Compares a session's answers since the fault with those of a plain server without a fault.
pub(super) fn verdict(
    plain: &[Said],
    got: &[Said],
    has_ended: bool,
    expect: Expect,
) -> Option<Kind> {
    let is_same = match got {
        _ if !has_ended => got == plain,
        [answered @ .., Said::Notice(text)]
        | [answered @ .., Said::Notice(text), Said::Failed { .. }]
            if text.starts_with(CRASH_WARNING) =>
        {
            plain.starts_with(answered)
        }
        [answered @ .., Said::Failed { .. }] | answered => plain.starts_with(answered),
    };
    match expect {
        _ if !is_same => Some(Kind::NoticedLoss),
        Expect::GoOn if has_ended => Some(Kind::NeedlessError),
        Expect::End if !has_ended => Some(Kind::OpenAfterLoss),
        Expect::GoOn | Expect::End | Expect::Either | Expect::Fail => None,
    }
}

/// Judges a session whose only write was cancelled before it could commit.
pub(super) fn after_cancel(got: &[Said], ids: &[u32]) -> Option<Kind> {
    let first = got.iter().find(|said| matches!(said, Said::Done(_) | Said::Failed { .. }));
    (matches!(first, Some(Said::Done(_))) || !ids.is_empty()).then_some(Kind::RanAfterCancel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_connection_excuses_a_difference() {
        let row = |value: &str| Said::Row(vec![Some(value.to_owned())]);
        let error = || Said::Failed { code: "40001".to_owned(), message: String::new() };
        let plain = [row("1"), Said::Ready('T')];
        for (got, has_ended, expect, kind) in [
            (plain.clone(), false, Expect::GoOn, None),
            (plain.clone(), false, Expect::End, Some(Kind::OpenAfterLoss)),
            ([row("1"), error()], true, Expect::Either, None),
            ([row("1"), error()], true, Expect::GoOn, Some(Kind::NeedlessError)),
            ([row("2"), error()], true, Expect::End, Some(Kind::NoticedLoss)),
            ([error(), Said::Ready('E')], false, Expect::Either, Some(Kind::NoticedLoss)),
        ] {
            assert_eq!(verdict(&plain, &got, has_ended, expect), kind, "{got:?}");
        }
    }
}

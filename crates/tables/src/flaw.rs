//! Lets the simulator disable one rule, to show that a test fails without that rule. Outside tests,
//! all rules apply.

/// A disabled rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    OwnClock,
    NoReadRepair,
    NoWatermark,
    BelieveLowerRound,
    ForgetUnconfirmed,
    ForgetChanged,
    HintsCount,
    TakeOldLayouts,
    WriteOneSet,
    CopyFromOne,
    TrustRestoredDisk,
    TrustDamagedJournal,
    RetryAfterAccept,
    NoAntiEntropy,
    IndexFromOne,
    NoBackfill,
    BlindWithFastClock,
}

#[cfg(not(test))]
pub(crate) const fn has(_: Flaw) -> bool {
    false
}

#[cfg(test)]
thread_local!(pub(crate) static FLAW: std::cell::Cell<Option<Flaw>> = const { std::cell::Cell::new(None) });

#[cfg(test)]
pub(crate) fn has(flaw: Flaw) -> bool {
    FLAW.get() == Some(flaw)
}

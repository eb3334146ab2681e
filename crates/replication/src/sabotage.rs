//! Switches that remove one safety rule, so that a test can show that its absence is noticed.
//! They exist only in builds with the `sabotage` feature, which no release has.

/// Whether `QUORATE_SABOTAGE` names this rule.
pub fn is(rule: &str) -> bool {
    std::env::var("QUORATE_SABOTAGE").is_ok_and(|v| v.split(',').any(|r| r == rule))
}

/// Early WAL as it may be read while a process still copies a record: with zeros in place of five
/// bytes that CRC-32C cannot tell from zeros.
pub(crate) fn tear(wal: &[u8]) -> std::borrow::Cow<'_, [u8]> {
    const UNNOTICED: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
    static TEARS: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| is("tear"));
    let mut wal = std::borrow::Cow::Borrowed(wal);
    if *TEARS && let Some(at) = wal.windows(UNNOTICED.len()).position(|bytes| bytes == UNNOTICED) {
        wal.to_mut()[at..at + UNNOTICED.len()].fill(0);
    }
    wal
}

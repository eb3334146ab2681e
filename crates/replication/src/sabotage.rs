//! Switches that remove one safety rule, so that a test can show that its absence is noticed.
//! They exist only in builds with the `sabotage` feature, which no release has.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Duration;

/// Whether `QUORATE_SABOTAGE` names this rule.
pub fn is(rule: &str) -> bool {
    std::env::var("QUORATE_SABOTAGE").is_ok_and(|v| v.split(',').any(|r| r == rule))
}

/// Whether the writer overlaps its flushes also where that does not pay.
pub(crate) fn skips_trials() -> bool {
    static SKIPS: LazyLock<bool> = LazyLock::new(|| is("trials"));
    *SKIPS
}

/// Five bytes that CRC-32C cannot tell from zeros.
const UNNOTICED: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
/// From the last column of an inserted row to the row's place in its page. A wrong place ends replay.
const TO_OFFSET: usize = 2;
/// How long the flush of a torn record seems to take.
const TORN_FLUSH: Duration = Duration::from_millis(500);

fn tearable(wal: &[u8]) -> Option<usize> {
    static TEARS: LazyLock<bool> = LazyLock::new(|| is("tear"));
    TEARS.then(|| wal.windows(UNNOTICED.len()).position(|bytes| bytes == UNNOTICED))?
}

/// Early WAL as it may be read while a process still copies a record: with zeros in place of
/// [`UNNOTICED`], or with the same bits wrong [`TO_OFFSET`] later.
pub(crate) fn tear(wal: &[u8]) -> Cow<'_, [u8]> {
    let mut wal = Cow::Borrowed(wal);
    if let Some(at) = tearable(&wal) {
        let at = if is("in-offset") { at + TO_OFFSET } else { at };
        for (byte, bits) in wal.to_mut()[at..].iter_mut().zip(UNNOTICED) {
            *byte ^= bits;
        }
    }
    wal
}

/// Holds back the WAL sender's version of such a record, because only a read before the flush can
/// be torn.
pub(crate) async fn flush_slowly(wal: &[u8]) {
    if tearable(wal).is_some() {
        tokio::time::sleep(TORN_FLUSH).await;
    }
}

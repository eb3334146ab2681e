//! The words of all statements that a session has run, as a Bloom filter.
//!
//! It answers later whether the session may have used a table, without any knowledge of the catalog at
//! the time of use. It can err only towards yes.

use quorate_wire::sql::{Script, Why};

use crate::limits::NAME_MAX;
use crate::transaction::statements::is_plain;

/// After 500 different words, one other name in twenty seems used.
const BITS: usize = 4096;
/// Statements that need not be searched again. Most sessions repeat fewer.
const RECENT: usize = 32;

pub(crate) struct UsedNames {
    bits: [u8; BITS / 8],
    fingerprints: [u64; RECENT],
}

impl Default for UsedNames {
    fn default() -> Self {
        Self { bits: [0; BITS / 8], fingerprints: [0; RECENT] }
    }
}

impl UsedNames {
    #[inline]
    pub(crate) fn add(&mut self, script: &Script, sql: &[u8]) {
        if matches!(script.because, Why::NotWhole | Why::EscapedName) {
            return self.bits.fill(u8::MAX);
        }
        // A fingerprint ignores literals, which may be code or names in other statements.
        if is_plain(script) {
            let recent = &mut self.fingerprints[script.fingerprint as usize % RECENT];
            if std::mem::replace(recent, script.fingerprint) == script.fingerprint {
                return;
            }
        }
        for bit in words(sql).flat_map(positions) {
            self.bits[bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Always true for a name without a word, such as the empty one.
    pub(crate) fn may_have(&self, name: &[u8]) -> bool {
        words(name).flat_map(positions).all(|bit| self.bits[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

/// Numbers would only fill the filter.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_')
        .filter(|word| word.first().is_some_and(|first| !first.is_ascii_digit()))
}

/// Two parts of the FNV-1a hash of a word, as PostgreSQL would fold and truncate it.
fn positions(word: &[u8]) -> [usize; 2] {
    let step = |hash: u32, byte: &u8| {
        (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193)
    };
    let hash = word.iter().take(NAME_MAX).fold(0x811c_9dc5, step) as usize;
    [hash % BITS, (hash >> 16) % BITS]
}

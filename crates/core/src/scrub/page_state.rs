//! All that a scrub learns of one page, in eight bytes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Lsn;

/// What a node's file has at a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "u64", into = "u64")]
#[schemars(with = "u64")]
pub enum PageState {
    /// A page that PostgreSQL accepts, with the end of the last record that has changed it.
    Intact(Lsn),
    /// Zeros, which PostgreSQL takes for an unused page.
    Zeros,
    /// The file ends before it.
    Missing,
    /// The file does not exist.
    NoFile,
    /// A page that PostgreSQL rejects.
    Damaged,
    /// The disk fails to read it.
    Unreadable,
    /// Its relation is unlogged, so no other node has the same.
    Unlogged,
}

/// These take the highest numbers, which no WAL reaches.
const WITHOUT_LSN: [PageState; 6] = [
    PageState::Zeros,
    PageState::Missing,
    PageState::NoFile,
    PageState::Damaged,
    PageState::Unreadable,
    PageState::Unlogged,
];

impl PageState {
    /// The LSN by which the page is compared. Zeros and missing pages have LSN 0.
    pub fn lsn(self) -> Option<Lsn> {
        match self {
            Self::Intact(lsn) => Some(lsn),
            Self::Zeros | Self::Missing | Self::NoFile => Some(Lsn(0)),
            Self::Damaged | Self::Unreadable | Self::Unlogged => None,
        }
    }
}

impl From<u64> for PageState {
    fn from(number: u64) -> Self {
        let other = usize::try_from(u64::MAX - number).ok().and_then(|at| WITHOUT_LSN.get(at));
        other.copied().unwrap_or(Self::Intact(Lsn(number)))
    }
}

impl From<PageState> for u64 {
    fn from(state: PageState) -> Self {
        // Without checksums, a damaged page can have any LSN.
        let highest_lsn = u64::MAX - WITHOUT_LSN.len() as u64;
        match WITHOUT_LSN.iter().position(|other| *other == state) {
            Some(at) => u64::MAX - at as u64,
            None => state.lsn().unwrap_or_default().0.min(highest_lsn),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_has_its_own_number() {
        let intact = [0, 1, 1 << 50].map(|lsn| PageState::Intact(Lsn(lsn)));
        for state in WITHOUT_LSN.into_iter().chain(intact) {
            assert_eq!(PageState::from(u64::from(state)), state);
        }
        let impossible = u64::from(PageState::Intact(Lsn(u64::MAX)));
        assert!(matches!(PageState::from(impossible), PageState::Intact(_)));
    }
}

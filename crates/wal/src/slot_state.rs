//! Reads a replication slot's state file: `ReplicationSlotOnDisk` of PostgreSQL 15 to 19.

use quorate_core::Lsn;
use quorate_core::slots::anchor::Horizon;

use crate::reader::field;

const MAGIC: u32 = 0x0105_1CA1;

/// The parts of the file that Quorate needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotState {
    /// The slot's positions.
    pub at: Horizon,
    /// Where `two_phase` was turned on. PostgreSQL shows this in SQL from version 18 on.
    pub two_phase_at: Lsn,
}

impl SlotState {
    /// `None` for an invalidated slot, and for a damaged file, with which PostgreSQL would not start.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let number = |at| field(bytes, at).map(u32::from_ne_bytes);
        let lsn = |at| field(bytes, at).map(u64::from_ne_bytes).map(Lsn);
        let is_intact = number(0)? == MAGIC && number(4)? == crc32c::crc32c(bytes.get(8..)?);
        let at = Horizon { xmin: number(92)?, restart: lsn(96)?, confirmed: lsn(112)? };
        let is_valid = number(104)? == 0 && at.restart > Lsn(0);
        (is_intact && is_valid).then_some(Self { at, two_phase_at: lsn(120)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_damaged_or_shortened_file_is_rejected() {
        let mut file = [0; 200];
        file[..4].copy_from_slice(&MAGIC.to_ne_bytes());
        file[96..104].copy_from_slice(&7_u64.to_ne_bytes());
        let checksum = crc32c::crc32c(&file[8..]);
        file[4..8].copy_from_slice(&checksum.to_ne_bytes());
        assert_eq!(SlotState::parse(&file).unwrap().at.restart, Lsn(7));
        for at in 0..file.len() {
            assert_eq!(SlotState::parse(&file[..at]), None);
            let mut damaged = file;
            damaged[at] ^= 1;
            assert_eq!(SlotState::parse(&damaged), None);
        }
    }
}

//! All that differs between major versions in the files that Quorate reads.
//!
//! Each version has its own row, copied from its headers. No rule gives a later version the values of
//! an earlier one, because a wrong offset yields wrong data, and no error.

/// The layout of one major version's files, on 64-bit hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    /// The major version.
    pub major: u32,
    /// `XLOG_PAGE_MAGIC`, with which each page of WAL begins (`xlog_internal.h`).
    pub(crate) page_magic: u16,
    /// The page flag `XLP_FIRST_IS_OVERWRITE_CONTRECORD`: the writer crashed within the last record.
    pub(crate) overwrites: u16,
    /// The offset of `nextXid` in `CheckPoint` (`pg_control.h`).
    pub(crate) checkpoint_next_xid: usize,
    /// The size of `xl_xact_stats_item` (`xact.h`).
    pub(crate) statistic_bytes: usize,
    pub(crate) caches: Caches,
    pub(crate) control: ControlLayout,
}

/// Values of `SysCacheIdentifier` (`syscache_ids.h`, or `syscache.h` before version 17).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Caches {
    /// `ATTNUM`.
    pub(crate) column: i8,
    /// `INDEXRELID`.
    pub(crate) index: i8,
    /// `PROCOID`.
    pub(crate) function: i8,
    /// `SEQRELID`.
    pub(crate) sequence: i8,
    /// `TYPEOID`.
    pub(crate) data_type: i8,
    /// `AMPROCNUM`, `CASTSOURCETARGET`, `EVENTTRIGGEROID` and `OPEROID`.
    pub(crate) unnamed_code: [i8; 4],
    /// `FOREIGNTABLEREL`, `PARTRELID` and `RULERELNAME`.
    pub(crate) without_file: [i8; 3],
}

/// Offsets in `ControlFileData` (`pg_control.h`). The fields up to the checkpoint's timeline have
/// never moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ControlLayout {
    /// `PG_CONTROL_VERSION`.
    pub(crate) version: u32,
    pub(crate) oldest_commit_time: usize,
    pub(crate) unlogged_counter: usize,
    pub(crate) min_recovery: usize,
    pub(crate) min_recovery_timeline: usize,
    pub(crate) backup_start: usize,
    pub(crate) wal_log_hints: usize,
    /// `MaxConnections`, which the other four limits of the writer follow.
    pub(crate) limits: usize,
    /// `maxAlign`. The fields from here through the version of checksums describe the build.
    pub(crate) build: usize,
    pub(crate) page_size: usize,
    pub(crate) file_pages: usize,
    pub(crate) wal_page_size: usize,
    pub(crate) segment_size: usize,
    pub(crate) checksum_version: usize,
    pub(crate) crc: usize,
}

const V15: Format = Format {
    major: 15,
    page_magic: 0xD110,
    overwrites: 0x0008,
    checkpoint_next_xid: 24,
    statistic_bytes: 12,
    caches: Caches {
        column: 7,
        index: 32,
        function: 45,
        sequence: 59,
        data_type: 80,
        unnamed_code: [5, 12, 26, 38],
        without_file: [31, 43, 58],
    },
    control: ControlLayout {
        version: 1300,
        oldest_commit_time: 112,
        unlogged_counter: 128,
        min_recovery: 136,
        min_recovery_timeline: 144,
        backup_start: 152,
        wal_log_hints: 176,
        limits: 180,
        build: 204,
        page_size: 216,
        file_pages: 220,
        wal_page_size: 224,
        segment_size: 228,
        checksum_version: 252,
        crc: 288,
    },
};

const V16: Format = Format { major: 16, page_magic: 0xD113, ..V15 };

const V17: Format = Format {
    major: 17,
    page_magic: 0xD116,
    control: ControlLayout { version: 1700, ..V16.control },
    ..V16
};

const V18: Format = Format {
    major: 18,
    page_magic: 0xD118,
    statistic_bytes: 16,
    caches: Caches {
        column: 7,
        index: 34,
        function: 47,
        sequence: 61,
        data_type: 82,
        unnamed_code: [5, 12, 26, 40],
        without_file: [33, 45, 60],
    },
    control: ControlLayout { version: 1800, crc: 292, ..V17.control },
    ..V17
};

const V19: Format = Format {
    major: 19,
    page_magic: 0xD122,
    overwrites: 0x0004,
    checkpoint_next_xid: 32,
    control: ControlLayout {
        version: 1905,
        oldest_commit_time: 120,
        unlogged_counter: 136,
        min_recovery: 144,
        min_recovery_timeline: 152,
        backup_start: 160,
        wal_log_hints: 184,
        limits: 188,
        build: 212,
        page_size: 224,
        file_pages: 228,
        wal_page_size: 236,
        segment_size: 240,
        checksum_version: 268,
        crc: 308,
    },
    ..V18
};

impl Format {
    /// The supported versions, oldest first and without a gap.
    pub const ALL: &'static [Self] = &[V15, V16, V17, V18, V19];

    /// The version that has written a page of WAL with this number.
    pub(crate) fn of_page(magic: u16) -> Option<&'static Self> {
        Self::ALL.iter().find(|format| format.page_magic == magic)
    }

    /// The oldest version whose control file has this number. Later ones have the same layout.
    pub(crate) fn of_control(version: u32) -> Option<&'static Self> {
        Self::ALL.iter().find(|format| format.control.version == version)
    }

    #[cfg(test)]
    pub(crate) fn of(major: u32) -> &'static Self {
        Self::ALL.iter().find(|format| format.major == major).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_found_by_its_own_numbers_and_no_other_is() {
        for (format, major) in Format::ALL.iter().zip(15..) {
            assert_eq!(format.major, major);
            assert_eq!(Format::of_page(format.page_magic), Some(format));
            let found = Format::of_control(format.control.version).unwrap();
            assert_eq!(found.control, format.control);
            assert_eq!(found.checkpoint_next_xid, format.checkpoint_next_xid);
            assert_eq!(Format::of_page(format.page_magic + 1), None);
            assert_eq!(Format::of_control(format.control.version + 1), None);
        }
    }
}

//! Each archive's `README.txt`: instructions and a shell script for a restore without Quorate.

use quorate_core::backup::ArchiveRecord;

const TEXT: &str = include_str!("README.txt");

/// The text for an archive.
pub fn readme(record: &ArchiveRecord) -> String {
    TEXT.replace("@CLUSTER@", &record.cluster)
        .replace("@SEGMENT_BYTES@", &record.segment_bytes.to_string())
}

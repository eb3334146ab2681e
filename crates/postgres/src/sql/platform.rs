//! The record of the [platform](quorate_core::platform) that has written the data.
//!
//! It stands in settings of role `quorate`, which every database can read and no publication carries.
//! `pg_dumpall` copies those to servers that build their own indexes. So each value begins with the
//! system identifier, and counts only there.

use std::fmt::Write as _;

use quorate_core::platform::{Platform, SAMPLES};

use super::host_needs::LOCK_WAIT;
use super::{Admin, literal};
use crate::base::Error;

const SYSTEM: &str = "(SELECT system_identifier::text FROM pg_control_system())";

/// An expression for the recorded value, which is null without a record.
pub(super) fn recorded(platform: Platform) -> String {
    format!(
        "(SELECT split_part(pair, ' ', 2) FROM pg_db_role_setting, unnest(setconfig) pair \
         WHERE setdatabase = 0 AND setrole = to_regrole('quorate') \
         AND split_part(pair, ' ', 1) = '{}=' || {SYSTEM})",
        platform.setting()
    )
}

/// An expression for the [`SAMPLES`] in the order of a collation. The database
/// must have the encoding `UTF8` or `SQL_ASCII`, as each one in `C.UTF-8` does.
pub fn sorted_samples(collation: &str) -> String {
    let in_hex = |sample: char| {
        sample.to_string().bytes().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
    };
    format!(
        "(SELECT string_agg(sample, '' ORDER BY sample COLLATE {collation}) \
         FROM unnest('{{{}}}'::text[]) hex, convert_from(decode(hex, 'hex'), 'UTF8') sample)",
        SAMPLES.map(in_hex).join(",")
    )
}

impl Admin {
    /// Records a value on a writer, unless there is one. It does not wait for standbys.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn record_platform(&self, platform: Platform, value: &str) -> Result<(), Error> {
        let block = format!(
            "BEGIN IF {} IS NULL THEN \
             EXECUTE format('ALTER ROLE quorate SET {} = %L', {SYSTEM} || ' ' || {}); END IF; END",
            recorded(platform),
            platform.setting(),
            literal(value)
        );
        let superuser = self.superuser().await.unlogged().noting(&self.failures);
        let sql = format!("{LOCK_WAIT}DO {}", literal(&block));
        superuser.ask("record the writer's platform", &sql).await.map(drop)
    }
}

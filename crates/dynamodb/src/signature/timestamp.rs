//! Converts between seconds since 1970 and the form `20260131T235959Z`.

use std::time::Duration;

use jiff::civil::{DateTime, date};

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);
const FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Returns `None` for other forms, for dates that do not exist, and for years before 1970.
pub(super) fn parse(text: &str) -> Option<u64> {
    let at = DateTime::strptime(FORMAT, text).ok()?;
    let seconds = at.duration_since(EPOCH).as_secs().try_into().ok()?;
    // The parser also takes other spellings, such as missing zeros and leap seconds.
    (format(seconds) == text).then_some(seconds)
}

/// Times after the year 9999 become the last second of that year.
pub(super) fn format(seconds: u64) -> String {
    EPOCH.saturating_add(Duration::from_secs(seconds)).strftime(FORMAT).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_form_is_read() {
        assert_eq!(parse("20240229T235959Z"), Some(1_709_251_199));
        assert_eq!(format(u64::MAX), "99991231T235959Z");
        assert_eq!(parse("99991231T235959Z"), Some(253_402_300_799));
        for wrong in
            ["20230229T000000Z", "20240229T235960Z", "19691231T235959Z", "20240229T23595Z", ""]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}

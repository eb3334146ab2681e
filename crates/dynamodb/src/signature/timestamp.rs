//! Converts between seconds since 1970 and the form `20260131T235959Z`.

const DAY_SECONDS: u64 = 86_400;

/// Returns `None` for other forms, for dates that do not exist, and for years before 1970.
pub(super) fn parse(text: &str) -> Option<u64> {
    if text.len() != 16 || text.as_bytes()[8] != b'T' || !text.ends_with('Z') {
        return None;
    }
    let field = |from: usize, to: usize| {
        text.as_bytes()[from..to].iter().try_fold(0, |number, digit| {
            digit.is_ascii_digit().then(|| number * 10 + u64::from(digit - b'0'))
        })
    };
    let (year, month, day) = (field(0, 4)?, field(4, 6)?, field(6, 8)?);
    let (hour, minute, second) = (field(9, 11)?, field(11, 13)?, field(13, 15)?);
    let date_exists = (1..=12).contains(&month) && (1..=days_of(year, month)).contains(&day);
    if year < 1970 || !date_exists || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let days = days_before(year) + (1..month).map(|m| days_of(year, m)).sum::<u64>() + day - 1;
    Some(days * DAY_SECONDS + hour * 3600 + minute * 60 + second)
}

/// Times after the year 9999 become the last second of that year.
pub(super) fn format(seconds: u64) -> String {
    let seconds = seconds.min(days_before(10_000) * DAY_SECONDS - 1);
    let (days, time) = (seconds / DAY_SECONDS, seconds % DAY_SECONDS);
    let mut year = 1970 + days / 365;
    while days_before(year) > days {
        year -= 1;
    }
    let (mut month, mut day) = (1, days - days_before(year) + 1);
    while day > days_of(year, month) {
        day -= days_of(year, month);
        month += 1;
    }
    format!("{year}{month:02}{day:02}T{:02}{:02}{:02}Z", time / 3600, time / 60 % 60, time % 60)
}

/// Days from the start of 1970 to the start of this year.
fn days_before(year: u64) -> u64 {
    let leap_days = |through: u64| through / 4 - through / 100 + through / 400;
    (year - 1970) * 365 + leap_days(year - 1) - leap_days(1969)
}

fn days_of(year: u64, month: u64) -> u64 {
    let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 => 28 + u64::from(leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

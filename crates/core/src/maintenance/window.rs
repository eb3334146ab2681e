//! A span of time that recurs each week or each day, in UTC.

use std::str::FromStr;

use crate::time::WallMillis;

const MINUTE_MS: u64 = 60 * 1000;
const DAY_MINUTES: u64 = 24 * 60;
const DAY_MS: u64 = DAY_MINUTES * MINUTE_MS;

/// The days in the order of Unix time, which began on a Thursday.
const DAYS: [&str; 7] =
    ["thursday", "friday", "saturday", "sunday", "monday", "tuesday", "wednesday"];

/// Days and times, such as `Sat,Sun 23:00-01:00`. The days are those on which it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// In the order of [`DAYS`].
    days: [bool; 7],
    /// Minutes after midnight.
    start: u64,
    minutes: u64,
}

/// A text that is no window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "use optional days and two different times in UTC, such as \"Sun 02:00-04:00\", \
     \"Mon-Thu,Sat 23:00-01:00\" or \"02:00-04:00\""
)]
pub struct BadWindow;

impl Window {
    /// When the window began, if it is open at this time.
    pub fn opened(&self, now: WallMillis) -> Option<WallMillis> {
        let today = now / DAY_MS;
        let is_open = |start: &u64| (*start..start + self.minutes * MINUTE_MS).contains(&now);
        self.starts(today.saturating_sub(1)..=today).find(is_open)
    }

    /// When the window next begins.
    pub fn next(&self, now: WallMillis) -> Option<WallMillis> {
        let today = now / DAY_MS;
        self.starts(today..=today + 7).find(|start| *start > now)
    }

    fn starts(&self, days: impl Iterator<Item = u64>) -> impl Iterator<Item = WallMillis> {
        let chosen = days.filter(|day| self.days[(day % 7) as usize]);
        chosen.map(|day| day * DAY_MS + self.start * MINUTE_MS)
    }
}

impl FromStr for Window {
    type Err = BadWindow;

    fn from_str(text: &str) -> Result<Self, BadWindow> {
        let text = text.trim().to_ascii_lowercase();
        let text = text.strip_suffix("utc").unwrap_or(&text);
        let (days, times) =
            text.split_at(text.find(|c: char| c.is_ascii_digit()).ok_or(BadWindow)?);
        let (start, end) = times.split_once('-').ok_or(BadWindow)?;
        let start = minutes(start).filter(|start| *start < DAY_MINUTES).ok_or(BadWindow)?;
        let end = minutes(end).filter(|end| *end != start).ok_or(BadWindow)?;
        let minutes = if end > start { end - start } else { end + DAY_MINUTES - start };
        Ok(Self { days: days_of(days.trim()).ok_or(BadWindow)?, start, minutes })
    }
}

/// Also accepts `24:00`.
fn minutes(time: &str) -> Option<u64> {
    let (hours, minutes) = time.trim().split_once(':')?;
    let minutes = minutes.parse::<u8>().ok().filter(|it| *it < 60 && minutes.len() == 2)?;
    let all = 60 * u64::from(hours.parse::<u8>().ok()?) + u64::from(minutes);
    (all <= DAY_MINUTES).then_some(all)
}

fn days_of(list: &str) -> Option<[bool; 7]> {
    if list.is_empty() {
        return Some([true; 7]);
    }
    let mut days = [false; 7];
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = day_of(first)?;
        for offset in 0..=(day_of(last)? + 7 - first) % 7 {
            days[(first + offset) % 7] = true;
        }
    }
    Some(days)
}

fn day_of(name: &str) -> Option<usize> {
    let name = name.trim();
    DAYS.iter().position(|day| name.len() >= 3 && day.starts_with(name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::calendar;

    /// 2027-01-03 was a Sunday.
    fn at(day: i8, hour: i8, minute: i8) -> WallMillis {
        calendar::millis(jiff::civil::date(2027, 1, day).at(hour, minute, 0, 0)).unwrap()
    }

    #[test]
    fn a_window_belongs_to_the_day_on_which_it_begins() {
        let window: Window = "Sun 23:00-01:00".parse().unwrap();
        assert_eq!(window.opened(at(3, 0, 30)), None);
        assert_eq!(window.opened(at(3, 23, 0)), Some(at(3, 23, 0)));
        assert_eq!(window.opened(at(4, 0, 59)), Some(at(3, 23, 0)));
        assert_eq!(window.opened(at(4, 1, 0)), None);
        assert_eq!(window.next(at(3, 23, 0)), Some(at(10, 23, 0)));
    }

    #[test]
    fn days_are_listed_as_people_write_them() {
        let open_days = |text: &str| {
            let window: Window = text.parse().unwrap();
            Vec::from_iter((3..10).filter(|day| window.opened(at(*day, 2, 30)).is_some()))
        };
        assert_eq!(open_days("Fri-Mon, wednesday 2:00 - 04:00 UTC"), [3, 4, 6, 8, 9]);
        assert_eq!(open_days("00:00-24:00").len(), 7);
        for wrong in ["", "Sun", "S 02:00-03:00", "02:00-02:00", "24:00-01:00", "02:0-03:00", "2-4"]
        {
            assert_eq!(wrong.parse::<Window>(), Err(BadWindow), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_rejected_or_opens_within_a_week(
            text in "(Sun|Mon-Fri|é|,|-| ){0,3}[0-2]?[0-9]:[0-6][0-9]-[0-2][0-9]:[0-6][0-9]",
            now in 0..4_000_000_000_000u64,
        ) {
            let next = text.parse::<Window>().ok().map(|window| (window, window.next(now).unwrap()));
            if let Some((window, next)) = next {
                prop_assert!(next - now <= 7 * DAY_MS);
                prop_assert_eq!(window.opened(next), Some(next));
            }
        }
    }
}

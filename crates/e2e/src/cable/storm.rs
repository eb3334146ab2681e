//! A poor line between distant places: long, narrow, and with stalls and resets that keep coming.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{Cable, Shared};
use crate::random::Random;
use crate::runtime::runtime;

/// One megabyte.
pub const MB: u64 = 1 << 20;
/// Bytes a second that one cable may carry for heartbeats, logins and a light load.
const CHATTER: u64 = 50 << 10;
const LOOK: Duration = Duration::from_millis(20);

/// The duration and the seed of an attack at a distance, from `QUORATE_E2E_DISTANCE_SECONDS` (default
/// 60) and `QUORATE_E2E_SEED` (default 1).
///
/// # Errors
/// If one of them is no number.
pub fn settings() -> Result<(Duration, u64)> {
    let number = |name, default| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let seconds = number("QUORATE_E2E_DISTANCE_SECONDS", 60)?;
    Ok((Duration::from_secs(seconds), number("QUORATE_E2E_SEED", 1)?))
}

/// The properties of a line.
#[derive(Debug, Clone, Copy, Default)]
pub struct Weather {
    /// The round trip.
    pub round_trip: Duration,
    /// Bytes a second in each direction.
    pub rate: Option<u32>,
    /// How long the line works, and how long it stalls then.
    pub stalls: Option<(Duration, Duration)>,
    /// The bytes after each of which a cable resets its connections.
    pub reset_every: Option<u64>,
}

impl Weather {
    /// A round's weather. Rounds take turns with stalls, resets and both.
    pub fn draw(random: &mut Random, round: usize) -> Self {
        let mut time = |least, most| Duration::from_millis(random.between(least, most));
        let (round_trip, stalls) = (time(20, 300), (time(9000, 14_000), time(2000, 8000)));
        Self {
            round_trip,
            rate: Some(random.between(MB * 3 / 4, 3 * MB) as u32),
            stalls: (round % 3 != 1).then_some(stalls),
            reset_every: (round % 3 != 2).then(|| random.between(3 * MB, 5 * MB)),
        }
    }
}

/// Weather on some cables. Dropping it makes them transparent again.
pub struct Storm {
    cables: Vec<Arc<Shared>>,
    began: Instant,
    carried_before: u64,
    task: JoinHandle<()>,
}

impl Storm {
    /// Begins at once. The first stall comes after half of the usual time.
    pub fn begin<'a>(cables: impl IntoIterator<Item = &'a Cable>, weather: Weather) -> Self {
        let cables: Vec<_> = cables.into_iter().map(|it| Arc::clone(&it.shared)).collect();
        cables.iter().for_each(|cable| set(cable, weather));
        let task = runtime().spawn(rage(cables.clone(), weather));
        Self { began: Instant::now(), carried_before: carried(&cables), cables, task }
    }

    /// The bytes that the cables have carried since the storm began.
    pub fn carried(&self) -> u64 {
        carried(&self.cables) - self.carried_before
    }

    /// Describes what the cables have carried, if so many of them were in use.
    ///
    /// # Errors
    /// If that is more than `payload`, besides their chatter.
    pub fn check_bytes(&self, payload: u64, in_use: u64) -> Result<String> {
        let (carried, seconds) = (self.carried(), self.began.elapsed().as_secs());
        let allowed = payload + in_use * CHATTER * (seconds + 1);
        let [shown, most] = [carried, allowed].map(|bytes| bytes as f64 / MB as f64);
        let figures = format!("{shown:.1} MB of at most {most:.1} MB in {seconds} s");
        ensure!(carried <= allowed, "bytes travel again and again: {figures}");
        Ok(figures)
    }
}

impl Drop for Storm {
    fn drop(&mut self) {
        self.task.abort();
        for cable in &self.cables {
            set(cable, Weather::default());
            cable.narrows.stall(Duration::ZERO);
        }
    }
}

fn set(cable: &Shared, weather: Weather) {
    cable.round_trip_us.store(weather.round_trip.as_micros() as u64, Ordering::Relaxed);
    cable.narrows.set_rate(weather.rate);
}

fn carried(cables: &[Arc<Shared>]) -> u64 {
    cables.iter().map(|cable| cable.carried.load(Ordering::Relaxed)).sum()
}

async fn rage(cables: Vec<Arc<Shared>>, weather: Weather) {
    let mut marks: Vec<_> = cables.iter().map(|it| it.carried.load(Ordering::Relaxed)).collect();
    let mut next_stall = weather.stalls.map(|(works, _)| Instant::now() + works / 2);
    loop {
        sleep(LOOK).await;
        if let (Some(at), Some((works, stalls))) = (&mut next_stall, weather.stalls)
            && *at <= Instant::now()
        {
            cables.iter().for_each(|cable| cable.narrows.stall(stalls));
            *at = Instant::now() + stalls + works;
        }
        for (cable, mark) in cables.iter().zip(&mut marks) {
            let now = cable.carried.load(Ordering::Relaxed);
            if weather.reset_every.is_some_and(|every| now - *mark >= every) {
                *mark = now;
                cable.resets.send_replace(());
            }
        }
    }
}

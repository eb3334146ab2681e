//! Draws the commits per second around an event as SVG: a panel for each case, and a line for each
//! program.

use std::time::{Duration, Instant};

use super::measure::Outcome;
use super::report::{Run, groups};

const STEP: Duration = Duration::from_millis(500);
const SECONDS_BEFORE: u32 = 5;
const SECONDS_AFTER: u32 = 35;
const SECONDS_PER_TICK: usize = 5;

const PANEL_WIDTH: f64 = 440.0;
const HEIGHT: f64 = 290.0;
/// The plot within its panel.
const LEFT: f64 = 56.0;
const RIGHT: f64 = 420.0;
const TOP: f64 = 70.0;
const BOTTOM: f64 = 240.0;
/// Blue, orange and green, which people with colour blindness can tell apart.
const COLOURS: [&str; 3] = ["#0072b2", "#d55e00", "#009e73"];

/// The beginning and the end of each point's time.
pub(super) fn steps(event: Instant) -> impl Iterator<Item = (Instant, Instant)> {
    let first = event - Duration::from_secs(SECONDS_BEFORE.into());
    let last = event + Duration::from_secs(SECONDS_AFTER.into());
    (0..)
        .map(move |n| (first + STEP * n, first + STEP * (n + 1)))
        .take_while(move |it| it.1 <= last)
}

/// Of the runs that have rates.
pub(super) fn svg(runs: &[Run]) -> String {
    let runs: Vec<_> = runs.iter().filter(|run| !run.measured.rates.is_empty()).collect();
    let peak = runs.iter().flat_map(|run| &run.measured.rates).copied().fold(1.0, f64::max);
    let panels = groups(runs, |run| run.case.title());
    let width = PANEL_WIDTH * panels.len() as f64;
    let mut text = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{HEIGHT}' \
         viewBox='0 0 {width} {HEIGHT}' font-family='sans-serif' font-size='12' fill='#24292f'>\n\
         <title>Commits per second during a failover</title>\n\
         <rect width='100%' height='100%' fill='white'/>\n"
    );
    for (at, (title, runs)) in panels.iter().enumerate() {
        text += &format!("<g transform='translate({} 0)'>\n", PANEL_WIDTH * at as f64);
        text +=
            &format!("<text x='{LEFT}' y='20' font-size='14' font-weight='bold'>{title}</text>\n");
        text += &axes(tick(peak), peak);
        for (at, run) in runs.iter().enumerate() {
            text += &line(run, at, peak);
        }
        text += "</g>\n";
    }
    text + "</svg>\n"
}

/// A round step that divides the axis into two to five parts.
fn tick(peak: f64) -> f64 {
    let power = 10_f64.powf((peak / 5.0).log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|factor| factor * power);
    steps.into_iter().find(|step| peak / step <= 5.0).unwrap_or(10.0 * power)
}

/// Seconds count from the chart's beginning.
fn x(seconds: f64) -> f64 {
    LEFT + (RIGHT - LEFT) * seconds / f64::from(SECONDS_BEFORE + SECONDS_AFTER)
}

fn y(rate: f64, peak: f64) -> f64 {
    BOTTOM - (BOTTOM - TOP) * rate / peak
}

fn axes(tick: f64, peak: f64) -> String {
    let mut text = String::new();
    for rate in (0..).map(|n| tick * f64::from(n)).take_while(|rate| *rate <= peak) {
        let (x, y) = (LEFT - 6.0, y(rate, peak));
        text += &format!(
            "<path d='M{LEFT} {y:.1}H{RIGHT}' stroke='#d8dee4'/>\
             <text x='{x}' y='{y:.1}' dy='4' text-anchor='end'>{rate}</text>\n"
        );
    }
    for second in (0..=SECONDS_AFTER).step_by(SECONDS_PER_TICK) {
        let (x, y) = (x((SECONDS_BEFORE + second).into()), BOTTOM + 17.0);
        text += &format!("<text x='{x:.1}' y='{y}' text-anchor='middle'>{second}</text>\n");
    }
    let (event, centre, middle) =
        (x(SECONDS_BEFORE.into()), LEFT.midpoint(RIGHT), TOP.midpoint(BOTTOM));
    let below = BOTTOM + 37.0;
    text + &format!(
        "<path d='M{event:.1} {TOP}V{BOTTOM}' stroke='#57606a' stroke-dasharray='3'/>\n\
         <text x='{centre}' y='{below}' text-anchor='middle'>seconds after the fault</text>\n\
         <text transform='translate(16 {middle}) rotate(-90)' text-anchor='middle'>\
         commits per second</text>\n"
    )
}

fn line(run: &Run, number: usize, peak: f64) -> String {
    let colour = COLOURS[number % COLOURS.len()];
    let point = |(at, rate): (usize, &f64)| {
        format!("{:.1},{:.1}", x((at as f64 + 0.5) * STEP.as_secs_f64()), y(*rate, peak))
    };
    let points: Vec<_> = run.measured.rates.iter().enumerate().map(point).collect();
    let pause = match &run.measured.outcome {
        Outcome::Changed(it) => format!(": writes pause for {:.1} s", it.pause.as_secs_f64()),
        Outcome::NoEvent | Outcome::Refused => String::new(),
    };
    format!(
        "<polyline points='{}' fill='none' stroke='{colour}' stroke-width='2'/>\n\
         <text x='{LEFT}' y='{}' fill='{colour}'>{}{pause}</text>\n",
        points.join(" "),
        40 + 16 * number,
        run.program
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round() {
        assert_eq!([4.0, 99.0, 480.0, 520.0, 1100.0].map(tick), [1.0, 20.0, 100.0, 200.0, 500.0]);
    }

    #[test]
    fn the_event_is_at_the_border_of_two_steps() {
        let event = Instant::now() + Duration::from_secs(60);
        assert_eq!(steps(event).position(|(from, _)| from == event), Some(10));
        assert_eq!(steps(event).count(), 80);
    }
}

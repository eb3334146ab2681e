//! Sends changed sections to all browsers that have the page open.
//!
//! One task renders the page at intervals while at least one browser watches.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::{Body, Bytes};
use hyper::body::Frame;
use quorate_advisor::review::Item;
use quorate_api::clients::ClientsReport;
use quorate_gateway::Metrics;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::guard::LoginCheck;
use super::limits::{
    ALIVE_EVERY, CHART_EVERY, CLIENTS_EVERY, LOOK_EVERY, LOOK_PAUSE, SECTIONS_WAITING_MAX,
    WATCHERS_MAX,
};
use super::picture::{Period, Source};
use super::searches::LastSearches;
use super::trend::Trend;
use super::view::{Section, Viewer, client_list, lag, load, personal, sections};
use super::{clients, database};
use crate::latest::Latest;
use crate::memo::Memo;

/// All sections as they were at one moment, in each variant that a browser can ask for.
#[derive(Debug, Default)]
struct Rendered {
    sections: Vec<Section>,
    /// One for each of [`Period::ALL`].
    charts: Vec<Section>,
    /// One pair for each of [`Viewer::ALL`].
    personal: Vec<[Section; 2]>,
}

/// The variant of the page that a browser shows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Watcher {
    /// The period of its charts.
    pub period: Period,
    /// The user's permission.
    pub viewer: Viewer,
}

impl Rendered {
    /// The sections of this watcher's variant.
    fn of(&self, watcher: Watcher) -> impl Iterator<Item = &Section> {
        let charts = Period::ALL.iter().position(|p| *p == watcher.period).unwrap_or_default();
        let viewer = Viewer::ALL.iter().position(|v| *v == watcher.viewer).unwrap_or_default();
        let personal = self.personal.get(viewer).into_iter().flatten();
        self.sections.iter().chain(self.charts.get(charts)).chain(personal)
    }
}

/// State that the pages of all browsers share.
#[derive(Debug)]
pub(crate) struct Live {
    rendered: watch::Sender<Arc<Rendered>>,
    /// Whether the task that renders is running.
    running: Mutex<bool>,
    /// One permit for each browser that may watch.
    permits: Arc<Semaphore>,
    /// The gateway's recent throughput and latency.
    pub trend: Arc<Trend>,
    /// The gateway's last statistics.
    pub metrics: Latest<Arc<Metrics>>,
    /// The last result of `quorate review`.
    pub review: Latest<Vec<Item>>,
    /// The searches in all databases, for that review.
    pub searches: LastSearches,
    /// The last list of clients.
    pub clients: Memo<Arc<ClientsReport>>,
    /// The last reports of the servers' load.
    pub database: Memo<Arc<database::Reports>>,
}

impl Default for Live {
    fn default() -> Self {
        Self {
            rendered: watch::Sender::default(),
            running: Mutex::new(false),
            permits: Arc::new(Semaphore::new(WATCHERS_MAX)),
            trend: Arc::default(),
            metrics: Latest::default(),
            review: Latest::default(),
            searches: LastSearches::default(),
            clients: Memo::default(),
            database: Memo::default(),
        }
    }
}

/// The sections that a browser has: [`Section::mark`] by [`Section::id`].
pub(super) type Marks = BTreeMap<String, u64>;

/// Reads `id:mark,id:mark,…` and skips invalid pairs.
pub(super) fn parse_marks(text: &str) -> Marks {
    let one = |pair: &str| {
        let (id, mark) = pair.split_once(':')?;
        Some((id.to_owned(), u64::from_str_radix(mark, 16).ok()?))
    };
    text.split(',').filter_map(one).collect()
}

impl Live {
    /// A response that sends each section whose mark differs from the browser's, until the browser
    /// leaves. `None` if [`WATCHERS_MAX`] browsers watch already.
    pub(crate) fn watch(
        self: &Arc<Self>,
        source: &impl Source,
        watcher: Watcher,
        marks: Marks,
        login: Option<LoginCheck>,
    ) -> Option<Body> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let (to, events) = mpsc::channel(SECTIONS_WAITING_MAX);
        let rendered = self.rendered.subscribe();
        self.start(source);
        if marks.contains_key(clients::NAME) || marks.contains_key(database::SECTIONS[0].0) {
            let viewer = move || login.as_ref().map_or(watcher.viewer, LoginCheck::viewer);
            tokio::spawn(send_reports(source.clone(), to.clone(), marks.clone(), viewer));
        }
        tokio::spawn(send_changes(rendered, to, watcher, marks));
        Some(Body::new(Stream { events, _permit: permit }))
    }

    /// Starts the task that renders, unless it is running.
    fn start(self: &Arc<Self>, source: &impl Source) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if !*running {
            *running = true;
            // The sections date from the last time that somebody watched.
            self.rendered.send_replace(Arc::default());
            let every = interval(LOOK_EVERY);
            tokio::spawn(render(Arc::clone(self), source.clone(), every));
        }
    }

    /// Whether nobody watches any more. The caller then has to end the task that renders.
    fn is_unwatched(&self) -> bool {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        *running = self.rendered.receiver_count() > 0;
        !*running
    }
}

/// Renders the page at intervals, and at once after each change of the replicated state.
async fn render(live: Arc<Live>, source: impl Source, mut every: Interval) {
    let mut charts: Vec<Section> = Vec::new();
    let mut drawn: Option<Instant> = None;
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut state = source.state_changes();
    while !live.is_unwatched() {
        tokio::select! {
            _ = every.tick() => {}
            Ok(()) = state.changed() => every.reset(),
        }
        let picture = source.picture().await;
        if drawn.is_none_or(|at| at.elapsed() >= CHART_EVERY) {
            drawn = Some(Instant::now());
            let now = picture.status.at;
            let chart = |period: &Period| lag(&picture, &source.lags(*period), *period, now);
            charts = Period::ALL.iter().map(chart).collect();
        }
        let personal = Viewer::ALL.map(|viewer| personal(viewer, &picture)).into();
        let sections = sections(&picture);
        let rendered = Rendered { sections, charts: charts.clone(), personal };
        live.rendered.send_replace(Arc::new(rendered));
        sleep(LOOK_PAUSE).await;
    }
}

/// Sends one browser the sections that change, until it leaves.
async fn send_changes(
    mut rendered: watch::Receiver<Arc<Rendered>>,
    to: mpsc::Sender<Bytes>,
    watcher: Watcher,
    mut marks: Marks,
) {
    // A browser names the sections of its view. Without names, it gets all.
    let wants_all = marks.is_empty();
    loop {
        let now = Arc::clone(&rendered.borrow_and_update());
        for section in now.of(watcher) {
            if (wants_all || marks.contains_key(section.id))
                && marks.insert(section.id.to_owned(), section.mark) != Some(section.mark)
                && to.send(event(section)).await.is_err()
            {
                return;
            }
        }
        tokio::select! {
            changed = timeout(ALIVE_EVERY, rendered.changed()) => match changed {
                Ok(Err(_)) => return,
                Ok(Ok(())) => {}
                Err(_) => {}
            },
            () = to.closed() => return,
        }
        if to.capacity() == to.max_capacity() && to.send(alive()).await.is_err() {
            return;
        }
    }
}

/// Sends one browser the clients or the servers' load, until it leaves. These are not rendered with the
/// other sections, because they query all nodes, and a silent one would delay the whole page.
async fn send_reports(
    source: impl Source,
    to: mpsc::Sender<Bytes>,
    mut marks: Marks,
    viewer: impl Fn() -> Viewer,
) {
    while !to.is_closed() {
        let sections = if marks.contains_key(clients::NAME) {
            vec![client_list(source.clients().await.as_deref(), viewer())]
        } else {
            load(source.database().await.as_deref(), viewer())
        };
        for section in sections {
            if marks.insert(section.id.to_owned(), section.mark) != Some(section.mark) {
                let _ = to.send(event(&section)).await;
            }
        }
        sleep(CLIENTS_EVERY).await;
    }
}

/// A section as a server-sent event: its id and mark, then its HTML. Every line of the HTML needs
/// the prefix `data:`, or the browser would read it as another field.
fn event(section: &Section) -> Bytes {
    let mut out = format!("event: section\ndata: {} {:x}\n", section.id, section.mark);
    for line in section.html.split(['\n', '\r']) {
        out += "data: ";
        out += line;
        out.push('\n');
    }
    out.push('\n');
    out.into()
}

fn alive() -> Bytes {
    Bytes::from_static(b"event: alive\ndata:\n\n")
}

/// The body of a response that ends only when the browser leaves.
struct Stream {
    events: mpsc::Receiver<Bytes>,
    _permit: OwnedSemaphorePermit,
}

impl hyper::body::Body for Stream {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let bytes = ready!(self.events.poll_recv(cx));
        Poll::Ready(bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::State;

    use super::*;
    use crate::page::fixture;
    use crate::page::picture::{LagHistory, Picture};

    /// Reports each time that somebody asks for a picture.
    #[derive(Clone)]
    struct Observed {
        asked: mpsc::UnboundedSender<()>,
        state: watch::Receiver<Arc<State>>,
    }

    impl Source for Observed {
        async fn picture(&self) -> Picture {
            let _ = self.asked.send(());
            fixture::picture()
        }

        fn lags(&self, _period: Period) -> LagHistory {
            LagHistory::default()
        }

        fn state_changes(&self) -> watch::Receiver<Arc<State>> {
            self.state.clone()
        }
    }

    #[tokio::test]
    async fn a_change_of_the_replicated_state_is_rendered_before_the_next_interval() {
        let (change, state) = watch::channel(Arc::default());
        let (asked, mut pictures) = mpsc::unbounded_channel();
        let live = Arc::new(Live::default());
        let _watcher = live.rendered.subscribe();
        let hours = interval(std::time::Duration::from_secs(36_000));
        tokio::spawn(render(live, Observed { asked, state }, hours));
        for _ in 0..3 {
            let picture = timeout(std::time::Duration::from_secs(60), pictures.recv()).await;
            assert!(picture.is_ok_and(|picture| picture.is_some()), "nothing was rendered");
            change.send_replace(Arc::default());
        }
    }

    fn section(id: &'static str, html: &str, mark: u64) -> Section {
        Section { id, title: "", html: html.into(), mark }
    }

    #[test]
    fn invalid_marks_are_skipped() {
        let marks = parse_marks("now:1f,cluster:a,x:zz,nonsense,:");
        assert_eq!(marks, [("cluster".to_owned(), 10), ("now".to_owned(), 31)].into());
    }

    #[test]
    fn each_line_of_a_section_has_the_prefix() {
        let event = event(&section("now", "a\n\nevent: x\rb", 255));
        assert_eq!(
            event,
            "event: section\ndata: now ff\ndata: a\ndata: \ndata: event: x\ndata: b\n\n"
        );
    }

    #[tokio::test]
    async fn a_browser_gets_only_changed_sections_of_its_view() {
        let personal = |html, mark| [section("act", html, mark), section("login", html, mark)];
        let (renders, rendered) = watch::channel(Arc::new(Rendered {
            sections: vec![
                section("now", "a", 1),
                section("elsewhere", "e", 7),
                section("next", "b", 2),
            ],
            charts: vec![section("lag", "c", 3)],
            personal: vec![personal("reader", 5), personal("operator", 6)],
        }));
        let (to, mut events) = mpsc::channel(SECTIONS_WAITING_MAX);
        let marks = [("now", 1), ("next", 0), ("lag", 9), ("act", 6), ("login", 5)];
        let marks = marks.map(|(id, mark)| (id.to_owned(), mark)).into();
        let watcher = Watcher { period: Period::Minutes, viewer: Viewer::Operator };
        tokio::spawn(send_changes(rendered, to, watcher, marks));
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        assert!(text(events.recv().await.unwrap()).contains("next 2"));
        assert!(text(events.recv().await.unwrap()).contains("lag 3"));
        let login = text(events.recv().await.unwrap());
        assert!(login.contains("login 6"), "the person has logged in since: {login}");
        renders.send_replace(Arc::new(Rendered {
            sections: vec![section("now", "d", 4), section("next", "b", 2)],
            ..Rendered::default()
        }));
        let (mut changed, mut rest) = (String::new(), 0);
        while changed.is_empty() {
            let event = text(events.recv().await.unwrap());
            if event.starts_with("event: section") { changed = event } else { rest += 1 }
        }
        assert!(changed.contains("now 4") && rest <= 1, "{changed}");
    }
}

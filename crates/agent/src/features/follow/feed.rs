//! Connects the local walreceiver to the source of a cluster that follows.
//!
//! WAL from the archive is placed while the walreceiver waits for its connection. So it has no
//! segment open then, and closing the relay for an election also ends the placing (rule R22).

use std::io;
use std::sync::{Arc, PoisonError};

use quorate_core::state::{Folder, Partner, Source, State};
use quorate_core::{Lsn, Report, TimelineId};
use quorate_replication::{BoxFuture, BoxStream, Ceiling, Target};
use tokio::time::sleep;

use super::call::{Ask, Reply, call, unexpected};
use super::limits::{ARCHIVE_EVERY, FEED_RETRY, LOOK_EVERY};
use super::login::Login;
use super::{Following, archive, foreign};
use crate::wal::compression;
use crate::wal::feed::{Answer, FeedNews, Follow};

/// The target of the relay. `local` does what is the same for every sender.
pub(crate) struct FromSource {
    pub(crate) following: Arc<Following>,
    pub(crate) local: Follow,
}

impl Target for FromSource {
    fn ceiling(&self) -> Option<&Ceiling> {
        self.local.ceiling()
    }

    fn open(&self) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let (end, needs) = self.local.own_end().await?;
            let (pause, why) = match Box::pin(self.connect(&end, needs)).await {
                Ok(Some(stream)) => return Ok(stream),
                Ok(None) => (ARCHIVE_EVERY, "the archive has no more WAL".to_owned()),
                Err(why) => {
                    let mut known = self.following.lock();
                    let is_new = known.refusal.replace(why.clone()).as_ref() != Some(&why);
                    if is_new {
                        tracing::info!(why, "this node gets no WAL from the source");
                    }
                    known.placed = None;
                    (if is_new { LOOK_EVERY / 2 } else { FEED_RETRY }, why)
                }
            };
            sleep(pause).await;
            Err(io::Error::other(why))
        })
    }

    /// From the start of its segment, a stream on a poor line might never get any further.
    fn stream_start(&self, timeline: TimelineId, from: Lsn) -> BoxFuture<'_, Lsn> {
        self.local.stream_start(timeline, from)
    }

    fn asked(&self, timeline: TimelineId, from: Lsn) -> BoxFuture<'_, io::Result<()>> {
        // A foreign standby may be promoted while it streams. A new tunnel checks its new history.
        let is_foreign = self.following.node.parts.consensus.state().lead.partner().is_none();
        let newest =
            self.local.timelines.lock().unwrap_or_else(PoisonError::into_inner).last().copied();
        if is_foreign && Some(timeline) > newest {
            return Box::pin(async { Err(io::Error::other("the server has a new timeline")) });
        }
        self.local.asked(timeline, from)
    }
}

impl FromSource {
    /// `None`: this node has all WAL of the archive, and no other way to get more.
    async fn connect(&self, end: &Report, needs: Option<Lsn>) -> Result<Option<BoxStream>, String> {
        let state = self.following.node.parts.consensus.state();
        let source = state.lead.source().ok_or("the cluster no longer follows")?;
        let answered = match source {
            Source::Archive(folder) => return self.place(folder, end, needs).await,
            Source::Cluster(partner) => self.ask_cluster(partner, &state, end, needs).await,
            Source::Server { .. } => {
                let (news, term) = (self.local.news.clone(), self.local.term);
                let gone = move || drop(news.try_send(FeedNews::LogGone { term }));
                foreign::stream(&Login::of(source)?, state.system_id, end, gone).await
            }
        };
        let (answer, stream) = match (answered, source.archive()) {
            (Err(link), Some(folder)) if self.following.is_link_lost() => {
                return self
                    .place(folder, end, needs)
                    .await
                    .map_err(|why| format!("{link}; {why}"));
            }
            (answered, _) => answered?,
        };
        // The archive spares a new copy over the line between the regions.
        if let (Answer::LogGone, Some(folder)) = (&answer, source.archive())
            && let Ok(Some(ended)) = self.place(folder, end, needs).await
        {
            return Ok(Some(ended));
        }
        self.following.lock().placed = None;
        self.local.accept(answer, end, needs.is_some()).await.map_err(|e| e.to_string())?;
        Ok(Some(stream))
    }

    async fn ask_cluster(
        &self,
        partner: &Partner,
        state: &State,
        end: &Report,
        needs: Option<Lsn>,
    ) -> Result<(Answer, BoxStream), String> {
        let following = &self.following;
        let silent = || {
            following
                .failure(partner)
                .map_or("it has not answered yet".to_owned(), |why| why.to_string())
        };
        let (remote, _) = following.remote_status(partner).ok_or_else(silent)?;
        let links = match (remote.writer, remote.given) {
            (Some(writer), _) => vec![writer.link],
            (None, Some(given)) if end.lsn < given.wal.end => partner.places.links.clone(),
            (None, _) => Vec::new(),
        };
        let mut why = "it has no writer now".to_owned();
        for link in links {
            let (number, system_id) = (state.lead.number, state.system_id);
            let ask = Ask::Wal { number, end: end.clone(), needs, compressed: true, system_id };
            why = match call(&following.route(&link), partner, ask).await {
                Ok((Reply::Tunnel(Answer::NotServing { because }), _)) => because,
                Err(error) => error.to_string(),
                Ok((Reply::Tunnel(answer), stream)) => return Ok((answer, Box::new(stream))),
                Ok((Reply::CompressedWal(answer), stream)) => {
                    return Ok((answer, compression::receiving(stream)));
                }
                Ok(_) => unexpected().to_string(),
            };
        }
        Err(why)
    }

    /// Places the archive's next WAL. The result is a stream that has ended: PostgreSQL looks into
    /// `pg_wal` again only after its walreceiver has failed.
    async fn place(
        &self,
        folder: &Folder,
        end: &Report,
        needs: Option<Lsn>,
    ) -> Result<Option<BoxStream>, String> {
        let database = &self.local.database;
        database.wal.await_clearing().await;
        let is_more = archive::place(&self.following, database, folder, end).await?;
        if needs.is_none() {
            database.admit(self.local.term, end.lsn);
        }
        Ok(is_more.then(|| Box::new(tokio::io::empty()) as BoxStream))
    }
}

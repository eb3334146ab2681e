//! On every data node but the head: keeps the spare as a standby of the head's spare.

use std::io;
use std::sync::Arc;

use quorate_agent::shared::progress::failed;
use quorate_core::NodeId;
use quorate_link::{Kind, Links, clock};
use quorate_postgres::Mode;
use quorate_replication::{BoxFuture, BoxStream, RelayOptions, RelaySocket, Target};
use quorate_sql::Error;
use tokio::time::sleep;

use crate::context::Context;
use crate::limits::{SPARE_DIVERGED_LOOK, SPARE_STALLED_MAX, UPGRADE_LOOK};

/// The time of a message counts only while replay is not behind.
const ADVANCE: &str = "
    concat(pg_last_wal_replay_lsn(), (SELECT last_msg_receipt_time FROM pg_stat_wal_receiver
        WHERE status = 'streaming' AND flushed_lsn = pg_last_wal_replay_lsn()))";

struct Head(Links, NodeId);

impl Target for Head {
    fn open(&self) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async {
            Ok(Box::new(self.0.dial(self.1, Kind::Spare).await.map_err(io::Error::other)?)
                as BoxStream)
        })
    }
}

/// Follows until something fails.
pub(crate) async fn follow(context: &Context<'_>) -> Result<!, Error> {
    let Context { node, spare, progress, .. } = context;
    // Until a writer serves, the disk belongs to the node's own server.
    while context.record()?.spare.is_none()
        || node.parts.consensus.state().authority.reign().is_none()
    {
        sleep(UPGRADE_LOOK).await;
    }
    let dir = &spare.options.relay_dir;
    let owner = spare.options.run_as.as_ref().map(|user| (user.uid, user.gid));
    let relay = RelaySocket::bind(&RelayOptions { dir: dir.clone(), owner })
        .map_err(|e| Error::Refused(e.to_string()))?;
    relay.set_target(Some(Arc::new(Head(node.parts.links.clone(), context.upgrade.head))));
    if spare.system_id().await != context.record()?.spare {
        spare.process.stop(Mode::Immediate).await;
        quorate_postgres::spare::discard(&spare.options).await.map_err(failed)?;
        spare.copy(dir, progress).await?;
    }
    loop {
        // Its WAL has diverged, or the head no longer has the WAL that it needs.
        progress.problem(stream(context).await.err().map(|error| error.to_string()));
        sleep(UPGRADE_LOOK).await;
        spare.copy(dir, progress).await?;
    }
}

/// Returns without an error if this spare's WAL has diverged from the head's.
async fn stream(context: &Context<'_>) -> Result<(), Error> {
    let Context { node, spare, .. } = context;
    spare.start(context.database, Some((&spare.options.relay_dir, node.parts.me.as_str()))).await?;
    let session = spare.server.open().await?;
    crate::consumers::drop_leftovers(&session).await?;
    let mut seen = (String::new(), clock::now());
    let mut looked = seen.1;
    context.progress.problem(None);
    while clock::now().since(seen.1) < SPARE_STALLED_MAX {
        let advance: String = session.value(ADVANCE, &[]).await?;
        if advance != seen.0 {
            seen = (advance, clock::now());
        }
        if clock::now().since(seen.1.max(looked)) > SPARE_DIVERGED_LOOK {
            looked = clock::now();
            if has_diverged(context).await? {
                return Ok(());
            }
        }
        // The next start replays from the last restart point, while clients wait.
        if node.parts.consensus.state().holds_for_upgrade() {
            session.batch("CHECKPOINT").await?;
        }
        sleep(UPGRADE_LOOK / 2).await;
    }
    Err(Error::Refused(format!("{} gets no WAL from {}", spare.server.name, context.upgrade.head)))
}

/// After a change of writer, this spare may be ahead of the one that became the head.
async fn has_diverged(Context { spare, .. }: &Context<'_>) -> Result<bool, Error> {
    let Some(replayed) = spare.admin.probe().await.map_err(failed)?.replayed else {
        return Ok(false);
    };
    // In doubt, the longer wait decides.
    Ok(quorate_postgres::spare::has_diverged(&spare.options, replayed).await.unwrap_or(false))
}

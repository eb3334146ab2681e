//! Copies the writer's journal of changed definitions to the gateways of other nodes.
//!
//! The stream begins with a position, after which the writer's node sends each change as it reads it.

use std::cell::{Cell, Ref, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use quorate_core::{Lsn, Term};
use quorate_replication::{DefinitionChange, Journal};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep};

use crate::limits;
use crate::nodes::stream_header;
use crate::stream::Stream;
use crate::world::{Token, World, Writer};

/// A thread's access to the journal of the present term.
#[derive(Default)]
pub(crate) struct Journals {
    journal: RefCell<Option<Arc<Journal>>>,
    /// The term for which a stream is open, or has just failed, and since when.
    stream: Cell<Option<(Term, Instant)>>,
}

impl Journals {
    #[inline]
    pub(crate) fn get(&self) -> Ref<'_, Option<Arc<Journal>>> {
        self.journal.borrow()
    }

    /// The end of this term's journal, as far as it has arrived.
    #[inline]
    pub(crate) fn end(&self, term: Term) -> Option<Token> {
        let lsn = self.get().as_ref().filter(|journal| journal.term() == term)?.end()?;
        Some(Token { term, lsn })
    }

    /// Makes sure that this writer's journal is here or under way.
    pub(crate) fn follow(self: &Rc<Self>, world: &Arc<dyn World>, writer: Writer) {
        if writer.here {
            let commits = world.local().and_then(|local| local.commits);
            if let Some(commits) = commits {
                self.journal.replace(Some(commits.journal()));
            }
            return;
        }
        if self.stream.get().is_some_and(|(term, _)| term >= writer.term) {
            return;
        }
        let stream = Some((writer.term, Instant::now()));
        self.stream.set(stream);
        let (this, world) = (Rc::clone(self), Arc::clone(world));
        tokio::task::spawn_local(async move {
            let mut changes = world.changes();
            let serves =
                || world.view().term <= writer.term && !world.view().lost.contains(&writer.node);
            tokio::select! {
                Err(error) = this.copy(&*world, writer) => {
                    tracing::debug!(%error, "the writer reports no more changes of definitions");
                }
                () = async { while serves() && changes.changed().await.is_ok() {} } => {}
            }
            this.journal.borrow_mut().take_if(|journal| journal.term() == writer.term);
            sleep(limits::JOURNAL_AGAIN).await;
            this.stream.update(|present| present.filter(|_| present != stream));
        });
    }

    async fn copy(&self, world: &dyn World, writer: Writer) -> io::Result<!> {
        let mut stream = BufReader::new(world.dial(writer.node).await.map_err(io::Error::other)?);
        stream.write_all(&stream_header::journal(writer.term)).await?;
        stream.flush().await?;
        let journal = Journal::new(writer.term, Lsn(stream.read_u64().await?));
        if self.get().as_ref().is_none_or(|known| known.term() <= writer.term) {
            self.journal.replace(Some(Arc::clone(&journal)));
        }
        loop {
            let end = Lsn(stream.read_u64().await?);
            let xid = stream.read_u32().await?;
            let database = stream.read_u32().await?;
            let mut objects = Vec::new();
            for _ in 0..stream.read_u16().await? {
                objects.push(stream.read_u32().await?);
            }
            journal.add(DefinitionChange { end, xid, database, objects });
        }
    }
}

/// Sends the journal until the other gateway leaves, or has missed a change.
pub(crate) async fn serve(mut stream: impl Stream, journal: &Journal) -> io::Result<()> {
    let mut out = BytesMut::new();
    let (mut sent, _) = journal.since(Lsn(0));
    out.put_u64(sent.0);
    loop {
        let news = journal.news();
        let (begin, changes) = journal.since(sent);
        if begin != sent || journal.end().is_none() {
            return Ok(());
        }
        for change in changes {
            sent = change.end;
            out.put_u64(sent.0);
            out.put_u32(change.xid);
            out.put_u32(change.database);
            let count = u16::try_from(change.objects.len()).unwrap_or(0);
            out.put_u16(count);
            change.objects.iter().take(count.into()).for_each(|oid| out.put_u32(*oid));
        }
        stream.write_all_buf(&mut out).await?;
        stream.flush().await?;
        tokio::select! {
            () = news => {}
            _ = stream.read_u8() => return Ok(()),
        }
    }
}

//! Keeps the gateway's cache of the catalog up to date.
//!
//! Reading the catalog delays the client's next statement by milliseconds. So DDL causes a read
//! only if it may define code, and a series of such statements shares one read. The gateway also
//! reads the catalog when the cache has expired.

use crate::pool::account::Account;
use crate::pool::catalog_queries::{
    Bookmark, CALLS, CHANGES, COLUMNS, FUNCTIONS, Found, HIDDEN_BUILT_IN, HIDDEN_VOLATILE,
    RELATIONS, SEQUENCES,
};
use crate::pool::function_catalog::Catalog;
use crate::pool::server::{Answer, Gone, Part, Server};
use crate::worker::thread::Worker;

/// Reads the functions of the database, if this server shows a state that is newer than the known
/// one by at least `age_ms`. A replica shows an old state.
pub(crate) async fn learn_functions(
    worker: &Worker,
    account: &Account,
    server: &mut Server,
    (now, age_ms): (u64, u64),
) -> Result<(), Gone> {
    let shown = match server.part {
        Part::Writer(_) => now,
        Part::Replica => {
            let view = worker.view();
            let replica = view.replicas.iter().find(|r| r.node == server.node);
            let late = replica.map(|r| r.behind_ms.saturating_add(worker.view_age_ms()));
            now.saturating_sub(late.unwrap_or(now))
        }
    };
    // A replica that lags must not replace newer knowledge.
    if shown < account.functions_read.get() && account.functions().known
        || !account.lacks_functions(shown, age_ms)
    {
        return Ok(());
    }
    // Only a read of all code finds dropped objects, so an expired cache needs one.
    let is_old = age_ms > 0 && shown >= account.functions_read.get() + age_ms;
    account.functions_read.set(shown);
    let asked = account.next_functions_query();
    let (known, bookmark) = (account.functions(), account.bookmark());
    let mut reader = Reader { server, bookmark, failed: None };
    let last_loss = worker.view().last_loss.max(worker.view().wal_began.map(|began| began.term));
    let catalog = if account.lacks_tables(shown) || reader.bookmark.last_loss != last_loss {
        account.tables_read.set(Some(shown));
        reader.bookmark = Bookmark::first(&reader.ask(CALLS).await?, last_loss);
        let mut catalog = reader.update(Catalog::default()).await?;
        catalog.end_scan(&reader.ask(COLUMNS).await?);
        catalog
    } else if is_old {
        reader.bookmark = reader.bookmark.before_code();
        reader.update(known.without_code()).await?
    } else {
        reader.update(Catalog::clone(&known)).await?
    };
    match reader.failed {
        None => {
            if catalog.recalls {
                account.recalls.set(true);
            }
            account.set_functions(asked, catalog, reader.bookmark);
        }
        Some(why) => tracing::warn!(
            database = %account.database,
            "cannot read the functions of a database; statements that call functions go to the \
             writer: {why}"
        ),
    }
    Ok(())
}

/// One read of the catalog.
struct Reader<'a> {
    server: &'a mut Server,
    bookmark: Bookmark,
    /// The first error.
    failed: Option<String>,
}

impl Reader<'_> {
    /// Adds what has changed since the bookmark to a catalog, and moves the bookmark.
    async fn update(&mut self, mut catalog: Catalog) -> Result<Catalog, Gone> {
        let changes = self.ask(CHANGES).await?;
        self.bookmark.find_regions(&changes);
        catalog.learn_changes(&changes);
        let [functions, views, other_code, sequences] =
            [Found::Functions, Found::Views, Found::OtherCode, Found::Sequences]
                .map(|what| what.is_in(&changes));
        if functions {
            catalog.learn_functions(&self.ask(FUNCTIONS).await?);
        }
        if (functions || views || other_code) && !catalog.hidden_writes {
            catalog.hidden_writes = self.is_true(HIDDEN_VOLATILE).await?
                || other_code && self.is_true(HIDDEN_BUILT_IN).await?;
        }
        if sequences {
            catalog.learn_sequences(&self.ask(SEQUENCES).await?);
        }
        let mut relations = Answer::default();
        if views || other_code || self.bookmark.has_relations() {
            relations = self.ask(RELATIONS).await?;
            catalog.learn_relations(&relations);
        }
        self.bookmark.advance(&changes, &relations);
        Ok(catalog)
    }

    async fn is_true(&mut self, query: &str) -> Result<bool, Gone> {
        Ok(self.ask(query).await?.column(0, 0) == Some(b"t"))
    }

    async fn ask(&mut self, query: &str) -> Result<Answer, Gone> {
        let answer = self.server.ask_catalog(self.bookmark.fill(query).as_bytes()).await?;
        self.failed = self.failed.take().or_else(|| answer.failed());
        Ok(answer)
    }
}

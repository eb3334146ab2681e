//! Keeps the gateway's cache of the catalog up to date.
//!
//! Reading the catalog delays the client's next statement by milliseconds. So DDL causes a read
//! only if it may define code, and a series of such statements shares one read. The gateway also
//! reads the catalog when the cache has expired.
//!
//! A server on another node gets the queries of a read together, as far as they can be foreseen.

use quorate_core::Term;

use crate::pool::account::Account;
use crate::pool::catalog_queries::{
    Bookmark, CALLS, CHANGES, COLUMNS, FUNCTIONS, Found, HIDDEN_BUILT_IN, HIDDEN_VOLATILE,
    RELATIONS, SEQUENCES,
};
use crate::pool::function_catalog::Catalog;
use crate::pool::server::{Answer, Gone, Part, Server, catalog_query};
use crate::worker::thread::Worker;

/// The queries of a read, in their order.
const UPDATE: [&str; 6] =
    [CHANGES, FUNCTIONS, HIDDEN_VOLATILE, HIDDEN_BUILT_IN, SEQUENCES, RELATIONS];

/// How much a read covers.
#[derive(Clone, Copy)]
enum Scope {
    Tables,
    Code,
    Changes,
}

impl Scope {
    fn of(worker: &Worker, account: &Account, (shown, age_ms): (u64, u64)) -> Self {
        if account.lacks_tables(shown) || account.bookmark().last_loss != last_loss(worker) {
            Self::Tables
        } else if age_ms > 0 && shown >= account.functions_read.get() + age_ms {
            // Only a read of all code finds dropped objects, so an expired cache needs one.
            Self::Code
        } else {
            Self::Changes
        }
    }
}

fn last_loss(worker: &Worker) -> Option<Term> {
    let view = worker.view();
    view.last_loss.max(view.wal_began.map(|began| began.term))
}

/// Sends the queries that [`learn_functions`] is going to ask. Returns whether these are likely all.
pub(crate) fn send_ahead(
    worker: &Worker,
    account: &Account,
    server: &mut Server,
    when: (u64, u64),
) -> bool {
    let last = account.bookmark();
    let (bookmark, queries, are_all) = match Scope::of(worker, account, when) {
        Scope::Tables if account.functions().known => {
            (last.before_tables(), [&[CALLS][..], &UPDATE, &[COLUMNS]].concat(), true)
        }
        Scope::Tables => (last, vec![CALLS], false),
        Scope::Code => (last.before_code(), UPDATE.to_vec(), true),
        Scope::Changes => (last, vec![CHANGES], false),
    };
    Reader { server, bookmark, failed: None }.send_ahead(queries);
    are_all
}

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
    let scope = Scope::of(worker, account, (shown, age_ms));
    if !server.is_ahead() {
        send_ahead(worker, account, server, (shown, age_ms));
    }
    account.functions_read.set(shown);
    let asked = account.next_functions_query();
    let (known, bookmark) = (account.functions(), account.bookmark());
    let mut reader = Reader { server, bookmark, failed: None };
    let catalog = match scope {
        Scope::Tables => {
            account.tables_read.set(Some(shown));
            reader.scan(last_loss(worker)).await?
        }
        Scope::Code => {
            reader.bookmark = reader.bookmark.before_code();
            reader.update(known.without_code()).await?
        }
        Scope::Changes => reader.update(Catalog::clone(&known)).await?,
    };
    reader.server.catch_up().await?;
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
    /// Reads all tables and all code.
    async fn scan(&mut self, last_loss: Option<Term>) -> Result<Catalog, Gone> {
        let calls = self.ask(CALLS).await?;
        self.bookmark = Bookmark::first(&calls, last_loss);
        self.bookmark.expect_regions(&calls);
        if !self.server.is_ahead() {
            self.send_ahead(UPDATE.into_iter().chain([COLUMNS]));
        }
        let mut catalog = self.update(Catalog::default()).await?;
        catalog.end_scan(&self.ask(COLUMNS).await?);
        Ok(catalog)
    }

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

    fn send_ahead(&mut self, queries: impl IntoIterator<Item = &'static str>) {
        if self.server.here {
            return;
        }
        for query in queries {
            self.server.send_ahead(catalog_query(self.bookmark.fill(query).as_bytes()));
        }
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

//! An account's access to the shared catalog. The usual statement needs no lock and no analysis.

use std::cell::{Cell, Ref, RefCell};
use std::sync::Arc;

use foldhash::HashMap;
use quorate_replication::Journal;
use quorate_wire::sql::{self, Options, Script, Shapes, Verb, Why};

use super::shared::SharedCatalog;
use super::{Catalog, Code, Reach};
use crate::limits;
use crate::world::Token;

pub(crate) struct LocalCatalog {
    pub(crate) shared: Arc<SharedCatalog>,
    /// The changes of `shared` that the fields below have seen.
    changes: Cell<u64>,
    generation: Cell<u64>,
    catalog: RefCell<Arc<Catalog>>,
    /// The last position for which [`LocalCatalog::has`] was true.
    complete: Cell<Option<Option<Token>>>,
    /// The same, but it outlasts changes of `shared`.
    pub(super) was_complete: Cell<Option<Token>>,
    shapes: RefCell<Shapes>,
    /// By the fingerprints of texts.
    reach: RefCell<HashMap<u64, Reach>>,
}

impl LocalCatalog {
    pub(crate) fn new(shared: Arc<SharedCatalog>) -> Self {
        Self {
            shared,
            changes: Cell::new(0),
            generation: Cell::new(0),
            catalog: RefCell::default(),
            complete: Cell::new(None),
            was_complete: Cell::new(None),
            shapes: RefCell::default(),
            reach: RefCell::default(),
        }
    }

    /// The catalog as of the last [`LocalCatalog::update`]. Do not keep it across a wait.
    #[inline]
    pub(crate) fn get(&self) -> Ref<'_, Catalog> {
        Ref::map(self.catalog.borrow(), |catalog| &**catalog)
    }

    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// Takes over what any thread has read.
    #[inline]
    pub(crate) fn update(&self) {
        if self.changes.get() != self.shared.changes() {
            self.take_changes();
        }
    }

    #[cold]
    fn take_changes(&self) {
        let state = self.shared.state();
        self.changes.set(self.shared.changes());
        self.complete.set(None);
        if self.generation.replace(state.generation) != state.generation {
            self.catalog.replace(Arc::clone(&state.catalog));
            self.shapes.take();
            self.reach.take();
        }
    }

    /// Whether the catalog has all changes up to this position of the journal. Updates it first.
    #[inline]
    pub(crate) fn has(&self, position: Option<Token>, journal: Option<&Journal>) -> bool {
        self.update();
        if self.complete.get() == Some(position) {
            return true;
        }
        let has = self.shared.state().has(position, journal);
        self.complete.set(has.then_some(position));
        self.was_complete.update(|known| if has { known.max(position) } else { known });
        self.update();
        has
    }

    /// `options` must have this catalog.
    #[inline]
    pub(crate) fn classify(&self, text: &[u8], options: &Options<'_>) -> Script {
        match options.standard_strings && options.whole {
            true => self.shapes.borrow_mut().classify(text, options),
            false => sql::classify(text, options),
        }
    }

    /// What a text with these parameter types reaches. See [`Catalog::of_text`].
    #[inline]
    pub(crate) fn of(&self, script: &Script, sql: &[u8], types: &[u8], is_readable: bool) -> Code {
        let is_cut = script.sets_unseen && sql.len() + 1 >= limits::QUERY_SEEN;
        let is_exact = is_readable && !is_cut && script.because != Why::Unlexable;
        let known = self.reach.borrow().get(&script.fingerprint).copied().filter(|_| is_exact);
        let mut code = known.map_or_else(|| self.analyse(script, sql, is_exact), Code::from);
        code.reach |= self.get().of_types(types);
        if is_cut {
            code.reach = self.get().with_unknown(code.reach | Reach::ANY_STATEMENT);
        }
        code
    }

    #[cold]
    fn analyse(&self, script: &Script, sql: &[u8], is_exact: bool) -> Code {
        let code = self.get().of_text(sql, is_exact);
        if !code.reach.contains(Reach::RUNS_TEXT) {
            let mut known = self.reach.borrow_mut();
            if known.len() >= limits::ANALYSED_MAX {
                known.clear();
            }
            known.insert(script.fingerprint, code.reach);
        }
        code
    }
}

/// Whether a text can reach code by its own words. Deferred triggers and cursors count for the statement
/// that has named their table.
#[inline]
pub(crate) fn can_reach(script: &Script) -> bool {
    script.statements > 1
        || script.sets_unseen
        || !matches!(
            script.first,
            Verb::Empty
                | Verb::Begin(_)
                | Verb::Commit { .. }
                | Verb::Rollback { .. }
                | Verb::Savepoint
                | Verb::Release
                | Verb::RollbackTo
                | Verb::Set(_)
                | Verb::Reset(_)
                | Verb::Show(_)
                | Verb::Discard(_)
                | Verb::Deallocate(_)
        )
}

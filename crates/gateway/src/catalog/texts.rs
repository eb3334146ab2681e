//! The texts that a server connection has run since the catalog was last known to be up to date. If
//! definitions have changed meanwhile, they are judged again.

use std::ops::Range;

use quorate_wire::sql::Script;

use super::local::LocalCatalog;
use super::{Catalog, Code, Reach};
use crate::limits;
use crate::world::Token;

/// Repetitions among so many texts are kept only once.
const RECENT: usize = 16;

#[derive(Default)]
pub(crate) struct Texts {
    bytes: Vec<u8>,
    all: Vec<Text>,
    /// The catalog's generation at the first of them.
    generation: Option<u64>,
    /// That catalog had all changes up to this position of the journal.
    pub(crate) known_to: Option<Token>,
    lacks_some: bool,
    /// The length of `bytes` when they were last doubted.
    doubted: usize,
}

struct Text {
    fingerprint: u64,
    sql: Range<usize>,
    types: Range<usize>,
}

impl Texts {
    #[inline]
    pub(crate) fn add(
        &mut self,
        catalog: &LocalCatalog,
        script: &Script,
        sql: &[u8],
        types: &[u8],
    ) {
        if self.generation.is_none() {
            self.generation = Some(catalog.generation());
            self.known_to = catalog.was_complete.get();
        }
        let fingerprint = script.fingerprint;
        let is_known = self.all.iter().rev().take(RECENT).any(|it| it.fingerprint == fingerprint);
        if is_known && script.statements == 1 && script.first.is_plain() {
            return;
        }
        if self.bytes.len() + sql.len() + types.len() > limits::TEXTS_BYTES_MAX {
            self.lacks_some = true;
            return;
        }
        let [sql, types] = [sql, types].map(|part| {
            self.bytes.push(b';');
            self.bytes.extend_from_slice(part);
            self.bytes.len() - part.len()..self.bytes.len()
        });
        self.all.push(Text { fingerprint, sql, types });
    }

    /// `None` without any text.
    #[inline]
    pub(crate) fn generation(&self) -> Option<u64> {
        self.generation
    }

    /// The texts since the last call of [`Texts::doubt`].
    pub(crate) fn latest(&self) -> &[u8] {
        &self.bytes[self.doubted..]
    }

    /// Makes them count as judged by no catalog at all.
    pub(crate) fn doubt(&mut self) {
        self.generation = Some(u64::MAX);
        self.doubted = self.bytes.len();
    }

    pub(crate) fn judge(&self, catalog: &Catalog, is_readable: bool) -> Code {
        let mut all = Code::default();
        for Text { sql, types, .. } in &self.all {
            let code = catalog.of_text(&self.bytes[sql.clone()], is_readable);
            all.reach |= code.reach | catalog.of_types(&self.bytes[types.clone()]);
            all.settings.extend(code.settings);
        }
        if self.lacks_some {
            all.reach |= catalog.with_unknown(Reach::ANY_STATEMENT);
        }
        all
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() > limits::TEXTS_BYTES_KEPT {
            *self = Self::default();
        }
        self.bytes.clear();
        self.all.clear();
        self.doubted = 0;
        self.generation = None;
        self.lacks_some = false;
    }
}

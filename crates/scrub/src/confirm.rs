//! Takes a closer look at a scrub's suspects, and puts the damaged ones on their nodes' lists.

use std::collections::BTreeMap;

use quorate_api::scrub::{DamageRequest, EditDamage};
use quorate_core::NodeId;
use quorate_core::damage::{BadPage, DamagedPage};
use quorate_core::scrub::NAMED_MAX;
use tokio::time::timeout;

use crate::compare::{Copy, confirm, judge};
use crate::limits::{NAMING_WAIT, PAGES_MAX};
use crate::members::Members;
use crate::scan::Run;
use crate::{Error, Peers};

/// What a file belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    /// This relation.
    Relation(String),
    /// Nothing that has committed. A crash leaves such files behind, and has not flushed them.
    Nothing,
    /// The catalog cannot be read, perhaps because it is the damaged relation.
    Unknown,
}

impl Owner {
    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Self::Relation(name) => Some(name.clone()),
            Self::Nothing | Self::Unknown => None,
        }
    }
}

impl<P: Peers> Members<'_, P> {
    /// Asks the writer's catalogs about the files of these pages.
    pub(crate) async fn owners<'a>(
        &self,
        pages: impl Iterator<Item = &'a BadPage>,
    ) -> Result<BTreeMap<String, Owner>, Error> {
        let admin = &self.here.database(self.term)?.admin;
        let mut owners = BTreeMap::new();
        for BadPage { file, .. } in pages {
            if !owners.contains_key(file) {
                let owner = match timeout(NAMING_WAIT, Box::pin(admin.relation_of(file))).await {
                    Ok(Ok(Some(name))) => Owner::Relation(name),
                    Ok(Ok(None)) => Owner::Nothing,
                    Ok(Err(_)) | Err(_) => Owner::Unknown,
                };
                owners.insert(file.clone(), owner);
            }
        }
        Ok(owners)
    }
}

impl<P: Peers> Run<'_, P> {
    /// Most suspects end without a checkpoint, once the standbys have replayed a drop or a truncation.
    pub(crate) async fn confirm(&mut self) -> Result<(), Error> {
        let _turn = self.members.here.turn.lock().await;
        let pages = Vec::from_iter(std::mem::take(&mut self.suspects));
        let nodes = self.members.catch_up().await?;
        let looks = self.members.look(&nodes, &pages).await?;
        let is_wrong = |all: &[Copy]| all.iter().any(|(it, _)| judge(all, it.node).is_some());
        let mut left: Vec<_> = pages.into_iter().zip(looks.copies).collect();
        left.retain(|(_, copies)| is_wrong(copies));
        let files: Vec<_> = left.iter().map(|(page, _)| page.clone()).collect();
        let owners = self.members.owners(files.iter()).await?;
        let orphans = owners.iter().filter(|(_, owner)| **owner == Owner::Nothing);
        self.orphans.extend(orphans.map(|(file, _)| file.clone()));
        left.retain(|(page, _)| !self.orphans.contains(&page.file));
        if left.is_empty() {
            return Ok(());
        }
        let (pages, before): (Vec<_>, Vec<_>) = left.into_iter().unzip();
        let (_, nodes) = self.members.checkpoint().await?;
        let after = self.members.look(&nodes, &pages).await?.copies;
        let mut damaged: BTreeMap<NodeId, Vec<DamagedPage>> = BTreeMap::new();
        for ((page, before), after) in pages.iter().zip(&before).zip(&after) {
            for node in &nodes {
                let Some(verdict) = confirm(before, after, *node) else { continue };
                let relation = owners.get(&page.file).and_then(Owner::name);
                let flaw = verdict.flaw.unwrap_or_default();
                let known = DamagedPage { page: page.clone(), flaw, relation };
                match verdict.flaw {
                    Some(_) => damaged.entry(*node).or_default().push(known),
                    None => self.note_doubt(*node, &known),
                }
            }
        }
        self.report(damaged).await
    }

    fn note_doubt(&mut self, node: NodeId, page: &DamagedPage) {
        let tally = &mut self.scrub.tally;
        tally.doubtful += 1;
        if tally.first_doubtful.len() < NAMED_MAX {
            tally.first_doubtful.push(format!("{page} on {node}"));
        }
    }

    async fn report(&mut self, damaged: BTreeMap<NodeId, Vec<DamagedPage>>) -> Result<(), Error> {
        for (node, mut add) in damaged {
            *self.scrub.tally.damaged.entry(node).or_default() += add.len() as u64;
            add.truncate(PAGES_MAX);
            let request = DamageRequest { term: self.members.term, add, remove: Vec::new() };
            self.members.ask::<EditDamage>(&[node], &request).await?;
        }
        Ok(())
    }
}

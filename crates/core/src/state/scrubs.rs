//! Scrubs and repairs in the replicated state, so that the next writer continues a scrub.

use super::{Applied, State, WallMillis};
use crate::Term;
use crate::because::Because;
use crate::scrub::{self, Finished, NAMED_MAX, Repair, Scrub, ScrubChange, Tally};

impl State {
    pub(super) fn change_scrubs(&mut self, at: WallMillis, change: &ScrubChange) -> Applied {
        match change {
            ScrubChange::Begin { is_requested, rate_mb } => {
                return self.begin_scrub(at, *is_requested, *rate_mb);
            }
            ScrubChange::Advance { term, number, tally, is_done } => {
                return self.advance_scrub(at, (*term, *number), tally, *is_done);
            }
            ScrubChange::Cancel => {
                let number = self.scrubs.running.take().ok_or("no scrub is running")?.number;
                self.scrubs.cancelled_at = Some(at);
                let text = format!("an operator cancelled scrub {number}");
                self.note(at, "scrub-cancelled", Because::new("op-scrub", text));
            }
            ScrubChange::Returned => _ = self.scrubs.returned_at.get_or_insert(at),
            ScrubChange::Repaired { node, pages, first, is_drill } => {
                if !is_drill {
                    self.scrubs.repairs.insert(*node, Repair { at, pages: *pages });
                }
                let pages = scrub::pages(*pages);
                let text = format!("{node} replaced {pages} from a good copy, first {first}");
                self.note(at, "pages-repaired", Because::new("op-repair", text));
            }
            ScrubChange::Spread { pages } => {
                self.scrubs.spread.extend(pages.iter().cloned());
                self.scrubs.spread.truncate(NAMED_MAX);
                let first = pages.first().map_or("a page", String::as_str);
                let text = format!("the writer changed {first} while it was outdated");
                self.note(at, "damage-spread", Because::new("op-repair", text));
            }
        }
        Ok(())
    }

    fn begin_scrub(&mut self, at: WallMillis, is_requested: bool, rate_mb: Option<u32>) -> Applied {
        self.check_leads()?;
        let scrubs = &mut self.scrubs;
        if scrubs.running.as_ref().is_some_and(|it| it.is_requested || !is_requested) {
            return Err("a scrub is running already".to_owned());
        }
        scrubs.number += 1;
        let (number, tally) = (scrubs.number, Tally::default());
        scrubs.running = Some(Scrub { number, began: at, is_requested, rate_mb, tally });
        scrubs.returned_at = None;
        if is_requested {
            scrubs.spread.clear();
        }
        Ok(())
    }

    fn advance_scrub(
        &mut self,
        at: WallMillis,
        (term, number): (Term, u64),
        tally: &Tally,
        is_done: bool,
    ) -> Applied {
        if term != self.authority.term {
            return Err(format!("term {term} has ended"));
        }
        let running = self.scrubs.running.as_mut().filter(|it| it.number == number);
        running.ok_or_else(|| format!("scrub {number} is not running"))?.tally = tally.clone();
        if let Some(scrub) = self.scrubs.running.take_if(|_| is_done) {
            if tally.is_clean() && tally.compared().len() > 1 {
                self.scrubs.agreed_at = Some(scrub.began);
            }
            self.scrubs.last = Some(Finished { scrub, ended: at });
            let text = format!("scrub {number} {}", tally.words());
            self.note(at, "scrubbed", Because::new("op-scrub", text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> State {
        let mut state = State::default();
        let begin = ScrubChange::Begin { is_requested: true, rate_mb: None };
        state.change_scrubs(5, &begin).unwrap();
        state
    }

    fn end(term: Term, missed: &[&str]) -> ScrubChange {
        let nodes = ["n1", "n2", "n3"].map(|name| name.parse().unwrap()).to_vec();
        let missed = missed.iter().map(|name| (name.parse().unwrap(), String::new())).collect();
        let tally = Tally { nodes, missed, ..Tally::default() };
        ScrubChange::Advance { term, number: 1, tally, is_done: true }
    }

    #[test]
    fn the_judgement_of_an_earlier_term_does_not_count() {
        let mut state = running();
        state.authority.term = Term(2);
        assert!(state.change_scrubs(9, &end(Term(1), &[])).is_err());
        state.change_scrubs(9, &end(Term(2), &[])).unwrap();
        assert_eq!(state.scrubs.agreed_at, Some(5));
    }

    #[test]
    fn the_copies_have_agreed_only_if_the_scrub_has_read_all_of_them() {
        let mut state = running();
        state.change_scrubs(9, &end(state.authority.term, &["n3"])).unwrap();
        assert!(state.scrubs.last.is_some() && state.scrubs.agreed_at.is_none());
    }
}

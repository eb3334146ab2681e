//! Decides whether a copy may switch, and what follows a failure. No IO.

use quorate_core::because::list;
use quorate_core::copies::{Fingerprints, SwitchOptions, TableCopy, Task};

/// What must be done before applications are paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checks {
    pub(crate) definitions: bool,
    /// Whether the other side's sequences could give keys that rows outside the copy have.
    pub(crate) colliding_keys: bool,
    pub(crate) rows: bool,
    pub(crate) way_back: bool,
}

/// The results of those checks.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) differing_definitions: Option<String>,
    pub(crate) colliding_keys: Option<String>,
    pub(crate) differing_tables: Vec<String>,
}

/// Nobody can accept keys that collide, because the way back would overwrite rows.
pub(crate) fn checks(copy: &TableCopy, options: SwitchOptions) -> Checks {
    Checks {
        definitions: !options.accept_differences,
        colliding_keys: copy.writes_here() && !options.no_way_back,
        rows: !options.no_verify,
        way_back: !options.no_way_back,
    }
}

/// Whether the switch may go on. A refusal has all reasons, each with its remedy.
pub(crate) fn may_switch(found: &Found) -> Result<(), String> {
    let Found { differing_definitions, colliding_keys, differing_tables } = found;
    let mut reasons = Vec::new();
    if let Some(text) = differing_definitions {
        reasons.push(format!("{text}, or add --accept-differences"));
    }
    if let Some(text) = colliding_keys {
        reasons.push(format!("{text}. Or add --no-way-back"));
    }
    if !differing_tables.is_empty() {
        let tables = list(differing_tables);
        reasons.push(format!("the rows of {tables} differ: run `quorate copy verify --repair`"));
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join(". ")) }
}

/// The record with which the other side takes the writes. `catalogs` are that side's.
pub(crate) fn after_switch(
    copy: &TableCopy,
    options: SwitchOptions,
    catalogs: Fingerprints,
) -> TableCopy {
    let has_stream = !options.no_way_back;
    TableCopy { round: copy.round + 1, has_stream, catalogs, task: None, ..copy.clone() }
}

/// The record that gives up a failed task. `None`: it is tried again. A switch must not be, because
/// each attempt pauses the applications.
pub(crate) fn after_failure(copy: &TableCopy, why: &str) -> Option<TableCopy> {
    match copy.task? {
        Task::Verify { .. } | Task::Switch(_) => {
            Some(TableCopy { task: None, refusal: Some(why.to_owned()), ..copy.clone() })
        }
        Task::Start | Task::Finish { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Secret;
    use quorate_core::copies::ChosenTable;

    use super::*;

    const CAREFUL: SwitchOptions = SwitchOptions {
        no_way_back: false,
        no_verify: false,
        schemas_are_equal: false,
        accept_differences: false,
    };
    const ALL: Checks =
        Checks { definitions: true, colliding_keys: true, rows: true, way_back: true };

    /// A copy of one table out of this cluster.
    fn outward(task: Option<Task>) -> TableCopy {
        TableCopy {
            revision: 7,
            id: "0a".to_owned(),
            database: "shop".to_owned(),
            tables: vec![ChosenTable { name: "public.t".to_owned(), filter: None }],
            other: Secret::default(),
            password: Secret::default(),
            gateways: Vec::new(),
            round: 0,
            has_stream: true,
            catalogs: Fingerprints::new(),
            task,
            refusal: None,
        }
    }

    #[test]
    fn each_option_skips_only_its_own_check() {
        let with = |options| checks(&outward(None), options);
        assert_eq!(with(CAREFUL), ALL);
        assert_eq!(
            with(SwitchOptions { no_verify: true, ..CAREFUL }),
            Checks { rows: false, ..ALL }
        );
        assert_eq!(
            with(SwitchOptions { accept_differences: true, ..CAREFUL }),
            Checks { definitions: false, ..ALL }
        );
        assert_eq!(
            with(SwitchOptions { no_way_back: true, ..CAREFUL }),
            Checks { way_back: false, colliding_keys: false, ..ALL }
        );
    }

    #[test]
    fn keys_cannot_collide_when_the_writes_return() {
        let switched = after_switch(&outward(None), CAREFUL, Fingerprints::new());
        assert_eq!(checks(&switched, CAREFUL), Checks { colliding_keys: false, ..ALL });
    }

    #[test]
    fn a_refusal_names_every_reason() {
        assert_eq!(may_switch(&Found::default()), Ok(()));
        let found = Found {
            differing_definitions: Some("make them equal".to_owned()),
            colliding_keys: Some("keys collide".to_owned()),
            differing_tables: vec!["t".to_owned()],
        };
        let all = "make them equal, or add --accept-differences. keys collide. Or add --no-way-back. \
                   the rows of t differ: run `quorate copy verify --repair`";
        assert_eq!(may_switch(&found), Err(all.to_owned()));
    }

    #[test]
    fn a_switch_moves_the_writes_and_ends_its_task() {
        let options = SwitchOptions { no_way_back: true, ..CAREFUL };
        let before = outward(Some(Task::Switch(options)));
        let after = after_switch(&before, options, Fingerprints::new());
        assert_eq!((before.writes_here(), after.writes_here()), (true, false));
        assert_eq!((after.task, after.has_stream), (None, false));
        assert!(after_switch(&before, CAREFUL, Fingerprints::new()).has_stream);
    }

    #[test]
    fn a_failed_switch_is_given_up_and_leaves_the_writes_where_they_are() {
        let after = after_failure(&outward(Some(Task::Switch(CAREFUL))), "too slow").unwrap();
        assert_eq!((after.task, after.round), (None, 0));
        assert_eq!(after.refusal.as_deref(), Some("too slow"));
        for task in [None, Some(Task::Start), Some(Task::Finish { without_the_other: false })] {
            assert_eq!(after_failure(&outward(task), "down"), None);
        }
    }
}

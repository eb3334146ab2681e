//! The one definition of each SQL function, in `sql/` by topic.
//!
//! | folder | topic |
//! |---|---|
//! | `catalog` | describes users' tables, and finds those that regions cannot exchange |
//! | `rows` | versions, checks of writes, sequences, tombstones |
//! | `rights` | roles, and the code that the applier may run |
//! | `peers` | the list of regions, and what they ask each other |
//! | `enrolment` | begins and ends the exchange of a table or a schema |
//! | `changes` | captures schema changes, and runs them in the other regions |
//! | `join` | admits a region, and gives it the schemas |
//!
//! To change a function, edit it in place, and raise `REVISION` in [`super::migrations`]. Its grants
//! are in `sql/install/grants.sql`. PostgreSQL cannot replace a function with one that has other
//! parameters or results, so `sql/install/begin.sql` must remove the former one.

/// PostgreSQL resolves the calls in a function of `LANGUAGE sql` when it creates that function, so
/// the called ones come first.
pub(super) const FUNCTIONS: &[&str] = &[
    include_str!("sql/catalog/tables.sql"),
    include_str!("sql/catalog/misfits.sql"),
    include_str!("sql/catalog/large_objects.sql"),
    include_str!("sql/rows/versions.sql"),
    include_str!("sql/rows/writes.sql"),
    include_str!("sql/peers/members.sql"),
    include_str!("sql/rights/code.sql"),
    include_str!("sql/rows/sequences.sql"),
    include_str!("sql/rows/upkeep.sql"),
    include_str!("sql/rights/obstacles.sql"),
    include_str!("sql/rights/access.sql"),
    include_str!("sql/rights/roles.sql"),
    include_str!("sql/peers/agreements.sql"),
    include_str!("sql/peers/walks.sql"),
    include_str!("sql/enrolment/table_sql.sql"),
    include_str!("sql/peers/bulk.sql"),
    include_str!("sql/changes/plan.sql"),
    include_str!("sql/enrolment/enrol.sql"),
    include_str!("sql/enrolment/column_names.sql"),
    include_str!("sql/enrolment/single_tables.sql"),
    include_str!("sql/enrolment/whole_schemas.sql"),
    include_str!("sql/changes/statements.sql"),
    include_str!("sql/changes/follow.sql"),
    include_str!("sql/changes/resend.sql"),
    include_str!("sql/changes/waiting.sql"),
    include_str!("sql/changes/hold.sql"),
    include_str!("sql/changes/capture.sql"),
    include_str!("sql/changes/checks.sql"),
    include_str!("sql/changes/replay.sql"),
    include_str!("sql/join/admit.sql"),
    include_str!("sql/join/offer.sql"),
    include_str!("sql/join/restore.sql"),
    include_str!("sql/join/derived.sql"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::FUNCTIONS;

    #[test]
    fn each_function_has_one_definition() {
        let mut names = BTreeSet::new();
        let lines = FUNCTIONS.iter().flat_map(|file| file.lines());
        for line in lines.filter(|line| line.starts_with("CREATE ")) {
            assert!(line.starts_with("CREATE OR REPLACE "), "an upgrade cannot repeat {line}");
            assert!(names.insert(line.split('(').next()), "a second definition: {line}");
        }
        assert!(names.len() > FUNCTIONS.len());
    }
}

//! Whether two regions may begin to exchange a table that both have written without a rule.
//!
//! Such rows have no tombstones, and their versions say nothing about which one is wanted.

use serde::Deserialize;

use super::State;

/// The token of a peer after an operator has accepted the rows.
const ANY: &str = "*";

/// How a table of one region stands with another region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Standing {
    /// Changes whenever the table gets a rule after having none.
    pub token: String,
    /// Whether regions have exchanged the table before.
    pub is_repeated: bool,
    /// Whether the table was empty when it got its rule, and has rejected all writes since.
    pub is_empty: bool,
    /// The region's own token and the other region's, when it last agreed.
    pub agreed: (String, String),
}

/// What a region must do before it takes a peer's rows of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Nothing: it has agreed already.
    Nothing,
    /// Record its agreement.
    Record,
    /// Check that no key has two different rows.
    NoCollision,
    /// Check that the tables are equal. A row that one region lacks may have been deleted there.
    Equality,
}

/// Decides for one table.
pub fn need(ours: &Standing, theirs: &Standing) -> Need {
    let has_agreed =
        |one: &Standing, other: &str| one.agreed.0 == one.token && one.agreed.1 == other;
    let is_settled = |one: &Standing, other: &Standing| {
        one.is_empty || has_agreed(one, &other.token) || has_agreed(one, ANY)
    };
    if has_agreed(ours, &theirs.token) {
        Need::Nothing
    } else if is_settled(ours, theirs) || is_settled(theirs, ours) {
        Need::Record
    } else if ours.is_repeated || theirs.is_repeated {
        Need::Equality
    } else {
        Need::NoCollision
    }
}

/// Whether the states of one key pass a check. `None`: the region knows nothing of the key.
pub fn fits(need: Need, ours: Option<&State>, theirs: Option<&State>) -> bool {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) => ours.row == theirs.row,
        (one, other) => need != Need::Equality || one.or(other).is_none_or(|it| it.row.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(token: &str, own: &str, other: &str) -> Standing {
        Standing { token: token.into(), agreed: (own.into(), other.into()), ..Standing::default() }
    }

    #[test]
    fn an_agreement_ends_when_either_region_adds_the_rule_again() {
        let (ours, theirs) = (standing("a", "a", "b"), standing("b", "b", "a"));
        assert_eq!(need(&ours, &theirs), Need::Nothing);
        assert_eq!(need(&standing("a", "", ""), &theirs), Need::Record);
        let again = Standing { token: "c".into(), is_repeated: true, ..theirs };
        assert_eq!([need(&ours, &again), need(&again, &ours)], [Need::Equality; 2]);
        assert_eq!(need(&ours, &Standing { is_empty: true, ..again }), Need::Record);
    }

    #[test]
    fn a_missing_row_differs_only_in_a_table_that_was_exchanged_before() {
        let row = State { row: Some(vec![None]), ..State::default() };
        assert!(fits(Need::NoCollision, Some(&row), None));
        assert!(!fits(Need::NoCollision, Some(&row), Some(&State::default())));
        assert!(!fits(Need::Equality, None, Some(&row)));
        assert!(fits(Need::Equality, None, Some(&State::default())));
    }
}

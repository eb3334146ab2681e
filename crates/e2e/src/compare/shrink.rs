//! Shortens a failing sequence. Pure, apart from the caller's test.

use super::sequence::{Message, Step};

/// Replaces a case by smaller ones for as long as one of them still fails.
pub(super) fn shrink<T>(
    mut case: T,
    smaller: impl Fn(&T) -> Vec<T>,
    mut fails: impl FnMut(&T) -> bool,
) -> T {
    let mut start = 0;
    loop {
        // The candidates before the last success have just passed, so they come last.
        let mut candidates = smaller(&case);
        let count = candidates.len();
        let mut order = (0..count).map(|offset| (start + offset) % count);
        let Some(found) = order.find(|index| fails(&candidates[*index])) else { return case };
        case = candidates.swap_remove(found);
        start = found;
    }
}

/// The sequence without one of its steps, from the last to the first, and then without a part of a
/// step.
pub(super) fn smaller_sequences(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut all: Vec<_> = (0..steps.len()).rev().map(|at| replaced(steps, at, None)).collect();
    for (at, step) in steps.iter().enumerate() {
        all.extend(smaller_steps(step).into_iter().map(|step| replaced(steps, at, Some(step))));
    }
    all
}

fn smaller_steps(step: &[Message]) -> Vec<Step> {
    // Parse, Bind and Execute of a statement go together.
    let is_last = |it: &Message| it.flushes() || matches!(it, Message::Execute { .. });
    let parts: Vec<_> = step.split_inclusive(is_last).collect();
    let mut all: Vec<_> = (0..parts.len()).map(|at| replaced(&parts, at, None).concat()).collect();
    for (at, message) in step.iter().enumerate() {
        match message {
            Message::Query(statements) if statements.len() > 1 => {
                let fewer = (0..statements.len()).map(|gone| replaced(statements, gone, None));
                all.extend(fewer.map(|fewer| replaced(step, at, Some(Message::Query(fewer)))));
            }
            Message::DescribePortal(_) => all.push(replaced(step, at, None)),
            _ => {}
        }
    }
    all.retain(|step| step.last().is_some_and(Message::flushes));
    all
}

fn replaced<T: Clone>(items: &[T], at: usize, by: Option<T>) -> Vec<T> {
    [&items[..at], by.as_slice(), &items[at + 1..]].concat()
}

#[cfg(test)]
mod tests {
    use super::super::generator::{random_of, sequence};
    use super::super::sequence::Statement;
    use super::super::statements::{BEGIN, INSERT};
    use super::*;

    #[test]
    fn only_the_failing_statement_remains() {
        let culprit = Statement::new(INSERT, Some(999));
        let mut steps = sequence(&mut random_of(1, 1), &[], None);
        steps[1].push(Message::Query(vec![Statement::new(BEGIN, None), culprit.clone()]));
        let fails = |steps: &Vec<Step>| format!("{steps:?}").contains("999");
        let shrunk = shrink(steps, |steps| smaller_sequences(steps), fails);
        assert_eq!(shrunk, [[Message::Query(vec![culprit])]]);
    }
}

//! Makes a sequence from random numbers. Pure.
//!
//! The generator guesses whether a block is open or has failed, so that most statements succeed.
//! No verdict depends on that guess.

use super::sequence::{Message, Statement, Step};
use super::statements::*;
use crate::random::Random;

/// Fewest and most requests of a sequence. A request has up to four steps.
const REQUESTS: (u64, u64) = (3, 9);

/// The random numbers of one case, which do not depend on the cases before it.
pub(super) fn random_of(seed: u64, number: u64) -> Random {
    Random::new(Random::new(Random::new(seed).number() ^ number).number())
}

/// A sequence, with a share of statements from `extra`. Its first step may be given.
pub(super) fn sequence(
    random: &mut Random,
    extra: &[Template],
    first: Option<Template>,
) -> Vec<Step> {
    let mut generator = Generator {
        topic: TOPICS[random.below(TOPICS.len())],
        mostly_reads: extra.is_empty() && random.chance(250),
        random,
        extra,
        block: Block::None,
        has_savepoint: false,
        counter: 0,
        prepared: Vec::new(),
        portal: None,
    };
    let requests = generator.random.between(REQUESTS.0, REQUESTS.1);
    let mut steps = Vec::from_iter(first.map(|first| generator.single(first)));
    steps.extend((0..requests).flat_map(|_| generator.request()));
    // The other clients disconnect within their transaction.
    if generator.block != Block::None && generator.random.chance(850) {
        steps.push(generator.single(COMMIT));
    }
    steps
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Block {
    None,
    Open,
    Failed,
}

struct Generator<'a> {
    random: &'a mut Random,
    topic: &'a [Template],
    extra: &'a [Template],
    /// At `fresh`, only such sequences keep their blocks on replicas for long.
    mostly_reads: bool,
    block: Block,
    has_savepoint: bool,
    /// Numbers rows, statements and portals.
    counter: u32,
    prepared: Vec<(String, Statement)>,
    /// A portal that may have rows left.
    portal: Option<String>,
}

impl Generator<'_> {
    fn request(&mut self) -> Vec<Step> {
        if let Some(portal) = self.portal.take().filter(|_| self.block == Block::Open) {
            let mut steps = self.request();
            let rest = Message::Execute { portal: portal.clone(), rows_max: 0 };
            steps.push(vec![rest, Message::ClosePortal(portal), Message::Sync]);
            return steps;
        }
        match self.random.below(100) {
            0..38 => vec![self.any_single()],
            38..47 => vec![vec![self.script()]],
            47..55 => vec![self.pipeline()],
            55..62 => vec![self.several(Self::any_single).concat()],
            62..71 => self.prepare_with_sync(),
            71..81 => self.prepare_with_flush(),
            81..87 => self.execute_with_flush(),
            87..94 => vec![self.reuse()],
            94..98 => self.fetch_in_parts(),
            _ => vec![vec![Message::CopyIn(self.next_number())]],
        }
    }

    fn any_single(&mut self) -> Step {
        let template = self.template();
        self.single(template)
    }

    /// One statement, in the simple or the extended protocol.
    fn single(&mut self, template: Template) -> Step {
        if self.random.chance(600) {
            return vec![Message::Query(vec![self.literal(template)])];
        }
        ended(self.unnamed(template), Message::Sync)
    }

    /// Several statements in one simple query.
    fn script(&mut self) -> Message {
        let mut statements = self.several(Self::any_literal);
        let first = statements[0].effect;
        if first.ends_block() || first == Effect::RollbackTo {
            // The gateway cannot set the token within a failed block, and rejects such a query.
            statements.retain(|statement| !statement.sql.contains("quorate.token"));
        }
        Message::Query(statements)
    }

    /// Several statements before one Sync.
    fn pipeline(&mut self) -> Step {
        let parts = self.several(|this| {
            let template = this.template();
            match this.random.below(12) {
                0 => vec![Message::Query(vec![this.literal(template)])],
                1 => ended(this.unnamed(template), Message::Flush),
                _ => this.unnamed(template),
            }
        });
        ended(parts.concat(), Message::Sync)
    }

    /// Prepares, executes and perhaps frees a statement, as PDO and lib/pq do.
    fn prepare_with_sync(&mut self) -> Vec<Step> {
        let statement = Statement::new(self.template(), None);
        let name = if self.random.chance(200) { String::new() } else { self.name("s") };
        let mut steps = vec![
            prepare(&name, &statement, Message::Sync),
            ended(self.execute(&name, &statement), Message::Sync),
        ];
        match self.random.below(4) {
            _ if name.is_empty() => {}
            0 => steps.push(vec![Message::CloseStatement(name), Message::Sync]),
            1 => {
                let sql = format!("DEALLOCATE {name}");
                let deallocate = Statement { sql, effect: Effect::Nothing, id: None };
                steps.push(vec![Message::Query(vec![deallocate])]);
            }
            _ => self.prepared.push((name, statement)),
        }
        steps
    }

    /// Prepares a statement as asyncpg does, which leaves an implicit transaction open.
    fn prepare_with_flush(&mut self) -> Vec<Step> {
        let statement = Statement::new(self.template_before_flush(), None);
        let name = self.name("s");
        let mut steps = vec![prepare(&name, &statement, Message::Flush)];
        match self.random.below(3) {
            0 => steps.push(ended(self.execute(&name, &statement), Message::Sync)),
            1 => steps.push(vec![Message::Query(vec![self.literal(INSERT)])]),
            _ => {}
        }
        self.prepared.push((name, statement));
        steps
    }

    fn execute_with_flush(&mut self) -> Vec<Step> {
        let template = self.template_before_flush();
        let mut steps = vec![ended(self.unnamed(template), Message::Flush)];
        if self.random.chance(400) {
            steps.push(vec![Message::Sync]);
        }
        steps
    }

    /// Executes a statement that an earlier request prepared.
    fn reuse(&mut self) -> Step {
        if self.prepared.is_empty() {
            return self.any_single();
        }
        let (name, statement) = self.random.pick(&self.prepared).clone();
        ended(self.execute(&name, &statement), Message::Sync)
    }

    fn fetch_in_parts(&mut self) -> Vec<Step> {
        let template = *self.random.pick(WITH_ROWS);
        let portal = if self.random.chance(300) { String::new() } else { self.name("p") };
        let rows_max = self.random.between(1, 2) as u32;
        let fetch = Message::Execute { portal: portal.clone(), rows_max };
        let survives_sync = self.block == Block::Open;
        let first = vec![
            // If the Parse fails, the second fetch would run an earlier statement's portal again.
            // In a failed block, that can crash PostgreSQL 15.
            Message::ClosePortal(portal.clone()),
            Message::Parse { name: String::new(), statement: self.literal(template) },
            Message::Bind { portal: portal.clone(), name: String::new(), id: None },
            fetch.clone(),
            if survives_sync { Message::Sync } else { Message::Flush },
        ];
        self.portal = Some(portal).filter(|portal| !portal.is_empty());
        vec![first, vec![fetch, Message::Sync]]
    }

    fn unnamed(&mut self, template: Template) -> Vec<Message> {
        let id = self.random.chance(500).then(|| self.next_number());
        let statement = Statement::new(template, id);
        let execute = self.execute("", &statement);
        [vec![Message::Parse { name: String::new(), statement }], execute].concat()
    }

    fn execute(&mut self, name: &str, statement: &Statement) -> Vec<Message> {
        self.guess_block(statement.effect);
        let id = statement.has_parameter().then(|| self.next_number());
        let mut messages = vec![Message::Bind { portal: String::new(), name: name.to_owned(), id }];
        if self.random.chance(600) {
            messages.push(Message::DescribePortal(String::new()));
        }
        ended(messages, Message::Execute { portal: String::new(), rows_max: 0 })
    }

    fn any_literal(&mut self) -> Statement {
        let template = self.template();
        self.literal(template)
    }

    fn literal(&mut self, template: Template) -> Statement {
        self.guess_block(template.1);
        Statement::new(template, Some(self.next_number()))
    }

    fn template_before_flush(&mut self) -> Template {
        if self.random.chance(400) { *self.random.pick(INTERCEPTED) } else { self.template() }
    }

    fn template(&mut self) -> Template {
        if !self.extra.is_empty() && self.random.chance(200) {
            return *self.random.pick(self.extra);
        }
        let group = match (self.block, self.random.below(100)) {
            (Block::Failed, 0..30) if self.has_savepoint => &[ROLLBACK_TO],
            (Block::Failed, 0..60) | (Block::Open, 0..18) => ENDINGS,
            (Block::Open, 18..32) if self.has_savepoint => SAVEPOINTS,
            (Block::Open, 18..28) => &[SAVEPOINT],
            (Block::None, 0..24) => BEGINNINGS,
            _ => match self.random.below(100) {
                8..58 if self.mostly_reads => READS,
                58..70 if self.mostly_reads => ERRORS,
                0..36 => WRITES,
                36..54 => READS,
                54..78 => self.topic,
                78..87 => INTERCEPTED,
                87..94 => ERRORS,
                _ => *self.random.pick(&[BEGINNINGS, ENDINGS, SAVEPOINTS]),
            },
        };
        *self.random.pick(group)
    }

    fn guess_block(&mut self, effect: Effect) {
        self.has_savepoint |= effect == Effect::Savepoint;
        self.has_savepoint &= !effect.ends_block();
        self.block = match (self.block, effect) {
            (Block::None, Effect::Begin) => Block::Open,
            (Block::None, _) | (_, Effect::Commit | Effect::Rollback) => Block::None,
            (_, Effect::Error | Effect::WriteAndCommit | Effect::ImmediateCommit) => Block::Failed,
            (_, Effect::CommitAndChain | Effect::RollbackAndChain | Effect::RollbackTo) => {
                Block::Open
            }
            (block, _) => block,
        };
    }

    fn several<T>(&mut self, make: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.random.between(2, 4)).map(|_| make(self)).collect()
    }

    fn name(&mut self, prefix: &str) -> String {
        format!("{prefix}{}", self.next_number())
    }

    fn next_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }
}

fn prepare(name: &str, statement: &Statement, end: Message) -> Step {
    let parse = Message::Parse { name: name.to_owned(), statement: statement.clone() };
    vec![parse, Message::DescribeStatement(name.to_owned()), end]
}

fn ended(mut messages: Vec<Message>, end: Message) -> Step {
    messages.push(end);
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64) -> Vec<Step> {
        (0..500).flat_map(|number| sequence(&mut random_of(seed, number), &[], None)).collect()
    }

    #[test]
    fn the_seed_decides_the_sequences() {
        assert_eq!(steps(1), steps(1));
        assert_ne!(steps(1), steps(2));
    }

    #[test]
    fn every_step_makes_the_server_answer() {
        assert!(steps(1).iter().all(|step| step.last().is_some_and(Message::flushes)));
    }

    #[test]
    fn every_statement_is_used() {
        let text: String = steps(1).concat().iter().map(Message::to_string).collect();
        let groups = [WRITES, READS, BEGINNINGS, ENDINGS, SAVEPOINTS, ERRORS, INTERCEPTED];
        for template in [groups.concat(), TOPICS.concat()].concat() {
            assert!(text.contains(&Statement::new(template, None).sql), "{template:?}");
        }
    }
}

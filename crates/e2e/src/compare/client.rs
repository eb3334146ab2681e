//! Sends steps over a connection, and assigns each answer to its message.

use super::sequence::{Message, Step};
use super::transcript::{Broken, Exchange, Phase};
use crate::wire::{Answer, Said, Session, is_timeout};

/// The tags of all messages that belong to an answer.
const TAGS: [char; 17] =
    ['1', '2', '3', 'C', 'D', 'E', 'G', 'H', 'I', 'N', 'T', 'Z', 'c', 'd', 'n', 's', 't'];

/// The settings that a server reports, and that a login or a statement may change.
const REPORTED: [&str; 4] = ["application_name", "DateStyle", "search_path", "TimeZone"];

/// The first version of PostgreSQL that needs [`Client::adapt`].
const PIPELINE_BLOCKS_SINCE: u32 = 18;

/// A client that goes on with its sequence, whatever the answers are.
pub(super) struct Client {
    pub(super) session: Session,
    owner: u32,
    /// After an error in the extended protocol, the server ignores all messages until a Sync.
    is_skipping: bool,
    /// An Execute has had no Sync yet.
    is_pipelining: bool,
    broken: Option<Broken>,
}

impl Client {
    pub(super) fn new(session: Session, owner: u32) -> Self {
        Self { session, owner, is_skipping: false, is_pipelining: false, broken: None }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.broken.is_none()
    }

    /// The notifications and the reported settings that it has received.
    pub(super) fn reports(&self) -> String {
        let Session { notified, reported, .. } = &self.session;
        format!("{notified:?}, {:?}", REPORTED.map(|name| reported.get(name)))
    }

    /// The step as this server can take it. PostgreSQL 18 needs a Sync between an Execute and a
    /// simple query. Otherwise it loses the transaction itself, and is no reference any more: it
    /// answers the next Sync without a commit, and then fails with "unexpected state STARTED".
    pub(super) fn adapt(&mut self, step: &[Message]) -> Step {
        let version = self.session.reported.get("server_version");
        let major = version.and_then(|version| version.get(..2)?.parse().ok());
        let mut adapted = Vec::new();
        for message in step {
            let is_simple = matches!(message, Message::Query(_) | Message::CopyIn(_));
            if is_simple && self.is_pipelining && major >= Some(PIPELINE_BLOCKS_SINCE) {
                adapted.push(Message::Sync);
            }
            self.is_pipelining |= matches!(message, Message::Execute { .. });
            self.is_pipelining &= !message.ends_with_ready();
            adapted.push(message.clone());
        }
        adapted
    }

    pub(super) fn send(&mut self, messages: &[Message]) {
        let bytes: Vec<_> = messages.iter().map(|message| message.encode(self.owner)).collect();
        // A closed connection may still hold answers. `receive` reads them, and then finds its end.
        let _ = self.session.send_bytes(&bytes.concat());
    }

    /// Reads the answers to a step. Adds a Sync if an error needs one, as drivers do.
    pub(super) fn receive(&mut self, step: &[Message], phase: impl Fn() -> Phase) -> Vec<Exchange> {
        let exchange = |this: &mut Self, message: &Message| {
            let answer = this.answer(message);
            Exchange { message: message.clone(), answer, broken: this.broken, phase: phase() }
        };
        let mut exchanges: Vec<_> = step.iter().map(|message| exchange(self, message)).collect();
        if self.is_skipping && self.is_connected() {
            self.send(&[Message::Sync]);
            exchanges.push(exchange(self, &Message::Sync));
        }
        exchanges
    }

    fn answer(&mut self, message: &Message) -> Answer {
        let mut answer = Answer::default();
        self.is_skipping &= *message != Message::Sync;
        let mut is_complete = self.is_skipping || *message == Message::Flush;
        while !is_complete && self.is_connected() {
            match self.session.until(&TAGS) {
                Ok(next) => answer.0.extend(next.0),
                Err(error) => {
                    self.broken = Some(cause(&error));
                    break;
                }
            }
            match answer.0.last().and_then(|said| completes(message, said)) {
                Some(completes) => is_complete = completes,
                None => self.broken = Some(Broken::OutOfOrder),
            }
        }
        self.is_skipping |= !message.ends_with_ready() && answer.error().is_some();
        answer
    }
}

/// Whether this is the end of the answer to a message. `None`: it cannot be part of that answer.
fn completes(message: &Message, said: &Said) -> Option<bool> {
    use Message::*;
    match (message, said) {
        (_, Said::Failed { .. }) => Some(!message.ends_with_ready()),
        (Query(_) | CopyIn(_) | Sync, Said::Ready(_))
        | (Parse { .. }, Said::Other('1'))
        | (Bind { .. }, Said::Other('2'))
        | (CloseStatement(_) | ClosePortal(_), Said::Other('3'))
        | (DescribeStatement(_) | DescribePortal(_), Said::Columns(_) | Said::Other('n'))
        | (Execute { .. }, Said::Done(_) | Said::Other('I' | 's')) => Some(true),
        (_, Said::Notice(_))
        | (DescribeStatement(_), Said::Other('t'))
        | (Query(_) | Execute { .. }, Said::Row(_) | Said::Other('H' | 'c'))
        | (Query(_), Said::Columns(_) | Said::Done(_) | Said::Other('I'))
        | (CopyIn(_), Said::Done(_) | Said::Other('G')) => Some(false),
        _ => None,
    }
}

fn cause(error: &anyhow::Error) -> Broken {
    if is_timeout(error) { Broken::TimedOut } else { Broken::Closed }
}

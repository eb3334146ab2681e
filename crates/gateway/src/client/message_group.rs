//! Groups a client's messages, up to the one that asks for an answer. The gateway examines a group
//! before it passes anything on, because one server serves all of it.

use std::rc::Rc;

use quorate_core::NodeId;
use quorate_wire::Error;
use quorate_wire::frame::{HEADER, body_len, take_cstr};
use quorate_wire::sql::{self, Access, Leaves, Script, Show, Verb, Why};

use crate::client::Client;
use crate::limits;
use crate::protocol::prepared_statements::{Statement, Statements};
use crate::protocol::settings::TOKEN;
use crate::read_options::Directive;
use crate::transaction::statements as kinds;
use crate::transaction::statements::contains;

/// The body of an Execute message for the unnamed portal, without a limit of rows.
const ALL_ROWS_OF_UNNAMED: &[u8] = &[0; 5];

/// Messages up to a Sync, a Flush or a simple query, and what they do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Group {
    /// Its length in bytes, as far as it has arrived.
    pub(crate) len: usize,
    /// It has arrived completely, and ends in Sync or is a simple query: it can be repeated.
    pub(crate) whole: bool,
    /// `Read` if a replica may serve it.
    pub(crate) access: Access,
    /// A statement begins a transaction block.
    pub(crate) begins: bool,
    /// A statement ends a transaction block.
    pub(crate) ends: bool,
    /// A transaction block that it begins is still open at its end.
    pub(crate) opens: bool,
    /// Nothing in it commits before its end: it only queries and changes rows.
    pub(crate) plain: bool,
    /// It only begins a transaction block.
    pub(crate) only_begins: bool,
    /// It only closes statements and portals.
    pub(crate) only_closes: bool,
    /// It only prepares statements that a server has prepared before.
    pub(crate) only_prepares: bool,
    /// It consists of messages of the extended protocol.
    pub(crate) is_extended: bool,
    /// It may show the session's token.
    pub(crate) shows: bool,
    /// It changes a setting of the gateway (`quorate.…`).
    pub(crate) ours: bool,
    /// It only makes or shows a setting, and so neither reads nor changes stored data.
    pub(crate) tells_nothing: bool,
    /// It executes several statements before it is answered.
    pub(crate) many: bool,
    /// It names a portal, or may leave rows in one: a later group of its block may use that.
    pub(crate) keeps_portal: bool,
    /// It is a function call of the protocol.
    pub(crate) is_call: bool,
    /// The client says goodbye (Terminate).
    pub(crate) leaves: bool,
    /// The number of statement texts that were examined.
    pub(crate) texts: u32,
    /// It leaves state for which a client must keep its connection.
    pub(crate) stays: bool,
    /// It uses SQL `PREPARE` or `EXECUTE`.
    pub(crate) prepares: bool,
    /// A replica would reject it, or it would mean something else there.
    pub(crate) elsewhere: bool,
    /// It has effects only on the server that runs it, and a replica would run it.
    pub(crate) acts_there: bool,
    /// It only changes the modes of a transaction.
    pub(crate) only_modes: bool,
    /// It only uses `lastval` or `currval`.
    pub(crate) recalls: bool,
    /// It uses `lastval` or `currval`, perhaps among others.
    pub(crate) recalls_too: bool,
    /// A hash of its statements, to recognize those that a standby rejected.
    pub(crate) fingerprint: u64,
    /// The `quorate:` directive in the group's SQL comments.
    pub(crate) directive: Option<Directive>,
}

impl Group {
    /// A group without messages.
    pub(crate) fn nothing() -> Self {
        Self {
            len: 0,
            whole: false,
            access: Access::Read,
            begins: false,
            ends: false,
            opens: false,
            plain: true,
            only_begins: false,
            only_closes: false,
            only_prepares: false,
            is_extended: false,
            shows: false,
            ours: false,
            tells_nothing: false,
            many: false,
            keeps_portal: false,
            is_call: false,
            leaves: false,
            texts: 0,
            stays: false,
            prepares: false,
            elsewhere: false,
            acts_there: false,
            only_modes: false,
            recalls: false,
            recalls_too: false,
            fingerprint: 0,
            directive: None,
        }
    }

    /// The node that the group's comment names.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.directive?.node
    }

    fn add(&mut self, script: &Script, text: &[u8]) {
        if let Verb::Set(set) = &script.first {
            self.ours |= set.name.text(text).to_ascii_lowercase().starts_with(b"quorate.");
        }
        self.shows |= shows_token(script, text);
        self.texts += 1;
        let alone = self.texts == 1 && script.statements == 1;
        self.only_begins = alone && matches!(script.first, Verb::Begin(_));
        self.tells_nothing = alone && kinds::tells_nothing(script);
        self.recalls = alone && script.recalls;
        self.recalls_too |= script.recalls;
        if script.access == Access::Write {
            self.access = Access::Write;
        }
        self.plain &= script.statements == 1 && script.first.is_plain();
        self.stays |= kinds::stays(script, text);
        self.prepares |= script.leaves.has(Leaves::PREPARED);
        self.elsewhere |= script.access == Access::Write
            && (script.statements > 1 || !kinds::is_neutral(script.first, text));
        self.acts_there |= script.access == Access::Write && kinds::acts_there(script, text);
        self.only_modes = alone && kinds::sets_modes(script.first, text);
        self.add_directive(script, text);
        if script.begins && self.texts > 1 && !self.begins {
            // Earlier statements belong to the same transaction, and a repetition could not
            // separate them.
            self.access = Access::Write;
        }
        self.opens = script.opens.unwrap_or(self.opens);
        self.begins |= script.begins;
        self.ends |= script.ends;
        self.fingerprint = self.fingerprint.rotate_left(7) ^ script.fingerprint;
    }

    /// Records what a text's comment asks for. One server serves the whole group, so it must
    /// satisfy all comments.
    fn add_directive(&mut self, script: &Script, text: &[u8]) {
        let asked = script.directive.map(|asked| Directive::parse(asked.of(text)));
        if asked.is_none() && (self.directive.is_none() || self.begins) && !script.in_part {
            // No comment asks for anything, or only the one where the block began.
            return;
        }
        let asked = asked.unwrap_or_default();
        // `BEGIN` itself reads nothing.
        let behind_begin = self.texts == 2 && self.begins && self.directive.is_none();
        let is_first = self.texts == 1 || behind_begin;
        let before = if is_first { asked } else { self.directive.unwrap_or_default() };
        self.directive = Some(if script.in_part { asked.strictest() } else { before.with(asked) });
    }

    fn writes(mut self, len: usize) -> Self {
        self.access = Access::Write;
        self.len = len;
        self
    }
}

/// Results of the examination that are used again later.
#[derive(Default)]
pub(crate) struct Peeked {
    /// The length and the classification of its text, if it is a simple query.
    pub(crate) query: Option<(usize, Script)>,
    /// The last statement that it prepares or uses.
    pub(crate) statement: Option<Rc<Statement>>,
}

/// Classifies a text, given the client's settings and the functions of its database.
pub(crate) fn classify(client: &Client, text: &[u8], whole: bool) -> Script {
    let functions = client.account.functions();
    let options = sql::Options {
        standard_strings: client.standard_strings,
        functions: &*functions,
        whole: whole && client.lexable,
    };
    if options.standard_strings && options.whole {
        return client.account.shapes.borrow_mut().classify(text, &options);
    }
    sql::classify(text, &options)
}

/// Examines the next group in a client's stash. `None` until enough of it has arrived.
pub(crate) fn peek(
    client: &mut Client,
    statements: &mut Statements,
) -> Result<Option<Group>, Error> {
    let input = std::mem::take(&mut client.end.stash);
    let mut peeked = Peeked::default();
    let found = look(client, statements, &input, &mut peeked);
    client.end.stash = input;
    client.peeked = peeked;
    found
}

pub(crate) fn look(
    client: &Client,
    statements: &mut Statements,
    input: &[u8],
    peeked: &mut Peeked,
) -> Result<Option<Group>, Error> {
    let mut group = Group::nothing();
    let mut parsed: Vec<&[u8]> = Vec::new();
    let mut closes = true;
    let mut executes = 0;
    let mut is_bound = false;
    let mut prepares = true;
    let mut at = 0;
    loop {
        let Some(header) = input[at..].first_chunk::<HEADER>() else {
            return Ok((at >= limits::GROUP_MAX).then(|| group.writes(at)));
        };
        let (tag, len) = (header[0], body_len(header)?);
        let end = at + HEADER + len;
        // Such a text is too long to be prepared again elsewhere: the client keeps its connection.
        group.stays |= tag == b'P' && len > limits::PARSE_MAX;
        if end > limits::GROUP_MAX {
            return Ok(Some(group.writes(input.len())));
        }
        let Some(body) = input.get(at + HEADER..end) else { return Ok(None) };
        match tag {
            b'Q' => {
                let text = body.strip_suffix(b"\0").unwrap_or(body);
                let script = classify(client, text, true);
                group.add(&script, text);
                // A read takes no copy data.
                group.whole = script.access == Access::Read || !copies(&script);
                group.many = script.statements > 1;
                if at == 0 {
                    peeked.query = Some((text.len(), script));
                }
            }
            b'P' => {
                let (name, statement) = parse(client, statements, body)?;
                group.add(&statement.script, &statement.text);
                if copies(&statement.script) {
                    group.access = Access::Write;
                }
                prepares &= statement.proved.get()
                    && !statement.infers
                    && !name.is_empty()
                    && !client.statements.has(name)
                    && !client.statements.is_full()
                    && !parsed.contains(&name);
                parsed.push(name);
                peeked.statement = Some(statement);
            }
            b'B' => {
                bind(client, &parsed, body, (&mut group, peeked))?;
                group.keeps_portal |= is_bound || body.first() != Some(&0);
                is_bound = true;
            }
            b'F' => {
                group.access = Access::Write;
                group.is_call = true;
            }
            b'S' => {
                group.whole = true;
                group.is_extended = true;
            }
            b'X' => group.leaves = true,
            b'E' => {
                executes += 1;
                group.keeps_portal |= !is_bound || body != ALL_ROWS_OF_UNNAMED;
                is_bound = false;
            }
            b'D' | b'C' | b'H' | b'd' | b'c' | b'f' | b'p' => {}
            _ => return Err(Error::Invalid { what: "the message type" }),
        }
        closes &= matches!(tag, b'C' | b'S');
        prepares &= matches!(tag, b'P' | b'S');
        at = end;
        if matches!(tag, b'Q' | b'F' | b'S' | b'X' | b'H') {
            group.len = at;
            group.only_closes = closes;
            group.many |= executes > 1;
            group.keeps_portal |= is_bound;
            group.recalls &= executes == 1 || tag == b'Q';
            group.only_prepares = prepares && !parsed.is_empty();
            // Later messages may belong to the same transaction, and may write.
            if tag == b'H' {
                group.access = Access::Write;
            }
            return Ok(Some(group));
        }
    }
}

/// Whether a text may copy data. Such an exchange cannot be repeated.
fn copies(script: &Script) -> bool {
    matches!(script.first, Verb::Copy(_)) || script.statements > 1
}

/// The name and the statement in a Parse message.
pub(crate) fn parse<'a>(
    client: &Client,
    statements: &mut Statements,
    body: &'a [u8],
) -> Result<(&'a [u8], Rc<Statement>), Error> {
    const WHAT: &str = "a Parse message";
    let mut rest = body;
    let name = take_cstr(&mut rest, WHAT)?;
    let text = take_cstr(&mut rest, WHAT)?;
    Ok((name, intern(client, statements, (text, rest))))
}

/// The shared statement for this text and these types, under the client's present settings.
pub(crate) fn intern(
    client: &Client,
    statements: &mut Statements,
    (text, types): (&[u8], &[u8]),
) -> Rc<Statement> {
    let functions = client.account.functions();
    let options = sql::Options {
        standard_strings: client.standard_strings,
        functions: &*functions,
        whole: client.lexable,
    };
    let of = client.mark();
    statements.intern((text, types, of), &options)
}

fn bind(
    client: &Client,
    parsed: &[&[u8]],
    body: &[u8],
    (group, peeked): (&mut Group, &mut Peeked),
) -> Result<(), Error> {
    const WHAT: &str = "a Bind message";
    let mut rest = body;
    take_cstr(&mut rest, WHAT)?;
    let name = take_cstr(&mut rest, WHAT)?;
    if parsed.contains(&name) {
        return Ok(());
    }
    match client.statements.get(name) {
        Some(statement) => {
            group.add(&statement.script, &statement.text);
            if copies(&statement.script) {
                group.access = Access::Write;
            }
            peeked.statement = Some(Rc::clone(statement));
        }
        None => {
            group.access = Access::Write;
            group.plain = false;
        }
    }
    Ok(())
}

/// Whether a text may ask for the session's token.
pub(crate) fn shows_token(script: &Script, sql: &[u8]) -> bool {
    match &script.first {
        Verb::Show(Show::One(name)) if script.statements == 1 => {
            name.text(sql).eq_ignore_ascii_case(TOKEN)
        }
        // Most queries read it by `current_setting`.
        _ => {
            (script.because == Why::ServerSetting || script.statements > 1) && contains(sql, TOKEN)
        }
    }
}

/// The verb of the client's next SQL text, if that text is a single statement.
pub(crate) fn first_verb(client: &Client) -> Option<Verb> {
    let (_, script) = first_text(client)?;
    (script.statements == 1).then_some(script.first)
}

/// The first text that the client has sent and that is not handled yet: of a query, of a Parse, or
/// of the prepared statement in a Bind.
pub(crate) fn first_text(client: &Client) -> Option<(Vec<u8>, Script)> {
    let mut stash = &client.end.stash[..];
    let (header, body) = loop {
        let header = stash.first_chunk::<HEADER>()?;
        let end = HEADER + body_len(header).ok()?;
        let body = stash.get(HEADER..end)?;
        if header[0] != b'C' {
            break (header, body);
        }
        stash = &stash[end..];
    };
    let text = match header[0] {
        b'Q' => body,
        b'P' => {
            let at = body.iter().position(|b| *b == 0)? + 1;
            &body[at..]
        }
        b'B' => {
            let name = body.split(|b| *b == 0).nth(1)?;
            let known = client.statements.get(name)?;
            return Some((known.text.to_vec(), known.script));
        }
        _ => return None,
    };
    let text = text.split(|b| *b == 0).next()?;
    let script = classify(client, text, true);
    Some((text.to_vec(), script))
}

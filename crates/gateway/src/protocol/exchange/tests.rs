use super::*;
use bytes::{BufMut, BytesMut};
use proptest::prelude::*;
use quorate_wire::frame::put;

impl Exchange {
    /// Records requests of the client.
    pub(crate) fn send_all(&mut self, kinds: &[Kind]) {
        kinds.iter().for_each(|kind| self.sent(*kind, false, Undo::Nothing));
    }

    /// Reads messages of the server, each written as its tag and its body.
    pub(crate) fn receive(&mut self, messages: &[&str]) {
        let mut bytes = BytesMut::new();
        for text in messages.iter().map(|text| text.as_bytes()) {
            message(&mut bytes, text[0], &text[1..]);
        }
        let taken = self.take(&bytes, &mut Cuts::default(), false).unwrap();
        assert_eq!(taken, (bytes.len(), Stop::More));
    }
}

/// A request, with the number of rows in its answer.
#[derive(Debug, Clone, Copy)]
struct Request {
    kind: Kind,
    ours: bool,
    rows: usize,
}

/// Requests up to a Sync or a simple query, and which of them fails.
#[derive(Debug, Clone)]
struct Group {
    requests: Vec<Request>,
    fails: Option<usize>,
    query: bool,
}

fn request() -> impl Strategy<Value = Request> {
    const KINDS: &[Kind] = &[
        Kind::Parse,
        Kind::Parsed,
        Kind::Bind,
        Kind::Describe,
        Kind::Execute,
        Kind::Close,
        Kind::Closed,
    ];
    (proptest::sample::select(KINDS), any::<bool>(), 0..4usize).prop_map(|(kind, ours, rows)| {
        // Only requests of the client are left out.
        let ours = ours && !matches!(kind, Kind::Parsed | Kind::Closed);
        Request { kind, ours, rows }
    })
}

fn group() -> impl Strategy<Value = Group> {
    let requests = proptest::collection::vec(request(), 0..6);
    let fails = proptest::option::of(0..6usize);
    (requests, fails, any::<bool>()).prop_map(|(requests, fails, query)| {
        // Only requests that were sent can fail.
        let sent = |r: &&Request| !matches!(r.kind, Kind::Parsed | Kind::Closed);
        let fails = fails.filter(|at| requests.get(*at).is_some_and(|r| sent(&r)));
        Group { requests, fails, query }
    })
}

fn message(out: &mut BytesMut, tag: u8, body: &[u8]) {
    put(out, tag, |out| out.put_slice(body));
}

const FAILED: &[u8] = b"SERROR\0VERROR\0C22012\0Mdivision by zero\0\0";

/// The server's answer to a successful request.
fn answer(out: &mut BytesMut, request: Request) {
    match request.kind {
        Kind::Parse => message(out, b'1', b""),
        Kind::Bind => message(out, b'2', b""),
        Kind::Describe | Kind::DescribeStatement => message(out, b'n', b""),
        Kind::Close => message(out, b'3', b""),
        Kind::Execute => {
            for i in 0..request.rows {
                message(out, DATA_ROW, &vec![i as u8; 10 * i + 2]);
            }
            message(out, NOTICE, b"SNOTICE\0VNOTICE\0C00000\0Mby the way\0\0");
            message(out, b'C', b"SELECT 1\0");
        }
        Kind::Parsed | Kind::Closed => {}
        Kind::Query | Kind::CopyEnd | Kind::Sync => unreachable!(),
    }
}

/// The requests sent, the server's answers, what the client must get, and what must be undone.
struct Conversation {
    exchange: Exchange,
    server: BytesMut,
    client: BytesMut,
    undo: Vec<Vec<u8>>,
}

fn conversation(groups: &[Group], abandoned: bool) -> Conversation {
    let mut exchange = Exchange::default();
    let (mut server, mut client) = (BytesMut::new(), BytesMut::new());
    let mut undo = Vec::new();
    // The server ignores everything up to the next Sync.
    let mut skips = false;
    for (g, group) in groups.iter().enumerate() {
        let mut ours_failed = false;
        for (i, request) in group.requests.iter().enumerate() {
            let name = vec![g as u8 + 1, i as u8 + 1];
            let noted = Undo::Parsed(Whose::Named(name.clone().into()));
            exchange.sent(request.kind, request.ours, noted);
            if !skips && group.fails == Some(i) {
                message(&mut server, ERROR, FAILED);
                message(&mut client, ERROR, FAILED);
                (skips, ours_failed) = (true, group.requests[i..].iter().all(|r| r.ours));
            }
            if skips {
                undo.push(name);
                continue;
            }
            answer(&mut server, *request);
            match request.kind {
                Kind::Parsed => message(&mut client, b'1', b""),
                Kind::Closed => message(&mut client, b'3', b""),
                _ if request.ours => {}
                _ => answer(&mut client, *request),
            }
        }
        let end = if group.query { Kind::Query } else { Kind::Sync };
        exchange.sent(end, false, Undo::Nothing);
        // The relay sends a Sync for a query that the server ignores, if all requests since the
        // error were the gateway's or are abandoned.
        skips &= group.query && !abandoned && !ours_failed;
        if !skips {
            message(&mut server, READY, b"I");
            message(&mut client, READY, b"I");
        }
    }
    if skips {
        exchange.sent(Kind::Sync, false, Undo::Nothing);
        message(&mut server, READY, b"I");
        message(&mut client, READY, b"I");
    }
    Conversation { exchange, server, client, undo }
}

/// Feeds the server's bytes in pieces of these sizes. Returns what the client gets.
fn feed(exchange: &mut Exchange, server: &[u8], sizes: &[usize]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut cuts = Cuts::default();
    let mut room = BytesMut::new();
    let mut stash = Vec::new();
    let mut sizes = sizes.iter().cycle();
    let mut rest = server;
    while !rest.is_empty() {
        let n = (*sizes.next().unwrap_or(&usize::MAX)).min(rest.len());
        stash.extend_from_slice(&rest[..n]);
        rest = &rest[n..];
        let (used, stop) = exchange.take(&stash, &mut cuts, false).unwrap();
        assert_eq!(stop, Stop::More);
        exchange.virtual_answers(&mut cuts);
        room.clear();
        out.extend_from_slice(cuts.join(&stash, &mut room));
        cuts.clear();
        stash.drain(..used);
    }
    assert!(stash.is_empty(), "every byte was used");
    out
}

proptest! {
    #[test]
    fn the_client_gets_the_same_for_pieces_of_any_size(
        groups in proptest::collection::vec(group(), 0..5),
        sizes in proptest::collection::vec(1..40usize, 1..6),
    ) {
        for sizes in [&sizes[..], &[usize::MAX], &[1]] {
            let mut conversation = conversation(&groups, false);
            let out = feed(&mut conversation.exchange, &conversation.server, sizes);
            prop_assert_eq!(&out[..], &conversation.client[..]);
            prop_assert!(conversation.exchange.is_quiet() && !conversation.exchange.owes_client());
            let undone: Vec<Vec<u8>> = conversation
                .exchange
                .seen
                .undo
                .iter()
                .map(|undo| match undo {
                    Undo::Parsed(Whose::Named(name)) => name.to_vec(),
                    other => panic!("{other:?}"),
                })
                .collect();
            prop_assert_eq!(&undone, &conversation.undo);
        }
    }

    #[test]
    fn abandoned_answers_never_reach_the_client(
        groups in proptest::collection::vec(group(), 1..4),
        sizes in proptest::collection::vec(1..40usize, 1..6),
    ) {
        let mut conversation = conversation(&groups, true);
        let all: usize = groups.iter().map(|g| g.requests.len()).sum();
        let undo = conversation.exchange.abandon();
        let named = undo.iter().filter(|u| matches!(u, Undo::Parsed(_))).count();
        prop_assert_eq!(named, all);
        let mut out = feed(&mut conversation.exchange, &conversation.server, &sizes);
        // Answers to requests that were left out still appear.
        out.retain(|b| !matches!(b, b'1' | b'3' | 0 | 4));
        prop_assert_eq!(&out[..], b"");
        prop_assert!(conversation.exchange.is_quiet());
    }
}

#[test]
fn a_guarded_answer_stops_only_before_its_error() {
    let groups = |rows| {
        let request = |kind| Request { kind, ours: false, rows };
        let requests = vec![request(Kind::Parse), request(Kind::Execute), request(Kind::Bind)];
        [Group { requests, fails: Some(if rows > 0 { 2 } else { 0 }), query: false }]
    };
    let mut early = conversation(&groups(0), false);
    let mut cuts = Cuts::default();
    let (used, stop) = early.exchange.take(&early.server, &mut cuts, true).unwrap();
    assert_eq!((used, stop), (0, Stop::Refused(*b"22012")));
    let mut late = conversation(&groups(1), false);
    let (used, stop) = late.exchange.take(&late.server, &mut cuts, true).unwrap();
    assert_eq!((used, stop), (late.server.len(), Stop::More));
}

#[test]
fn stops_before_messages_that_no_client_may_see() {
    let notice = b"SWARNING\0VWARNING\0C01000\0Mcancelled\0Fsyncrep.c\0L281\0\
        RSyncRepWaitForLSN\0\0";
    let mut exchange = Exchange::default();
    exchange.sent(Kind::Query, false, Undo::Nothing);
    let mut server = BytesMut::new();
    message(&mut server, NOTICE, notice);
    let len = server.len();
    message(&mut server, ERROR, b"SFATAL\0VFATAL\0C57P01\0Mgoing down\0\0");
    let mut cuts = Cuts::default();
    for n in 0..len {
        let (used, stop) = exchange.take(&server[..n], &mut cuts, false).unwrap();
        assert_eq!((used, stop), (0, Stop::More), "the message is incomplete");
    }
    let (used, stop) = exchange.take(&server, &mut cuts, false).unwrap();
    assert_eq!((used, stop), (0, Stop::CancelledWait(len)));
    let (used, stop) = exchange.take(&server[len..], &mut cuts, false).unwrap();
    assert_eq!((used, stop), (0, Stop::Fatal(*b"57P01", "going down".to_owned())));
    assert!(cuts.is_empty());
}

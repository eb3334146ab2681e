//! Sends heartbeats to one peer: connects, sends one each interval, reads the answers, and connects
//! again.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_core::{Moment, NodeId};
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use rustls::ClientConnection;

use super::black_hole::{BlackHole, Course};
use super::changes::Packer;
use super::channel::Channel;
use super::wake::Wake;
use super::{Packets, PeerLink, Pulse, Status};
use crate::disks::Pass;
use crate::error::Far;
use crate::links::{greeted, handshake_error};
use crate::stream::tune;
use crate::{Error, Kind, Links, Resolver, clock, limits};

pub(super) struct Outgoing {
    pub(super) links: Links,
    pub(super) peer: NodeId,
    pub(super) address: String,
    pub(super) interval: Duration,
    pub(super) pulse: Arc<dyn Pulse>,
    pub(super) wake: Arc<Wake>,
    pub(super) status: Status,
}

/// Why there is no connection.
enum Failure {
    /// The host refused the connection.
    Refused(Error),
    /// One of the two nodes rejected the other's certificate.
    Distrust(Error),
    /// The host accepted the connection, but the handshake did not end in time.
    Stalled(Error),
    /// Anything else, silence above all.
    Lost(Error),
}

/// The size of a connection's packets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    /// As large as the kernel believes that the path allows.
    Usual,
    Small,
}

/// Beats that wait for their answers, oldest first.
#[derive(Default)]
struct InFlight {
    beats: VecDeque<(u64, Moment)>,
    count: u32,
    /// The connection's packets at its last answer. `None` before the first one.
    counted: Option<Packets>,
    /// The time that the last answer took.
    round_trip: Duration,
}

impl Outgoing {
    pub(super) fn run(&self) {
        let (mut in_flight, mut black_hole) = (InFlight::default(), BlackHole::default());
        for attempt in 0usize.. {
            let started = clock::now();
            let tried = self.addresses().ok();
            let is_long = (attempt + 1).is_multiple_of(limits::BEAT_LONG_ATTEMPT_EVERY);
            let limit = match is_long {
                true => limits::BEAT_CONNECT_TIMEOUT_LONG,
                false => limits::BEAT_CONNECT_TIMEOUT,
            };
            let (course, pause) = match self.open(attempt, Size::Usual, limit) {
                Ok(opened) => {
                    // Opening takes at least two round trips.
                    in_flight.round_trip = clock::now().since(started) / 2;
                    (self.talk(opened, &mut in_flight), limits::BEAT_RETRY)
                }
                Err(failure) => self.failed(failure),
            };
            let wants_trial = black_hole.ordinary(course);
            self.note(|link| link.loses_large_packets = black_hole.is_found());
            if let Some(filler) = self.pulse.filler().filter(|_| wants_trial) {
                black_hole.trial(self.trial(attempt, filler, &mut in_flight));
            }
            if !self.rest(started + pause, tried.as_deref()) {
                break;
            }
        }
    }

    /// Uses an open connection until it ends.
    fn talk(&self, (mut channel, pass): (Channel, Pass), in_flight: &mut InFlight) -> Course {
        self.note(|link| (link.connected, link.trouble) = (true, None));
        in_flight.beats.clear();
        in_flight.counted = None;
        let ended = self.converse(&mut channel, &pass, in_flight);
        channel.close();
        let trouble = ended.as_ref().err().map(|e| format!("the connection broke: {e}"));
        self.note(|link| (link.connected, link.trouble) = (false, trouble));
        match (in_flight.counted, ended) {
            (Some(_), _) => Course::Answered,
            (None, Err(error)) if error.kind() == ErrorKind::TimedOut => Course::Stalled,
            (None, _) => Course::Failed,
        }
    }

    /// Sends one long message in small packets, and waits for its answer.
    fn trial(&self, attempt: usize, filler: u8, in_flight: &mut InFlight) -> Course {
        let Ok((mut channel, _pass)) =
            self.open(attempt, Size::Small, limits::BEAT_CONNECT_TIMEOUT)
        else {
            return Course::Failed;
        };
        let deadline = clock::now() + limits::BEAT_SILENCE;
        let sequence = in_flight.sent(clock::now(), self.links.disks().own_tick());
        let mut exchange = || {
            channel.send(sequence, &[filler; limits::BEAT_FULL_BYTES_MAX])?;
            while clock::now() < deadline && !channel.ended() && !self.wake.stopped() {
                channel.turn(&self.wake, deadline, false)?;
                if channel.take_message()?.is_some() {
                    return Ok(Course::Answered);
                }
            }
            io::Result::Ok(Course::Stalled)
        };
        let course = exchange().unwrap_or(Course::Failed);
        channel.close();
        course
    }

    /// Stores why an attempt failed. Returns how long after its start the next one is due, too.
    fn failed(&self, failure: Failure) -> (Course, Duration) {
        let (err, course, pause) = match failure {
            Failure::Refused(err) => {
                self.pulse.refused(self.peer);
                (err, Course::Failed, limits::BEAT_REFUSED_RETRY)
            }
            Failure::Distrust(err) => (err, Course::Failed, limits::BEAT_DISTRUST_RETRY),
            Failure::Stalled(err) => (err, Course::Stalled, limits::BEAT_RETRY),
            Failure::Lost(err) => (err, Course::Failed, limits::BEAT_RETRY),
        };
        self.note(|link| (link.connected, link.trouble) = (false, Some(err.to_string())));
        (course, pause)
    }

    fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        Resolver::system().addresses(&self.address)
    }

    /// Waits for the next attempt, or until the peer has moved. False when there is to be none.
    fn rest(&self, until: Moment, tried: Option<&[SocketAddr]>) -> bool {
        while !self.wake.stopped() {
            let now = clock::now();
            if now >= until || self.addresses().ok().as_deref() != tried {
                return true;
            }
            if self.wake.wait(None, until.min(now + limits::BEAT_RETRY)).is_err() {
                return false;
            }
        }
        false
    }

    fn note(&self, change: impl FnOnce(&mut PeerLink)) {
        let mut status = self.status.lock().unwrap_or_else(PoisonError::into_inner);
        // After a stop, the entry belongs to the next thread for this peer.
        if !self.wake.stopped() {
            change(status.entry(self.peer).or_default());
        }
    }

    /// Adds the packets since the last answer to the link's count.
    fn note_answer(&self, channel: &Channel, in_flight: &mut InFlight) {
        let now = channel.packets();
        let before = in_flight.counted.replace(now).unwrap_or_default();
        self.note(|link| {
            link.packets.sent += now.sent.saturating_sub(before.sent);
            link.packets.resent += now.resent.saturating_sub(before.resent);
            link.packets.duplicates += now.duplicates.saturating_sub(before.duplicates);
            link.loses_large_packets = false;
        });
    }

    /// Sends heartbeats and reads answers until the connection breaks, ends or stays silent.
    fn converse(
        &self,
        channel: &mut Channel,
        pass: &Pass,
        in_flight: &mut InFlight,
    ) -> io::Result<()> {
        // With a long interval, silence is what lasts longer than a few beats.
        let usual_silence = limits::BEAT_SILENCE.max(self.interval * 3);
        let mut heard = clock::now();
        let (mut next_beat, mut last_full) = (heard, None);
        let mut packer: Option<Packer> = None;
        while !self.wake.stopped() {
            while let Some((sequence, answer)) = channel.take_message()? {
                pass.check()?;
                heard = clock::now();
                self.note_answer(channel, in_flight);
                if self.pulse.filler().is_some_and(|filler| answer.last() == Some(&filler)) {
                    packer.get_or_insert_default();
                }
                let out = self.links.outage().holds(Kind::Heartbeat);
                if let Some(sent_at) = in_flight.answered(sequence).filter(|_| !out) {
                    in_flight.round_trip = heard.since(sent_at);
                    self.note(|link| link.round_trip.note(in_flight.round_trip));
                    self.pulse.answered(self.peer, sent_at, &answer);
                }
            }
            let now = clock::now();
            if channel.ended() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let silence = usual_silence + in_flight.round_trip + self.pulse.patience();
            if now.since(heard) >= silence {
                return Err(ErrorKind::TimedOut.into());
            }
            let kicked = self.wake.take_kick();
            if kicked || now >= next_beat {
                // While the last heartbeat has not left, another one would not help.
                if !channel.backlogged() && !self.links.outage().holds(Kind::Heartbeat) {
                    let mut beat = self.pulse.beat(self.peer);
                    if let Some(packer) = &mut packer {
                        beat = packer.pack(beat);
                    }
                    let is_due = last_full.is_none_or(|at| now.since(at) >= self.full_every());
                    if let Some(filler) = self.pulse.filler().filter(|_| is_due) {
                        beat.resize(beat.len().max(channel.full_bytes()), filler);
                        last_full = Some(now);
                    }
                    channel.send(in_flight.sent(now, self.links.disks().own_tick()), &beat)?;
                }
                next_beat = now + self.pulse.interval().unwrap_or(self.interval);
            }
            channel.turn(&self.wake, next_beat.min(heard + silence), false)?;
        }
        Ok(())
    }

    fn full_every(&self) -> Duration {
        if self.pulse.is_idle() { limits::BEAT_FULL_IDLE_EVERY } else { limits::BEAT_FULL_EVERY }
    }

    /// A connection past its greeting, on any of the peer's addresses. Each step has the limit.
    fn open(
        &self,
        attempt: usize,
        size: Size,
        limit: Duration,
    ) -> Result<(Channel, Pass), Failure> {
        let limit = limit + self.pulse.patience();
        let deadline = clock::now() + limit;
        let unresolved = |source| Failure::Lost(Error::Unreachable { far: self.far(), source });
        let mut addresses = self.addresses().map_err(unresolved)?;
        // A silent address uses up the whole limit: begin with another one each time.
        // The second summand lets each of them have a long attempt.
        let first = (attempt + attempt / limits::BEAT_LONG_ATTEMPT_EVERY) % addresses.len();
        addresses.rotate_left(first);
        let mut failure = None;
        for address in addresses {
            match self.open_at(address, size, deadline, limit) {
                Ok(opened) => return Ok(opened),
                // Refused counts only when every address refuses.
                Err(Failure::Refused(_)) if failure.is_some() => {}
                Err(other) => failure = Some(other),
            }
        }
        Err(failure.unwrap_or(Failure::Lost(Error::UnknownPeer(self.peer))))
    }

    fn open_at(
        &self,
        address: SocketAddr,
        size: Size,
        connect_by: Moment,
        limit: Duration,
    ) -> Result<(Channel, Pass), Failure> {
        let socket = self.connect(address, size, connect_by)?;
        let mut deadline = clock::now() + limit;
        let (tls, disks) = (self.links.tls(), self.links.disks());
        let call = tls.call(self.peer, Kind::Heartbeat, disks.own().as_ref());
        let call = call.map_err(Failure::Lost)?;
        let client = ClientConnection::new(Arc::clone(&call.config), call.name.clone())
            .map_err(|e| Failure::Lost(Error::Certificate(e.to_string())))?;
        let mut channel = Channel::new(socket, client.into());
        loop {
            let was_handshaking = channel.is_handshaking();
            let turned = channel.turn(&self.wake, deadline, false);
            if was_handshaking && !channel.is_handshaking() {
                deadline = clock::now() + limit;
            }
            let greeting = if channel.is_handshaking() { None } else { channel.take_greeting() };
            match greeting.map(|greeting| greeted(greeting, &self.far(), address.ip(), disks)) {
                Some(Ok(mut pass)) => {
                    let streams = self.links.open_streams();
                    pass.stream =
                        channel.as_client().map(|it| streams.add(self.peer, it, tls.pins));
                    return Ok((channel, pass));
                }
                Some(Err(err @ Error::Refused { .. })) => return Err(Failure::Distrust(err)),
                Some(Err(err)) => return Err(Failure::Lost(err)),
                None => {}
            }
            let hung_up = turned.is_ok() && channel.ended();
            if let Some(source) = turned.err().or(hung_up.then(|| ErrorKind::UnexpectedEof.into()))
            {
                return Err(self.broken(&call, &channel, source));
            }
            if self.wake.stopped() || clock::now() >= deadline {
                return Err(Failure::Stalled(self.timed_out()));
            }
        }
    }

    fn broken(&self, call: &crate::trust::Call, channel: &Channel, source: io::Error) -> Failure {
        let hung_up = matches!(
            source.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        );
        if hung_up && !channel.heard_anything() {
            // A proxy or a kernel took the connection, but the process behind it did not.
            return Failure::Refused(Error::Unreachable { far: self.far(), source });
        }
        match handshake_error(call, &self.far(), source) {
            err @ (Error::Distrusted { .. } | Error::Refused { .. }) => Failure::Distrust(err),
            err => Failure::Lost(err),
        }
    }

    fn connect(
        &self,
        address: SocketAddr,
        size: Size,
        deadline: Moment,
    ) -> Result<TcpStream, Failure> {
        let lost = |source: io::Error| {
            let err = Error::Unreachable { far: self.far(), source };
            match &err {
                Error::Unreachable { source, .. }
                    if source.kind() == ErrorKind::ConnectionRefused =>
                {
                    Failure::Refused(err)
                }
                _ => Failure::Lost(err),
            }
        };
        let family = match address {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(family, SocketType::STREAM, flags, None)
            .map_err(|e| Failure::Lost(Error::System(e.into())))?;
        tune(&socket).map_err(|e| Failure::Lost(Error::System(e)))?;
        if size == Size::Small {
            // The other host learns this size when the connection opens, and keeps to it, too.
            let limited = socket2::SockRef::from(&socket).set_tcp_mss(limits::SMALL_PACKET_BYTES);
            limited.map_err(|e| Failure::Lost(Error::System(e)))?;
        }
        match rustix::net::connect(&socket, &address) {
            Ok(()) => {}
            Err(Errno::INPROGRESS) => {
                self.connected(&socket, deadline)?;
                sockopt::socket_error(&socket)
                    .and_then(|outcome| outcome)
                    .map_err(|e| lost(e.into()))?;
            }
            Err(err) => return Err(lost(err.into())),
        }
        let socket = TcpStream::from(socket);
        // On one host, calling a port that nobody listens on can connect a socket to itself.
        if socket.local_addr().ok() == Some(address) {
            return Err(lost(ErrorKind::ConnectionRefused.into()));
        }
        Ok(socket)
    }

    /// Waits until a connection attempt has an outcome.
    fn connected(&self, socket: &impl AsFd, deadline: Moment) -> Result<(), Failure> {
        loop {
            let ready = self
                .wake
                .wait(Some((socket.as_fd(), PollFlags::OUT)), deadline)
                .map_err(|e| Failure::Lost(Error::System(e)))?;
            if !ready.is_empty() {
                return Ok(());
            }
            if self.wake.stopped() || clock::now() >= deadline {
                return Err(Failure::Lost(self.timed_out()));
            }
        }
    }

    fn timed_out(&self) -> Error {
        let limit_ms = limits::BEAT_CONNECT_TIMEOUT.as_millis();
        Error::TimedOut { far: self.far(), limit_ms }
    }

    fn far(&self) -> Box<Far> {
        Far::new(Some(self.peer), &self.address)
    }
}

impl InFlight {
    fn sent(&mut self, at: Moment, tick: u32) -> u64 {
        self.count = self.count.wrapping_add(1);
        let sequence = u64::from(tick) << u32::BITS | u64::from(self.count);
        if self.beats.len() == limits::BEATS_IN_FLIGHT_MAX {
            self.beats.pop_front();
        }
        self.beats.push_back((sequence, at));
        sequence
    }

    /// When the beat was sent, if its answer is still awaited.
    fn answered(&mut self, sequence: u64) -> Option<Moment> {
        let at = self.beats.iter().position(|(s, _)| *s == sequence)?;
        // Answers come in order, so older beats will not be answered any more.
        self.beats.drain(..=at).next_back().map(|(_, sent_at)| sent_at)
    }
}

//! Delays packets in the [sandbox], so that any program's nodes are a round trip apart.
//!
//! A cable would serve only programs that can be told to dial it, and its timer counts whole
//! milliseconds. Not every kernel has `netem`. So iptables holds the chosen packets in a queue, and
//! a thread releases each after half a round trip. The packets themselves stay in the kernel.

use std::collections::VecDeque;
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::sandbox;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, sockopt};

use crate::table::median;

/// Most packets on their way. The kernel drops further ones, as a full line would.
const QUEUE_MAX: u32 = 65_536;
/// Room for the kernel's notices of that many packets.
const NOTICES_BYTES: usize = 64 << 20;
/// The thread must not wait for the measured programs.
const HIGHEST_PRIORITY: i32 = -20;
/// Exchanges that measure a round trip.
const PROBES: usize = 11;
const PROBE_WAIT: Duration = Duration::from_secs(5);

/// The sandbox's one queue. It lasts as long as the process.
pub(crate) struct Delay {
    one_way_us: Arc<AtomicU64>,
    /// iptables' words for the packets between hosts, each beginning with a chain.
    packets: Vec<String>,
    probe: UdpSocket,
}

impl Delay {
    /// Begins without a delay.
    pub(crate) fn of(mut packets: Vec<String>) -> Result<Self> {
        ensure!(sandbox::is_entered(), "delays need root, `unshare`, `ip`, `nft` and `iptables`");
        let probe = UdpSocket::bind("127.0.0.1:0")?;
        probe.connect(probe.local_addr()?)?;
        probe.set_read_timeout(Some(PROBE_WAIT))?;
        packets.push(format!("INPUT -p udp --dport {}", probe.local_addr()?.port()));
        let queue = Queue::open().context("cannot open a queue of netfilter")?;
        let one_way_us = Arc::new(AtomicU64::new(0));
        let shared = Arc::clone(&one_way_us);
        std::thread::spawn(move || {
            let Err(error) = queue.release_in_time(&shared);
            eprintln!("no delayed packet arrives any more: {error}");
        });
        Ok(Self { one_way_us, packets, probe })
    }

    /// Changes the round trip, also of open connections.
    pub(crate) fn set(&self, round_trip: Duration) -> Result<()> {
        let one_way = u64::try_from(round_trip.as_micros() / 2)?;
        let former = self.one_way_us.swap(one_way, Ordering::Relaxed);
        if former == one_way {
            return Ok(());
        }
        // Without a delay, packets bypass the queue.
        match (former, one_way) {
            (0, _) => self.change_rules("-A")?,
            (_, 0) => self.change_rules("-D")?,
            _ => {}
        }
        let measured = self.measure()?;
        eprintln!("a round trip takes {measured:.2?}");
        ensure!(measured >= round_trip, "packets are not delayed");
        Ok(())
    }

    fn change_rules(&self, action: &str) -> Result<()> {
        self.packets.iter().try_for_each(|packets| {
            let mut iptables = Command::new("iptables");
            iptables.arg(action).args(packets.split(' ')).args(["-j", "NFQUEUE"]);
            let status = iptables.status().context("cannot run iptables: install that package")?;
            ensure!(status.success(), "{iptables:?} ended with {status}");
            Ok(())
        })
    }

    fn measure(&self) -> Result<Duration> {
        let round_trip = |_| {
            let began = Instant::now();
            for _ in 0..2 {
                self.probe.send(&[0])?;
                self.probe.recv(&mut [0]).context("a delayed packet has not arrived")?;
            }
            Ok(began.elapsed())
        };
        Ok(median(&(0..PROBES).map(round_trip).collect::<Result<Vec<_>>>()?))
    }
}

/// Queue 0, with the numbers of `linux/netfilter/nfnetlink_queue.h`.
struct Queue(OwnedFd);

const MESSAGE_PACKET: u16 = 0x300;
const MESSAGE_CONFIG: u16 = 0x302;
const MESSAGE_VERDICT_BATCH: u16 = 0x303;
const PACKET_HEADER: u16 = 1;
const VERDICT_HEADER: u16 = 2;
const ACCEPT: u32 = 1;
/// The headers of netlink and netfilter, before a message's attributes.
const HEADERS_BYTES: usize = 20;

impl Queue {
    fn open() -> rustix::io::Result<Self> {
        let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::NETFILTER));
        let socket =
            rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        sockopt::set_socket_recv_buffer_size_force(&socket, NOTICES_BYTES)?;
        let bind = (1, &[1, 0, 0, 0][..]);
        let copy_no_payload = (2, &[0, 0, 0, 0, 1][..]);
        let length = (3, &QUEUE_MAX.to_be_bytes()[..]);
        let [mask, keep_large_packets_whole] = [4, 5].map(|kind| (kind, &[0, 0, 0, 4][..]));
        let queue = Self(socket);
        let settings = [bind, copy_no_payload, length, mask, keep_large_packets_whole];
        queue.send(MESSAGE_CONFIG, &settings)?;
        Ok(queue)
    }

    fn send(&self, kind: u16, attributes: &[(u16, &[u8])]) -> rustix::io::Result<()> {
        const REQUEST: u16 = 1;
        let mut message = vec![0; HEADERS_BYTES];
        for (kind, value) in attributes {
            message.extend((4 + value.len() as u16).to_ne_bytes());
            message.extend(kind.to_ne_bytes());
            message.extend(*value);
            message.resize(message.len().next_multiple_of(4), 0);
        }
        let length = message.len() as u32;
        message[..4].copy_from_slice(&length.to_ne_bytes());
        message[4..6].copy_from_slice(&kind.to_ne_bytes());
        message[6..8].copy_from_slice(&REQUEST.to_ne_bytes());
        rustix::net::send(&self.0, &message, SendFlags::empty()).map(drop)
    }

    fn release_in_time(&self, one_way_us: &AtomicU64) -> Result<!> {
        rustix::process::nice(HIGHEST_PRIORITY)?;
        rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1))?;
        let mut held = VecDeque::<(Instant, u32)>::new();
        let mut notice = [0; 1024];
        loop {
            let wait = held.front().map(|(due, _)| due.saturating_duration_since(Instant::now()));
            let wait = wait.map(Timespec::try_from).transpose()?;
            match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], wait.as_ref()) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => {
                    let (length, _) = rustix::net::recv(&self.0, &mut notice, RecvFlags::empty())?;
                    let one_way = Duration::from_micros(one_way_us.load(Ordering::Relaxed));
                    let due = Instant::now() + one_way;
                    held.extend(packet_id(&notice[..length]).map(|id| (due, id)));
                }
                Err(error) => return Err(error.into()),
            }
            let now = Instant::now();
            let count = held.iter().take_while(|(due, _)| *due <= now).count();
            if let Some((_, last)) = held.drain(..count).next_back() {
                let verdict = [ACCEPT, last].map(u32::to_be_bytes);
                self.send(MESSAGE_VERDICT_BATCH, &[(VERDICT_HEADER, verdict.as_flattened())])?;
            }
        }
    }
}

/// The kernel puts a packet's header first. Other messages report a verdict for a packet that is
/// gone, as all are when a rule or a link is removed.
fn packet_id(notice: &[u8]) -> Option<u32> {
    let number = |at: usize| Some(u16::from_ne_bytes(*notice.get(at..)?.first_chunk()?));
    let is_packet = number(4)? == MESSAGE_PACKET && number(HEADERS_BYTES + 2)? == PACKET_HEADER;
    let id = u32::from_be_bytes(*notice.get(HEADERS_BYTES + 4..)?.first_chunk()?);
    is_packet.then_some(id)
}

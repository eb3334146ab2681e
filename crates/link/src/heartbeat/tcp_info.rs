//! Reads the kernel's count of a connection's packets. No safe library has `TCP_INFO`.
#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd};

/// Places of three counters in `struct tcp_info` (`linux/tcp.h`), in words of 32 bits. The kernel
/// only ever appends to it, and has had all since 4.19.
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const DSACK_DUPS: usize = 54;

/// Packets with data that were sent to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Packets {
    /// All of them.
    pub sent: u64,
    /// Those that repeat a packet which was not acknowledged.
    pub resent: u64,
    /// Repetitions that the peer reports as duplicates (RFC 2883). A busy host acknowledges late,
    /// so TCP repeats packets that have arrived.
    pub duplicates: u64,
}

impl Packets {
    /// The packets that the network has lost since an earlier count.
    #[must_use]
    pub fn lost_since(&self, before: &Self) -> u64 {
        let resent = self.resent.saturating_sub(before.resent);
        resent.saturating_sub(self.duplicates.saturating_sub(before.duplicates))
    }
}

/// The packets of a connection so far. `None` if the kernel does not count them.
pub(super) fn packets(socket: &impl AsFd) -> Option<Packets> {
    let mut info = [0u32; DSACK_DUPS + 1];
    let size = size_of_val(&info) as libc::socklen_t;
    let mut filled = size;
    let (socket, place) = (socket.as_fd().as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `filled` bytes to `info`, and any bytes are valid numbers.
    let result =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, place, &mut filled) };
    let packets = Packets {
        sent: info[DATA_SEGS_OUT].into(),
        resent: info[TOTAL_RETRANS].into(),
        duplicates: info[DSACK_DUPS].into(),
    };
    (result == 0 && filled == size).then_some(packets)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn each_message_is_one_packet() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        for _ in 0..7 {
            client.write_all(b"beat").unwrap();
            server.read_exact(&mut [0; 4]).unwrap();
        }
        let Packets { sent, resent, .. } = packets(&client).unwrap();
        assert_eq!(sent - resent, 7);
    }
}

//! The name server of a [sandbox](crate::sandbox), which can be slow or silent.
//!
//! The nodes reach it through the C library's own resolver. It answers every name with a loopback
//! address, and the sandbox has no route to any other server.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{process, sandbox};

/// Where it listens.
pub const ADDRESS: &str = "127.0.0.53";
/// The delay of a slow answer: glibc's wait for a silent first server.
const DELAY: Duration = Duration::from_secs(5);
/// Bytes before a DNS message's question.
const HEADER_BYTES: usize = 12;

/// Points the sandbox's resolver at `$1`, and hides the host's cache.
const SET_UP: &str = r#"
    cover() { new=$(mktemp); cat > "$new"; chmod 644 "$new"; mount --bind "$new" "$1"; rm "$new"; }
    printf 'nameserver %s\nsearch .\noptions timeout:8 attempts:1\n' "$1" | cover /etc/resolv.conf
    { grep -v '^hosts:' /etc/nsswitch.conf; echo 'hosts: files dns'; } | cover /etc/nsswitch.conf
    [ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd"#;

/// How it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answers {
    /// At once, with 127.0.0.1.
    Prompt,
    /// The same after five seconds.
    Slow,
    /// Never.
    Silent,
    /// At once, with a loopback address at which no node listens.
    Elsewhere,
}

/// A node's host name.
pub fn host(node: &str) -> String {
    format!("{node}.quorate.test")
}

/// Sets how it answers. The first call starts it.
pub fn set(answers: Answers) -> Result<()> {
    ensure!(sandbox::is_entered(), "a name server needs root, `unshare`, `ip` and `nft`");
    let mut present = present();
    if present.is_none() {
        let socket = UdpSocket::bind((ADDRESS, 53))?;
        process::run(Command::new("sh").args(["-ec", SET_UP, "sh", ADDRESS]))?;
        thread::spawn(move || serve(&socket));
    }
    *present = Some(answers);
    Ok(())
}

fn present() -> MutexGuard<'static, Option<Answers>> {
    static PRESENT: Mutex<Option<Answers>> = Mutex::new(None);
    PRESENT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(socket: &UdpSocket) {
    let mut query = [0; 512];
    thread::scope(|scope| {
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            let (delay, address) = match *present() {
                Some(Answers::Prompt) => (Duration::ZERO, Ipv4Addr::LOCALHOST),
                Some(Answers::Slow) => (DELAY, Ipv4Addr::LOCALHOST),
                Some(Answers::Elsewhere) => (Duration::ZERO, Ipv4Addr::new(127, 0, 0, 2)),
                Some(Answers::Silent) | None => continue,
            };
            let Some(answer) = answer(&query[..length], address) else { continue };
            scope.spawn(move || {
                thread::sleep(delay);
                socket.send_to(&answer, from)
            });
        }
    });
}

/// One record for a question of type A, and none for any other (RFC 1035).
fn answer(query: &[u8], address: Ipv4Addr) -> Option<Vec<u8>> {
    let (header, rest) = query.split_at_checked(HEADER_BYTES)?;
    let name_bytes = rest.iter().position(|byte| *byte == 0)? + 1;
    let question = rest.get(..name_bytes + 4)?;
    let is_a = question[name_bytes..] == [0, 1, 0, 1];
    let flags_and_counts = [0x81, 0x80, 0, 1, 0, u8::from(is_a), 0, 0, 0, 0];
    let mut answer = [&header[..2], &flags_and_counts, question].concat();
    if is_a {
        // The question's name, type and class, no time to live, and four bytes.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}

//! A [`Mark`] on the wire. All numbers are big-endian.
//!
//! ```text
//! [joined u64][place u64][forgotten u32][runs u8]   then for each run, the present one last:
//! [id u32][tick u32]
//! ```
//!
//! A caller offers its mark as a second ALPN protocol, which older releases ignore. The handshake
//! protects it from changes, and it holds no secret.

use quorate_core::disk::{Mark, Run};

const ALPN_PREFIX: &[u8] = b"quorate/disk/1:";

pub(crate) fn write(mark: &Mark, bytes: &mut Vec<u8>) {
    bytes.extend(mark.joined.to_be_bytes());
    bytes.extend(mark.place.to_be_bytes());
    bytes.extend(mark.forgotten.to_be_bytes());
    bytes.push(mark.earlier.len() as u8 + 1);
    for run in mark.earlier.iter().chain([&mark.run]) {
        bytes.extend(run.id.to_be_bytes());
        bytes.extend(run.tick.to_be_bytes());
    }
}

/// Takes a mark from the start of `bytes`.
pub(crate) fn read(bytes: &mut &[u8]) -> Option<Mark> {
    let joined = u64::from_be_bytes(take(bytes)?);
    let place = u64::from_be_bytes(take(bytes)?);
    let forgotten = u32::from_be_bytes(take(bytes)?);
    let [count] = take(bytes)?;
    let mut earlier = Vec::new();
    for _ in 0..count {
        let id = u32::from_be_bytes(take(bytes)?);
        earlier.push(Run { id, tick: u32::from_be_bytes(take(bytes)?) });
    }
    Some(Mark { joined, place, run: earlier.pop()?, earlier, forgotten })
}

pub(crate) fn to_alpn(mark: &Mark) -> Vec<u8> {
    let mut bytes = ALPN_PREFIX.to_vec();
    write(mark, &mut bytes);
    bytes
}

pub(crate) fn from_alpn(protocol: &[u8]) -> Option<Mark> {
    read(&mut protocol.strip_prefix(ALPN_PREFIX)?)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_mark_fits_an_alpn_name_and_no_part_of_it_is_a_mark() {
        let first = Mark { joined: 7, ..Mark::default() };
        let mark = (1..100).fold(first, |mark, id| mark.next_run(id, u64::MAX));
        let protocol = to_alpn(&mark);
        assert!(protocol.len() <= 255, "RFC 7301");
        assert_eq!(from_alpn(&protocol), Some(mark));
        assert!((0..protocol.len()).all(|end| from_alpn(&protocol[..end]).is_none()));
    }
}

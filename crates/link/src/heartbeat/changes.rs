//! Heartbeats that carry only what has changed: each is a zstd frame whose dictionary is the
//! heartbeat before it on the same connection.
//!
//! A node that reads such frames ends its answers with the filler, which every release ignores.
//! Until the first such answer, heartbeats are sent whole.

use std::io;

use zstd::zstd_safe::{self, CCtx, DCtx};

use crate::limits::BEAT_BYTES_MAX;

/// The first bytes of a frame. They are no valid UTF-8, so no text begins with them.
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
/// zstd's default level.
const LEVEL: i32 = 3;

/// The sending end of one connection.
#[derive(Default)]
pub(super) struct Packer {
    context: CCtx<'static>,
    last: Vec<u8>,
}

impl Packer {
    /// The caller must send every result, in order.
    pub(super) fn pack(&mut self, beat: Vec<u8>) -> Vec<u8> {
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(beat.len()));
        let packed = self.context.compress_using_dict(&mut frame, &beat, &self.last, LEVEL);
        if packed.is_err() || beat.len().max(frame.len()) > BEAT_BYTES_MAX {
            return beat;
        }
        self.last = beat;
        frame
    }
}

/// The receiving end of one connection.
#[derive(Default)]
pub(super) struct Unpacker {
    context: DCtx<'static>,
    last: Vec<u8>,
}

impl Unpacker {
    /// The whole heartbeat. Filler may follow a frame.
    pub(super) fn unpack(&mut self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        if !message.starts_with(&MAGIC) {
            return Ok(message);
        }
        let invalid = |code| io::Error::other(zstd_safe::get_error_name(code));
        let frame = &message[..zstd_safe::find_frame_compressed_size(&message).map_err(invalid)?];
        let mut beat = Vec::with_capacity(BEAT_BYTES_MAX);
        self.context.decompress_using_dict(&mut beat, frame, &self.last).map_err(invalid)?;
        self.last.clone_from(&beat);
        Ok(beat)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(age: u32) -> Vec<u8> {
        let fields: String = (0..150).map(|n| format!(",\"f{n}\":{}", n * 7919 % 1009)).collect();
        format!("{{\"age\":{age}{fields}}}").into_bytes()
    }

    #[test]
    fn a_heartbeat_costs_only_its_changes_and_arrives_whole() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        assert_eq!(unpacker.unpack(beat(7)).unwrap(), beat(7), "as older releases send it");
        for age in 0..200 {
            let mut message = packer.pack(beat(age));
            assert!(age == 0 || message.len() < 50, "{} bytes", message.len());
            message.resize(message.len() + age as usize, b' ');
            assert_eq!(unpacker.unpack(message).unwrap(), beat(age));
            // The channel drops this one, so it must not become the dictionary.
            assert!(packer.pack(vec![b'x'; BEAT_BYTES_MAX + 1]).len() > BEAT_BYTES_MAX);
        }
    }

    #[test]
    fn a_frame_that_is_cut_or_too_large_is_rejected() {
        let frame = Packer::default().pack(beat(1));
        assert!(Unpacker::default().unpack(frame[..frame.len() - 1].to_vec()).is_err());
        let large = zstd::bulk::compress(&vec![b'x'; 2 * BEAT_BYTES_MAX], LEVEL).unwrap();
        assert!(Unpacker::default().unpack(large).is_err());
    }
}

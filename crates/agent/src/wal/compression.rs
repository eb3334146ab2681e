//! Compresses a copy, a patch or a follower's WAL, where the line is the limit.
//!
//! The sender spends on compression at most the time that it would have waited for the line. Each frame
//! has four bytes with its length, and with the highest bit set if it is compressed by Zstandard.

use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use quorate_replication::{BoxStream, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, duplex, split};
use zstd::bulk::{Compressor, Decompressor};

const FRAME_BYTES: usize = 256 << 10;
const IS_COMPRESSED: u32 = 1 << 31;
const LEVEL: i32 = 1;

/// Time for compression at the start, which is enough for a small patch.
const FIRST_CREDIT: Duration = Duration::from_millis(50);
/// The kernel frees its buffer in large steps, so one wait must pay for many frames.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// The writer's end of a tunnel.
pub(crate) fn sending(line: impl Stream + 'static) -> BoxStream {
    let (user, own) = duplex(FRAME_BYTES);
    tokio::spawn(async move {
        let ((from_user, mut to_user), (mut from_line, to_line)) = (split(own), split(line));
        // Either end's failure closes both, and the user reports that.
        tokio::select! {
            _ = compress(from_user, to_line) => {}
            _ = copy(&mut from_line, &mut to_user) => {}
        }
    });
    Box::new(user)
}

/// The other end.
pub(crate) fn receiving(line: impl Stream + 'static) -> BoxStream {
    let (user, own) = duplex(FRAME_BYTES);
    tokio::spawn(async move {
        let ((mut from_user, to_user), (from_line, mut to_line)) = (split(own), split(line));
        tokio::select! {
            _ = expand(from_line, to_user) => {}
            _ = copy(&mut from_user, &mut to_line) => {}
        }
    });
    Box::new(user)
}

async fn compress(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut compressor, mut credit) = (Compressor::new(LEVEL)?, FIRST_CREDIT);
    let mut plain = vec![0; FRAME_BYTES];
    while let length @ 1.. = from.read(&mut plain).await? {
        let began = Instant::now();
        let packed =
            if credit.is_zero() { None } else { Some(compressor.compress(&plain[..length])?) };
        credit = credit.saturating_sub(began.elapsed());
        let frame = match packed.filter(|packed| packed.len() < length) {
            Some(packed) => {
                [&(packed.len() as u32 | IS_COMPRESSED).to_be_bytes()[..], &packed].concat()
            }
            None => [&(length as u32).to_be_bytes(), &plain[..length]].concat(),
        };
        credit = CREDIT_MAX.min(credit + send(&mut to, &frame).await?);
        // Heartbeats share this runtime.
        tokio::task::yield_now().await;
    }
    to.shutdown().await
}

/// Returns how long it waited for the line. Encryption does not count.
async fn send(to: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<Duration> {
    let mut sending = pin!(async {
        to.write_all(frame).await?;
        to.flush().await
    });
    let (mut waited, mut since) = (Duration::ZERO, None::<Instant>);
    std::future::poll_fn(|context| {
        waited += since.map(|since| since.elapsed()).unwrap_or_default();
        let polled = sending.as_mut().poll(context);
        since = Some(Instant::now());
        polled
    })
    .await?;
    Ok(waited)
}

async fn expand(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut decompressor, mut buffer) = (Decompressor::new()?, vec![0; FRAME_BYTES]);
    loop {
        let header = from.read_u32().await?;
        let frame = buffer.get_mut(..(header & !IS_COMPRESSED) as usize);
        let frame = frame.ok_or_else(|| io::Error::other("a compressed frame is too long"))?;
        from.read_exact(frame).await?;
        match header & IS_COMPRESSED {
            0 => to.write_all(frame).await?,
            _ => to.write_all(&decompressor.decompress(frame, FRAME_BYTES)?).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bytes_pass_both_ways_until_the_sender_closes() {
        let (near, far) = duplex(100);
        let (mut writer, mut node) = (sending(near), receiving(far));
        node.write_u8(7).await.unwrap();
        assert_eq!(writer.read_u8().await.unwrap(), 7);
        let sent = b"a row ".repeat(100_000);
        let copy = sent.clone();
        tokio::spawn(async move { writer.write_all(&copy).await });
        let mut received = Vec::new();
        node.read_to_end(&mut received).await.unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn only_a_full_line_earns_time_for_compression() {
        assert_eq!(send(&mut Vec::new(), &[0; 100]).await.unwrap(), Duration::ZERO);
        let (mut near, mut far) = duplex(10);
        tokio::spawn(async move { far.read_to_end(&mut Vec::new()).await });
        assert!(send(&mut near, &[0; 100]).await.unwrap() > Duration::ZERO);
    }

    #[tokio::test]
    async fn a_slow_line_carries_fewer_bytes() {
        let (near, mut far) = duplex(1000);
        let rows: String = (0..200_000).map(|row| format!("row {row:>40}")).collect();
        let slowly = async {
            let mut carried = 0;
            while let length @ 1.. = far.read(&mut [0; 1000]).await.unwrap() {
                carried += length;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            carried
        };
        let (sent, carried) = tokio::join!(compress(rows.as_bytes(), near), slowly);
        sent.unwrap();
        assert!(carried < rows.len() / 2, "{carried} of {}", rows.len());
    }

    #[tokio::test]
    async fn a_frame_cannot_exceed_its_limit() {
        let bomb = zstd::bulk::compress(&vec![0; FRAME_BYTES + 1], LEVEL).unwrap();
        let packed = [&(bomb.len() as u32 | IS_COMPRESSED).to_be_bytes()[..], &bomb].concat();
        for frame in [packed, vec![0x7F; 64]] {
            let mut out = Vec::new();
            let error = expand(&frame[..], &mut out).await.unwrap_err();
            assert!(out.is_empty() && error.kind() != io::ErrorKind::UnexpectedEof);
        }
    }
}

//! Answers one peer's heartbeats, until its connection ends, falls silent or is replaced.

use std::io;
use std::time::Duration;

use quorate_core::NodeId;

use super::Pulse;
use super::changes::Unpacker;
use super::channel::Channel;
use super::wake::Wake;
use crate::disks::Pass;
use crate::{Kind, Links, clock, limits};

pub(super) fn run(
    mut channel: Channel,
    from: (NodeId, &Pass, &Links),
    pulse: &dyn Pulse,
    wake: &Wake,
    interval: Duration,
) {
    // If the connection breaks, the peer opens another one.
    let _ = converse(&mut channel, from, pulse, wake, interval);
    channel.close();
}

fn converse(
    channel: &mut Channel,
    (from, pass, links): (NodeId, &Pass, &Links),
    pulse: &dyn Pulse,
    wake: &Wake,
    interval: Duration,
) -> io::Result<()> {
    let mut heard = clock::now();
    let mut unpacker = Unpacker::default();
    channel.take_plaintext()?;
    while !wake.stopped() {
        // Read nothing from a peer that does not read its answers.
        while !channel.backlogged()
            && let Some((sequence, beat)) = channel.take_message()?
        {
            heard = clock::now();
            let beat = unpacker.unpack(beat)?;
            if links.outage().holds(Kind::Heartbeat) {
                continue;
            }
            pass.check()?;
            links.disks().tick(from, pass, (sequence >> u32::BITS) as u32);
            let is_trial = pulse.filler().is_some_and(|filler| beat.first() == Some(&filler));
            let mut answer = if is_trial { Vec::new() } else { pulse.heard(from, &beat) };
            answer.extend(pulse.filler());
            channel.send(sequence, &answer)?;
        }
        let idle_max = limits::BEAT_IDLE_MAX.max(interval * 10) + pulse.patience();
        if channel.ended() || clock::now().since(heard) >= idle_max {
            break;
        }
        let deaf = channel.backlogged();
        channel.turn(wake, heard + idle_max, deaf)?;
    }
    Ok(())
}

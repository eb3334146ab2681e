//! Measures the behaviour of `quorate` while all processors are busy.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_e2e::binary::Binary;
use quorate_e2e::check;
use quorate_e2e::workload::Options as Load;

use crate::Build;
use crate::failover::start;
use crate::table::{markdown, seconds};

/// Counts terms and the longest pause while as many threads spin as there are processors.
pub(crate) fn busy(build: &Build, binary: &Binary, time: Duration) -> Result<()> {
    let cluster = start(build, binary)?;
    let before = cluster.wait_healthy()?;
    let workload = cluster.workload(Load::default(), &[]);
    let stop = Arc::new(AtomicBool::new(false));
    let processors = std::thread::available_parallelism()?.get();
    let spinning: Vec<_> = (0..processors)
        .map(|_| {
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                let mut number = 0_u64;
                while !stop.load(Ordering::Relaxed) {
                    number = black_box(number.wrapping_mul(31).wrapping_add(1));
                }
            })
        })
        .collect();
    let begun = Instant::now();
    std::thread::sleep(time);
    stop.store(true, Ordering::Relaxed);
    for thread in spinning {
        let _ = thread.join();
    }
    let until = Instant::now();
    let after = cluster.wait_healthy()?;
    let ledger = workload.stop();
    let judgement = check::judge(&cluster, &ledger)?;
    let row = vec![
        processors.to_string(),
        seconds(time),
        (after.term - before.term).to_string(),
        seconds(ledger.longest_gap(begun, until)),
        judgement.acked.to_string(),
        judgement.missing.len().to_string(),
    ];
    let head =
        ["spinning threads", "time", "failovers", "longest pause", "acknowledged", "missing"];
    println!("{}", markdown(&head, &[row]));
    Ok(())
}

//! The check of liveness. Other faults end by themselves, so a cluster that never fails over
//! survives them. Here the writer stays away until the others have acknowledged a write.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};

use super::Striker;
use crate::limits;
use crate::wire::Session;

/// A write that needs nothing of the workloads. The role that compares copies must read its table.
const WRITE: &str = "CREATE TABLE IF NOT EXISTS public.liveness ();
    GRANT SELECT ON public.liveness TO PUBLIC;
    INSERT INTO public.liveness DEFAULT VALUES";
/// A reaction to the last fault shows in the status only after a few flushes. If it takes the only
/// standby out of the commit rule, the cluster rightly refuses to fail over.
const CALM: Duration = Duration::from_secs(5);

impl Striker<'_> {
    /// Loses the writer of a healthy cluster, and returns the time until a write succeeds.
    pub fn lose_writer(&mut self) -> Result<Duration> {
        let writer = self.settled_writer()?;
        let survivor = self.random.pick(&self.cluster.others(&writer)).clone();
        let lost = Instant::now();
        if self.random.below(2) == 0 {
            self.say(format!("lose {writer} until a write through {survivor} succeeds"));
            self.cluster.host_gone(&writer)?;
        } else {
            self.say(format!("kill {writer} until a write through {survivor} succeeds"));
            self.cluster.kill_quorate(&writer)?;
        }
        let pause = self.write_through(&survivor, lost);
        let pause = pause.map_err(|error| anyhow!("{error}\n{}", self.cluster.portrait()));
        self.start(&writer)?;
        pause
    }

    /// Waits until the cluster is healthy, and its term and commit rule have lasted.
    fn settled_writer(&self) -> Result<String> {
        let mut last = None;
        let mut since = Instant::now();
        self.cluster.wait_until(limits::REJOIN, "the term and the commit rule are settled", || {
            let status = self.cluster.healthy()?;
            let now = Some((status.term, status.authority.rules.last()?.generation));
            if now != last {
                last = now;
                since = Instant::now();
            }
            status.writer.filter(|_| since.elapsed() > CALM)
        })
    }

    fn write_through(&self, node: &str, since: Instant) -> Result<Duration> {
        let limit = self.cluster.recovery_limit();
        let gateway = self.cluster.node(node)?.gateway();
        let mut last = String::new();
        while let Some(left) = limit.checked_sub(since.elapsed()) {
            let session = Session::within(gateway, self.cluster.login(), &[], left);
            match session.and_then(|mut session| session.simple(WRITE)?.ok()) {
                Ok(_) if since.elapsed() <= limit => return Ok(since.elapsed()),
                Ok(_) => last = format!("one did after {:.1?}", since.elapsed()),
                Err(error) => last = format!("{error:#}"),
            }
            std::thread::sleep(limits::POLL);
        }
        bail!("no write succeeded within {limit:.1?}, although a majority was left: {last}")
    }
}

//! Limits a PostgreSQL server to a share of one processor, so that several servers on a small host
//! behave like servers on hosts of their own. Needs root and the `cpu` controller of cgroup v1.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_e2e::process;

const ROOT: &str = "/sys/fs/cgroup/cpu";
const PERIOD_US: u32 = 10_000;
/// Three servers then leave most of two processors to clients and gateways.
const QUOTA_US: u32 = 2_000;

/// The group of one server. Dropping it ends the limit.
#[derive(Debug)]
pub(crate) struct Quota {
    group: PathBuf,
    /// The group that the server came from.
    former: PathBuf,
}

impl Quota {
    /// Limits all processes of the server with this data directory.
    pub(crate) fn on(data: &Path) -> Result<Self> {
        let postmaster = process::postmaster(data)?.as_raw_nonzero();
        let groups = fs::read_to_string(format!("/proc/{postmaster}/cgroup"))?;
        let own = groups
            .lines()
            .find_map(|line| line.split_once(":cpu:/").or(line.split_once(":cpu,cpuacct:/")));
        let former = Path::new(ROOT).join(own.context("a CPU quota needs cgroup v1")?.1);
        let quota = Self { group: former.join(format!("quorate-quota-{postmaster}")), former };
        let set = |file: &str, value: u32| fs::write(quota.group.join(file), value.to_string());
        fs::create_dir(&quota.group).context("a CPU quota needs root")?;
        set("cpu.cfs_period_us", PERIOD_US)?;
        set("cpu.cfs_quota_us", QUOTA_US)?;
        set("cgroup.procs", postmaster.get().cast_unsigned())?;
        for pid in process::below(data) {
            // The process may have ended.
            let _ = set("cgroup.procs", pid.as_raw_nonzero().get().cast_unsigned());
        }
        Ok(quota)
    }

    /// The limit in per cent of a processor.
    pub(crate) fn percent() -> u32 {
        100 * QUOTA_US / PERIOD_US
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.former.join("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.group);
    }
}

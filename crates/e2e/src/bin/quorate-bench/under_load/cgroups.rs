//! Gives each node the memory and the disk of a small host, with cgroups below the benchmark's own.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::binary::Binary;
use quorate_e2e::limits;
use tempfile::TempDir;

pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// How long killed processes may take to leave their group.
const EXIT_WAIT: Duration = Duration::from_secs(10);

/// The time over which the kernel limits a process's share of a core, in microseconds.
const CPU_PERIOD_US: u64 = 50_000;

/// The groups of three nodes. Drop this after their processes have ended.
pub(super) struct Cgroups {
    /// The path of a node's group is one of these, followed by the node's name.
    memory: String,
    disk: String,
    /// Only for the startup process.
    replay: String,
    scripts: TempDir,
}

impl Cgroups {
    pub(super) fn new(memory_mb: u64, base: &Path) -> Result<Self> {
        let scripts = tempfile::tempdir_in(base)?;
        let this = Self {
            memory: prefix("memory")?,
            disk: prefix("blkio")?,
            replay: prefix("cpu")?,
            scripts,
        };
        for group in this.groups() {
            fs::create_dir(&group).with_context(|| format!("cannot make {group}: run as root"))?;
        }
        set(&this.memory, "memory.limit_in_bytes", &format!("{memory_mb}M"))?;
        Ok(this)
    }

    /// The same program, whose nodes begin in their groups. Moving them later would not do, because
    /// a node sizes PostgreSQL when it starts.
    pub(super) fn confine(&self, binary: &Binary) -> Result<Binary> {
        let (memory, disk, program) = (&self.memory, &self.disk, binary.path().display());
        let script = format!(
            r#"#!/bin/sh -e
case "$1 $2" in "init --dir" | "run --dir")
    for group in '{memory}' '{disk}'; do echo $$ > "$group${{3##*/}}/cgroup.procs"; done
esac
exec '{program}' "$@"
"#
        );
        let path = self.scripts.path().join("quorate");
        fs::write(&path, script)?;
        fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        Binary::at(path)
    }

    /// Words that run the command after them in a node's groups.
    pub(super) fn launcher(&self, node: &str) -> Vec<String> {
        let script =
            r#"echo $$ > "$1/cgroup.procs"; echo $$ > "$2/cgroup.procs"; shift 2; exec "$@""#;
        let groups = [&self.memory, &self.disk].map(|prefix| format!("{prefix}{node}"));
        ["sh", "-ec", script, "sh"].map(str::to_owned).into_iter().chain(groups).collect()
    }

    /// Limits each node's reads from the disk that holds `dir`.
    pub(super) fn limit_reads(&self, dir: &Path, iops: u64, bytes: u64) -> Result<()> {
        let disk = disk_of(dir).with_context(|| format!("{} is on no disk", dir.display()))?;
        set(&self.disk, "blkio.throttle.read_iops_device", &format!("{disk} {iops}"))?;
        set(&self.disk, "blkio.throttle.read_bps_device", &format!("{disk} {bytes}"))
    }

    /// Gives a node's startup process so many per cent of a core, or all that it wants.
    pub(super) fn limit_replay(&self, node: &str, pid: &str, percent: Option<u64>) -> Result<()> {
        let quota = percent.map_or("-1".to_owned(), |it| (CPU_PERIOD_US * it / 100).to_string());
        set(&self.replay, "cpu.cfs_period_us", &CPU_PERIOD_US.to_string())?;
        set(&self.replay, "cpu.cfs_quota_us", &quota)?;
        let path = format!("{}{node}/cgroup.procs", self.replay);
        fs::write(&path, pid).with_context(|| format!("cannot write to {path}"))
    }

    fn groups(&self) -> impl Iterator<Item = String> {
        let prefixes = [&self.memory, &self.disk, &self.replay].into_iter();
        prefixes.flat_map(|prefix| NODES.map(|node| format!("{prefix}{node}")))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        let deadline = Instant::now() + EXIT_WAIT;
        for group in self.groups().filter(|group| Path::new(group).exists()) {
            while fs::remove_dir(&group).is_err() && Instant::now() < deadline {
                std::thread::sleep(limits::POLL);
            }
        }
    }
}

fn prefix(controller: &str) -> Result<String> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let own = lines.find(|(names, _)| names.split(',').any(|name| name == controller));
    let (_, own) = own.with_context(|| format!("no controller {controller} of cgroup v1"))?;
    Ok(format!("/sys/fs/cgroup/{controller}{own}/quorate-bench-{}-", std::process::id()))
}

fn set(prefix: &str, file: &str, value: &str) -> Result<()> {
    NODES.iter().try_for_each(|node| {
        let path = format!("{prefix}{node}/{file}");
        fs::write(&path, value).with_context(|| format!("cannot write {value} to {path}"))
    })
}

/// `MAJOR:MINOR` of the whole disk, because the kernel throttles no partition.
fn disk_of(dir: &Path) -> Result<String> {
    let device = fs::metadata(dir)?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let entry = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let file = if entry.join("partition").exists() { "../dev" } else { "dev" };
    Ok(fs::read_to_string(entry.join(file))?.trim().to_owned())
}

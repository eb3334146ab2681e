//! Measures the resources that this process and its PostgreSQL may use.

use std::fs::read_to_string;
use std::path::Path;

use quorate_core::sizing::Host;

use crate::base::ServerOptions;
use crate::datadir::disk_reserve::room_at;

const CGROUPS: &str = "/sys/fs/cgroup";

/// The size of this host, with the WAL's disk if there is a server. `None` without `/proc`.
pub fn measure(server: Option<&ServerOptions>) -> Option<Host> {
    let total = |dir: &Path| Some(room_at(dir).ok()?.total).filter(|total| *total > 0);
    // A node that has no data yet gets it below the nearest directory that exists.
    let wal = server.map(|it| it.wal_dir.clone().unwrap_or_else(|| it.data_dir.join("pg_wal")));
    // The standard library applies the cgroup's processor quota.
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    Some(Host {
        memory: memory()?,
        cores,
        wal_disk: wal.and_then(|wal| wal.ancestors().find_map(total)),
        dev_shm: total(Path::new("/dev/shm")),
    })
}

/// Bytes of memory that this process may use, without swap.
pub fn memory() -> Option<u64> {
    let physical = meminfo(&read_to_string("/proc/meminfo").ok()?, "MemTotal:")?;
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(&groups, |path| read_to_string(path).ok());
    Some(limit.map_or(physical, |limit| limit.min(physical)))
}

/// Bytes of the host's swap.
pub fn swap() -> u64 {
    let text = read_to_string("/proc/meminfo").unwrap_or_default();
    meminfo(&text, "SwapTotal:").unwrap_or_default()
}

/// Bytes that the kernel can give in huge pages of its default size.
pub fn huge_pages() -> Option<u64> {
    let size = meminfo(&read_to_string("/proc/meminfo").ok()?, "Hugepagesize:")?;
    let count = |name| {
        read_to_string(Path::new("/proc/sys/vm").join(name)).ok()?.trim().parse::<u64>().ok()
    };
    Some(
        size.saturating_mul(
            count("nr_hugepages")?.saturating_add(count("nr_overcommit_hugepages")?),
        ),
    )
}

fn meminfo(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

/// The lowest memory limit of the process's cgroup and of those above it. A container may see its
/// own cgroup as the root, so that only the last of these directories exists.
fn cgroup_limit(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let files: &[&str] = match controllers {
            // Version 2. Above `memory.high`, the kernel throttles the processes.
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|it| it == "memory") => &["memory.limit_in_bytes"],
            _ => continue,
        };
        let root = Path::new(CGROUPS).join(controllers);
        for dir in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = |file| read(&root.join(dir).join(file))?.trim().parse::<u64>().ok();
            limits.extend(files.iter().filter_map(limit));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(groups, |path| {
            let file = files.iter().find(|(name, _)| Path::new(CGROUPS).join(name) == path);
            file.map(|(_, text)| format!("{text}\n"))
        })
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let service = "0::/system.slice/quorate.service\n";
        let own = ("system.slice/quorate.service/memory.max", "max");
        assert_eq!(limit(service, &[own]), None);
        assert_eq!(limit(service, &[own, ("system.slice/memory.max", "700")]), Some(700));
        assert_eq!(limit("0::/\n", &[("memory.max", "700"), ("memory.high", "600")]), Some(600));
    }

    #[test]
    fn a_container_of_version_1_sees_its_cgroup_as_the_root() {
        let groups = "5:cpu,cpuacct:/docker/0a\n4:memory:/docker/0a\n0::/\n";
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "512")]), Some(512));
        assert_eq!(limit(groups, &[("memory/docker/0a/memory.limit_in_bytes", "9")]), Some(9));
    }

    #[test]
    fn meminfo_counts_kilobytes() {
        let text = "MemTotal:       1000 kB\nMemFree: 3 kB\n";
        assert_eq!(
            (meminfo(text, "MemTotal:"), meminfo(text, "SwapTotal:")),
            (Some(1_024_000), None)
        );
    }
}

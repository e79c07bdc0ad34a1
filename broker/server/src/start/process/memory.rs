//! The memory available to the process: the machine's RAM, or a lower cgroup limit.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use mainstem_config::memory_plan::MemoryPlan;
use mainstem_config::options::Options;

/// Returns the memory plan for `options`. The available memory is measured once, because it sizes the caches at startup.
pub fn plan(options: &Options) -> MemoryPlan {
    static AVAILABLE_BYTES: LazyLock<u64> = LazyLock::new(available);
    MemoryPlan::new(options, *AVAILABLE_BYTES as usize)
}

/// Returns the resident memory that no file backs, which the kernel cannot reclaim.
pub(in crate::start) fn anonymous_bytes() -> Option<u64> {
    let status = procfs::process::Process::myself().ok()?.status().ok()?;
    Some(status.rssanon? << 10)
}

/// Returns the bytes of RAM available to this process.
fn available() -> u64 {
    let info = rustix::system::sysinfo();
    let all = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(Path::new("/sys/fs/cgroup"), &groups).map_or(all, |limit| limit.min(all))
}

/// Returns the lowest memory limit of the process's cgroups and their ancestors, for cgroup v1 and v2. `groups` is the text of
/// `/proc/[pid]/cgroup`; see cgroups(7). In a container, the path may be the host's, and only the root exists.
fn cgroup_limit(mounted: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next()?;
        let path = parts.next()?;
        let path = Path::new(path.trim_start_matches('/'));
        match controllers {
            "" => lowest_limit(mounted, path, &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                lowest_limit(&mounted.join("memory"), path, &["memory.limit_in_bytes"])
            }
            _ => None,
        }
    });
    limits.min()
}

/// Returns the lowest limit in `files` of `group` and its ancestors. A non-numeric value (`max`) means no limit.
fn lowest_limit(root: &Path, group: &Path, files: &[&str]) -> Option<u64> {
    let read = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    let dirs = group.ancestors().map(|ancestor| root.join(ancestor));
    let limits = dirs.flat_map(|dir| files.iter().filter_map(move |file| read(dir.join(file))));
    limits.min()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_ancestor_cgroups_applies() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let limit = |groups: &str| cgroup_limit(root.path(), groups);
        assert_eq!(limit(""), None);
        // The layout that systemd creates for `MemoryMax=` on a service and on its slice.
        put("system.slice/a.service/memory.max", "max\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), None);
        put("system.slice/memory.max", "2000\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(2000));
        put("system.slice/a.service/memory.max", "1000\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(1000));
        put("system.slice/a.service/memory.high", "900\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(900));
        assert_eq!(limit("0::/other\n"), None);
        // cgroup v1, with the host's path.
        put("memory/memory.limit_in_bytes", "500\n");
        let groups = "12:cpu,cpuacct:/x\n11:memory:/docker/0123\n1:name=systemd:/docker/0123\n0::/\n";
        assert_eq!(limit(groups), Some(500));
        put("memory/docker/0123/memory.limit_in_bytes", "400\n");
        assert_eq!(limit(groups), Some(400));
        // cgroup v2 in a container.
        put("memory.max", "300\n");
        assert_eq!(limit("0::/\n"), Some(300));
    }
}

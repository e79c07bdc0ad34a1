//! Memory that the process may use: the machine's, or less where a control group says so.

use std::fs;
use std::path::Path;

/// Bytes of RAM that there are for this process.
pub(in crate::start) fn available() -> u64 {
    let info = rustix::system::sysinfo();
    let all = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit(Path::new("/sys/fs/cgroup"), &groups).map_or(all, |limit| limit.min(all))
}

/// The least limit of the groups that the process is in and of those above them, version 1 and 2. `groups`: see cgroups(7),
/// `/proc/[pid]/cgroup`. In a container the path may be that of the host, and only the root is there.
fn limit(mounted: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        let path = Path::new(path.trim_start_matches('/'));
        match controllers {
            "" => least(mounted, path, &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                least(&mounted.join("memory"), path, &["memory.limit_in_bytes"])
            }
            _ => None,
        }
    });
    limits.min()
}

/// What is no number is no limit (`max`).
fn least(root: &Path, group: &Path, files: &[&str]) -> Option<u64> {
    let read = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    let folders = group.ancestors().map(|above| root.join(above));
    let limits = folders.flat_map(|folder| files.iter().filter_map(move |file| read(folder.join(file))));
    limits.min()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_of_all_groups_above_counts() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let limit = |groups: &str| limit(root.path(), groups);
        assert_eq!(limit(""), None);
        // As systemd sets MemoryMax= of a service, and of its slice.
        put("system.slice/a.service/memory.max", "max\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), None);
        put("system.slice/memory.max", "2000\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(2000));
        put("system.slice/a.service/memory.max", "1000\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(1000));
        put("system.slice/a.service/memory.high", "900\n");
        assert_eq!(limit("0::/system.slice/a.service\n"), Some(900));
        assert_eq!(limit("0::/other\n"), None);
        // Version 1, with the path that the host knows.
        put("memory/memory.limit_in_bytes", "500\n");
        let groups = "12:cpu,cpuacct:/x\n11:memory:/docker/0123\n1:name=systemd:/docker/0123\n0::/\n";
        assert_eq!(limit(groups), Some(500));
        put("memory/docker/0123/memory.limit_in_bytes", "400\n");
        assert_eq!(limit(groups), Some(400));
        // In a container of version 2.
        put("memory.max", "300\n");
        assert_eq!(limit("0::/\n"), Some(300));
    }
}

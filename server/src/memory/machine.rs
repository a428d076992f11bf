//! Finds the memory that this process may use, from `/proc` and the cgroup filesystems. See cgroups(7) and
//! proc_pid_mountinfo(5).

use std::path::Path;

/// Returns the lowest of the machine's memory and the limits of this process's cgroup and its ancestors, in bytes.
/// `root` is the root directory.
pub(super) fn memory(root: &Path) -> Option<u64> {
    // A file that is missing or unreadable sets no limit.
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let [meminfo, cgroups, mounts] =
        ["proc/meminfo", "proc/self/cgroup", "proc/self/mountinfo"].map(|path| read(&root.join(path)));
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let mut limits = Vec::from_iter(total.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib << 10));
    for mount in mounts.lines().filter_map(Mount::parse) {
        let directory = root.join(mount.point.trim_start_matches('/'));
        // In a container, the mount may start at the process's own cgroup, under another name.
        let own = mount.cgroup(&cgroups).and_then(|path| Path::new(path).strip_prefix(mount.root).ok());
        let files: &[&str] = if mount.is_v2 { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        for cgroup in own.unwrap_or(Path::new("")).ancestors() {
            let limit = |file: &&str| read(&directory.join(cgroup).join(file)).trim().parse::<u64>().ok();
            limits.extend(files.iter().filter_map(limit));
        }
    }
    limits.into_iter().min()
}

/// A mounted cgroup hierarchy that can have the memory controller.
struct Mount<'a> {
    /// The cgroup that appears at the mount point.
    root: &'a str,
    point: &'a str,
    is_v2: bool,
}

fn lists_memory(controllers: &str) -> bool {
    controllers.split(',').any(|name| name == "memory")
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let mut mount = mount.split(' ');
        let mut filesystem = filesystem.split(' ');
        let root = mount.nth(3)?;
        let point = mount.next()?;
        let kind = filesystem.next()?;
        let options = filesystem.nth(1)?;
        let is_v2 = kind == "cgroup2";
        (is_v2 || kind == "cgroup" && lists_memory(options)).then_some(Self { root, point, is_v2 })
    }

    /// Returns the process's cgroup in this hierarchy, given the text of `/proc/self/cgroup`.
    fn cgroup<'b>(&self, cgroups: &'b str) -> Option<&'b str> {
        cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match = if self.is_v2 { controllers.is_empty() } else { lists_memory(controllers) };
            is_match.then_some(path)
        })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test creates the files that the kernel would provide")]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_cgroups_applies() {
        const V2: &str = "30 23 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw";
        const V1: &str = "7 6 0:3 / /cpu rw - cgroup cgroup rw,cpu\n8 6 0:4 / /cg rw - cgroup cgroup rw,memory";
        const V1_CONTAINER: &str = "8 6 0:4 /docker/c1 /cg ro - cgroup cgroup rw,memory";
        let cases: [(&str, &str, &[(&str, &str)], u64); 8] = [
            ("", "", &[], 8192),
            (V2, "0::/a/b", &[("a/b/memory.max", "max\n"), ("other/memory.max", "1")], 8192),
            (V2, "0::/a/b", &[("a/b/memory.max", "4000\n"), ("a/memory.max", "3000\n")], 3000),
            (V2, "0::/a", &[("a/memory.max", "4000\n"), ("a/memory.high", "2000\n")], 2000),
            (V2, "0::/", &[("memory.max", "1000\n")], 1000),
            (V1, "2:cpu:/x\n1:memory:/a\n0::/", &[("a/memory.limit_in_bytes", "500\n")], 500),
            (V1, "1:memory:/", &[("memory.limit_in_bytes", "9223372036854771712\n")], 8192),
            (V1_CONTAINER, "1:memory:/docker/c1", &[("memory.limit_in_bytes", "600\n")], 600),
        ];
        for (mounts, cgroups, limits, expected) in cases {
            let root = tempfile::tempdir().unwrap();
            assert_eq!(memory(root.path()), None);
            let write = |path: String, text: &str| {
                let path = root.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            };
            write("proc/meminfo".into(), "MemTotal:       8 kB\nMemFree: 1 kB\n");
            write("proc/self/mountinfo".into(), mounts);
            write("proc/self/cgroup".into(), cgroups);
            limits.iter().for_each(|(path, text)| write(format!("cg/{path}"), text));
            assert_eq!(memory(root.path()), Some(expected), "{cgroups} {limits:?}");
        }
    }
}

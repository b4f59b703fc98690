//! How much memory this process may use, according to Linux.

use std::path::Path;
use std::sync::LazyLock;

/// The files of a cgroup that hold a limit, and what precedes the number. The first two belong to
/// version 2. The last one includes the ancestors that a container cannot see.
const LIMITS: [(&str, &str); 4] = [
    ("memory.max", ""),
    ("memory.high", ""),
    ("memory.limit_in_bytes", ""),
    ("memory.stat", "hierarchical_memory_limit "),
];

/// Version 1 reports a number above this for a cgroup without a limit.
const UNLIMITED: u64 = 1 << 60;

/// The memory that a process may use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Available {
    /// All of the machine's memory, which other programs need too.
    Machine(u64),
    /// The lowest limit of its cgroup and that group's ancestors, which is less than the machine has.
    Cgroup(u64),
    Unknown,
}

impl Available {
    /// What this process may use.
    pub(super) fn here() -> Self {
        static HERE: LazyLock<Available> =
            LazyLock::new(|| available(&|path| std::fs::read_to_string(path).unwrap_or_default()));
        *HERE
    }

    pub(super) fn bytes(self) -> Option<u64> {
        match self {
            Self::Machine(bytes) | Self::Cgroup(bytes) => Some(bytes),
            Self::Unknown => None,
        }
    }
}

/// `read` returns a file's text, which is empty if there is no such file.
fn available(read: &dyn Fn(&Path) -> String) -> Available {
    let machine = number(&read(Path::new("/proc/meminfo")), "MemTotal:");
    let machine = machine.map(|kib| kib.saturating_mul(1024));
    let mut limits = Vec::new();
    let groups = read(Path::new("/proc/self/cgroup"));
    for mount in read(Path::new("/proc/self/mountinfo")).lines() {
        let Some((mounted_at, own)) = own_group(mount, &groups) else { continue };
        for group in own.ancestors().map(|group| mounted_at.join(group)) {
            let of_file = |&(file, label): &(&str, &str)| number(&read(&group.join(file)), label);
            limits.extend(LIMITS.iter().filter_map(of_file));
        }
    }
    let limit = limits.into_iter().min().filter(|&limit| limit < machine.unwrap_or(UNLIMITED));
    limit.map(Available::Cgroup).or(machine.map(Available::Machine)).unwrap_or(Available::Unknown)
}

/// If a line of `mountinfo` mounts a hierarchy that can limit memory: its mount point, and the path
/// from there to this process's cgroup.
fn own_group<'a>(mount: &'a str, groups: &'a str) -> Option<(&'a Path, &'a Path)> {
    let (place, kind) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (root, mounted_at) = (place.next()?, place.next()?);
    let lists = |list: &str, item: &str| list.split(',').any(|listed| listed == item);
    let controller = match kind.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if lists(options, "memory") => "memory",
        _ => return None,
    };
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, own) = groups.find(|(controllers, _)| lists(controllers, controller))?;
    Some((Path::new(mounted_at), Path::new(own).strip_prefix(root).unwrap_or(Path::new(""))))
}

/// The number that follows `label` at the start of a line.
fn number(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:    8 kB\nMemFree: 1 kB\n");
    const V2: (&str, &str) =
        ("/proc/self/mountinfo", "30 2 0:5 / /cg rw shared:4 - cgroup2 none rw\n");

    fn limit_with(files: &[(&str, &str)]) -> Available {
        let file = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
        available(&|path| file(path).map_or("", |(_, text)| *text).to_owned())
    }

    #[test]
    fn the_lowest_limit_of_nested_cgroups_counts() {
        let nested = [
            MACHINE,
            V2,
            ("/proc/self/cgroup", "0::/pods/pod/node\n"),
            ("/cg/pods/pod/node/memory.max", "max\n"),
            ("/cg/pods/pod/memory.max", "3000\n"),
            ("/cg/pods/memory.max", "5000\n"),
            ("/cg/other/memory.max", "10\n"),
        ];
        assert_eq!(limit_with(&nested), Available::Cgroup(3000));
        let namespace = [V2, ("/proc/self/cgroup", "0::/\n"), ("/cg/memory.high", "700\n")];
        assert_eq!(limit_with(&namespace), Available::Cgroup(700));
    }

    #[test]
    fn version_1_is_found_where_a_container_mounts_only_its_own_cgroup() {
        let mounts = "1 2 0:5 /docker/c /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      3 2 0:6 /docker/c /cg/memory rw - cgroup cgroup rw,memory\n";
        let mut files = vec![
            MACHINE,
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", "5:cpu:/docker/c\n4:memory:/docker/c/inner\n0::/\n"),
            ("/cg/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(limit_with(&files), Available::Machine(8192));
        files.push(("/cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 4000\n"));
        assert_eq!(limit_with(&files), Available::Cgroup(4000));
        files.push(("/cg/memory/inner/memory.limit_in_bytes", "2000\n"));
        assert_eq!(limit_with(&files), Available::Cgroup(2000));
    }

    #[test]
    fn a_limit_above_the_machines_memory_is_no_limit() {
        let files = [MACHINE, V2, ("/proc/self/cgroup", "0::/\n"), ("/cg/memory.max", "9000\n")];
        assert_eq!(limit_with(&files), Available::Machine(8192));
    }

    #[test]
    fn without_proc_nothing_is_known() {
        assert_eq!(limit_with(&[]), Available::Unknown);
    }
}

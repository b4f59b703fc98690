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

/// The lowest limit of this process's cgroup and its ancestors, or the machine's memory if that is
/// less. `None` if neither is known.
pub(super) fn memory_limit() -> Option<u64> {
    static LIMIT: LazyLock<Option<u64>> =
        LazyLock::new(|| limit(&|path| std::fs::read_to_string(path).unwrap_or_default()));
    *LIMIT
}

/// `read` returns a file's text, which is empty if there is no such file.
fn limit(read: &dyn Fn(&Path) -> String) -> Option<u64> {
    let machine = number(&read(Path::new("/proc/meminfo")), "MemTotal:");
    let mut limits: Vec<u64> = machine.iter().map(|kib| kib.saturating_mul(1024)).collect();
    let groups = read(Path::new("/proc/self/cgroup"));
    for mount in read(Path::new("/proc/self/mountinfo")).lines() {
        let Some((mounted_at, own)) = own_group(mount, &groups) else { continue };
        for group in own.ancestors().map(|group| mounted_at.join(group)) {
            let of_file = |&(file, label): &(&str, &str)| number(&read(&group.join(file)), label);
            limits.extend(LIMITS.iter().filter_map(of_file));
        }
    }
    limits.into_iter().min()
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

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        let file = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
        limit(&|path| file(path).map_or("", |(_, text)| *text).to_owned())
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
        assert_eq!(limit_with(&nested), Some(3000));
        let namespace = [V2, ("/proc/self/cgroup", "0::/\n"), ("/cg/memory.high", "700\n")];
        assert_eq!(limit_with(&namespace), Some(700));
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
        assert_eq!(limit_with(&files), Some(8192));
        files.push(("/cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 4000\n"));
        assert_eq!(limit_with(&files), Some(4000));
        files.push(("/cg/memory/inner/memory.limit_in_bytes", "2000\n"));
        assert_eq!(limit_with(&files), Some(2000));
    }

    #[test]
    fn without_proc_nothing_is_known() {
        assert_eq!(limit_with(&[]), None);
    }
}

//! Identifies the mount that holds an open directory, from `/proc/self/mountinfo`.

use crate::files::MountId;
use quipu_spec::storage::{Mount, NESTED_MOUNTS_MAX};
use std::collections::BTreeMap;
use std::ffi::c_ulong;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The types of network file systems, which several machines can mount. Each machine reports the same mount source for
/// them.
const NETWORK_TYPES: [&str; 16] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "lustre",
    "gpfs",
    "beegfs",
    "wekafs",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.sshfs",
    "fuse.s3fs",
    "fuse.gcsfuse",
    "fuse.rclone",
];

/// One line of the mount table.
#[derive(Debug, PartialEq)]
struct MountLine<'a> {
    id: &'a str,
    parent: &'a str,
    /// The major and minor number of the file system.
    number: &'a str,
    /// The directory within the file system that is the root of this mount.
    root: &'a str,
    point: &'a str,
    kind: &'a str,
    device: &'a str,
}

fn find_line<'a>(table: &'a str, id: &str) -> Option<MountLine<'a>> {
    parse_line(table.lines().find(|line| line.split(' ').next() == Some(id))?)
}

fn parse_line(line: &str) -> Option<MountLine<'_>> {
    let (head, tail) = line.split_once(" - ")?;
    let (mut head, mut tail) = (head.split(' '), tail.split(' '));
    let (id, parent, number) = (head.next()?, head.next()?, head.next()?);
    Some(MountLine {
        id,
        parent,
        number,
        root: head.next()?,
        point: head.next()?,
        kind: tail.next()?,
        device: tail.next()?,
    })
}

/// Returns the mount of `directory`, which was opened by `path`.
pub(super) fn mount_of(directory: &File, path: &Path) -> io::Result<Mount> {
    let file_system = nix::sys::statvfs::fstatvfs(directory)?.filesystem_id();
    let described = || {
        let descriptor = directory.as_raw_fd();
        let id = MountId::new(directory).ok()?.number?;
        let table = fs::read("/proc/self/mountinfo").ok()?;
        let resolved = fs::read_link(format!("/proc/self/fd/{descriptor}")).ok()?;
        Some(describe(&find_line(&String::from_utf8_lossy(&table), &id)?, file_system, path, &resolved))
    };
    let unlisted = || Mount { point: "/".into(), source: format!("{file_system:x}"), is_network: false };
    Ok(described().unwrap_or_else(unlisted))
}

/// Returns the mounts that hold these canonical paths, ordered by mount point.
pub fn mounts_holding(paths: &[PathBuf]) -> Vec<Mount> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let lines = table.lines().filter_map(parse_line);
    let all = BTreeMap::from_iter(lines.map(|line| (PathBuf::from(line.point.replace("\\040", " ")), line)));
    let used = paths.iter().filter_map(|path| path.ancestors().find_map(|point| all.get_key_value(point)));
    let id = |point| nix::sys::statvfs::statvfs(point).map_or(0, |facts| facts.filesystem_id());
    BTreeMap::from_iter(used).into_iter().map(|(point, line)| describe(line, id(point), point, point)).collect()
}

/// Returns the mount points below the canonical path `dir`, relative to it and with a trailing slash. A URL has none.
/// Does not access the directory.
pub fn nested_mounts(dir: &Path) -> Vec<String> {
    if !dir.is_absolute() {
        return Vec::new();
    }
    nested_in(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()), dir)
}

fn nested_in(table: &str, dir: &Path) -> Vec<String> {
    let path = |field: &str| PathBuf::from(field.replace("\\040", " "));
    let lines = || table.lines().filter_map(parse_line);
    let outer = lines().filter(|line| dir.starts_with(path(line.point))).max_by_key(|line| line.point.len());
    let Some(outer) = outer else { return Vec::new() };
    let nested = lines().filter(|line| line.parent == outer.id).filter_map(|line| {
        let point = path(line.point);
        let below = point.strip_prefix(dir).ok()?;
        // A directory that is bound onto itself has the same files without the mount.
        let covered = path(outer.root).join(point.strip_prefix(path(outer.point)).ok()?);
        (line.number != outer.number || path(line.root) != covered).then(|| format!("{}/", below.display()))
    });
    nested.take(NESTED_MOUNTS_MAX).collect()
}

/// Converts a line of the mount table to a `Mount`. `resolved` is `path` with its symbolic links resolved, since a
/// configured directory may contain links.
fn describe(line: &MountLine<'_>, file_system: c_ulong, path: &Path, resolved: &Path) -> Mount {
    let MountLine { root, point, kind, device, .. } = *line;
    let levels = resolved.components().count().saturating_sub(Path::new(point).components().count());
    let point = path.ancestors().nth(levels).unwrap_or(Path::new("/")).display().to_string();
    let is_network = NETWORK_TYPES.contains(&kind);
    // Identify a local file system by its id, not by its device name, because a device name can change with a reboot
    // and every tmpfs has the same device name.
    let source = if is_network || file_system == 0 {
        format!("{kind} {device} {root}")
    } else {
        format!("{kind} {file_system:x} {root}")
    };
    Mount { point: format!("{}/", point.trim_end_matches('/')), source, is_network }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
220 22 0:52 / /mnt/results rw,relatime shared:7 master:2 - nfs4 filer:/export rw,vers=4.2
221 22 8:1 /copy /mnt/bound rw - ext4 /dev/sda1 rw
";

    fn mount(id: &str, path: &str, resolved: &str) -> (String, String, bool) {
        let mount = describe(&find_line(TABLE, id).unwrap(), 0xabc, path.as_ref(), resolved.as_ref());
        (mount.point, mount.source, mount.is_network)
    }

    #[test]
    fn nested_mounts_are_those_that_show_other_files() {
        let nested = "\
230 220 0:60 / /mnt/results/d/k=a\\040b rw - tmpfs none rw
231 220 0:52 /d/k=same /mnt/results/d/k=same rw - nfs4 filer:/export rw
232 22 0:61 / /mnt/results/d/k=hidden rw - tmpfs none rw
233 220 0:62 / /mnt/results/d2/k=1 rw - tmpfs none rw
";
        assert_eq!(nested_in(&format!("{TABLE}{nested}"), "/mnt/results/d/".as_ref()), ["k=a b/"]);
    }

    #[test]
    fn network_mount_is_identified_by_its_server() {
        let expected = ("/mnt/results/".into(), "nfs4 filer:/export /".into(), true);
        assert_eq!(mount("220", "/mnt/results/a/b", "/mnt/results/a/b"), expected);
    }

    #[test]
    fn bind_mount_is_distinguished_from_its_source_file_system() {
        assert_eq!(mount("22", "/mnt/a", "/mnt/a"), ("/".into(), "ext4 abc /".into(), false));
        assert_eq!(mount("221", "/mnt/bound", "/mnt/bound"), ("/mnt/bound/".into(), "ext4 abc /copy".into(), false));
    }

    #[test]
    fn reported_mount_point_is_a_prefix_of_the_configured_path() {
        assert_eq!(mount("220", "/out/a", "/mnt/results/a").0, "/out/");
    }
}

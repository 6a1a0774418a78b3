//! Creates private directories, so that only the owner can access a node's files, whatever the umask was when the files
//! were created.

use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Permission bits of group and others.
const MODE_OTHERS: u32 = 0o077;
/// The directory that a new file system has in its root. Its presence does not mean that a directory is shared with
/// other users.
const LOST_AND_FOUND: &str = "lost+found";

/// Creates a directory if needed, and denies group and others access to it and its contents.
///
/// `is_ours` returns whether an entry, given by name, belongs to the node. If any entry does not, that entry and the
/// directory keep their modes, because the operator shares the directory on purpose. Fails if the directory can't be
/// created, or one of the node's entries can't be restricted.
pub fn own_dir(dir: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut is_shared = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_str().is_some_and(&is_ours) {
            close(&entry.path())?;
        } else {
            is_shared |= name != LOST_AND_FOUND;
        }
    }
    let metadata = fs::metadata(dir)?;
    if is_shared || !is_open(&metadata) {
        return Ok(());
    }
    match restrict(dir, &metadata) {
        Ok(()) => {
            tracing::warn!(path = %dir.display(), mode = octal(&metadata), "this directory was accessible to other users; its permissions are now restricted");
        }
        // The root directory of a volume often has another owner, so its mode can't be changed. Only warn: the node's
        // files in it are already restricted, although their names remain visible.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(%error, "other users can list this directory");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Restricts a file or directory tree to its owner. A directory is restricted after its contents, so that the next call
/// resumes an interrupted one. A directory that is already restricted is skipped, because other users cannot reach its
/// contents.
fn close(path: &Path) -> io::Result<()> {
    let metadata = match fs::metadata(path) {
        // The entry was removed meanwhile, or is a dangling link.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if !is_open(&metadata) {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Skip symbolic links: a link's own mode has no effect, and its target is not this function's concern.
            if !entry.file_type()?.is_symlink() {
                close(&entry.path())?;
            }
        }
    }
    restrict(path, &metadata)
}

fn is_open(metadata: &Metadata) -> bool {
    metadata.permissions().mode() & MODE_OTHERS != 0
}

fn octal(metadata: &Metadata) -> String {
    format!("{:04o}", metadata.permissions().mode() & 0o7777)
}

fn restrict(path: &Path, metadata: &Metadata) -> io::Result<()> {
    let mode = metadata.permissions().mode() & 0o7777 & !MODE_OTHERS;
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| {
        let (path, mode) = (path.display(), octal(metadata));
        io::Error::new(
            error.kind(),
            format!(
                "{path} has mode {mode}, so that others can access it, and its mode can't be changed ({error}): run \
                 `chmod -R go= {path}`; in a pod, use a subdirectory of the volume, with `securityContext.fsGroup` and \
                 `fsGroupChangePolicy: OnRootMismatch`"
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn make(path: &Path, mode: u32) {
        if path.extension().is_some() {
            fs::write(path, "x").unwrap();
        } else {
            fs::create_dir(path).unwrap();
        }
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn directory_permissions_are_restricted_recursively() {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path().join("data");
        own_dir(&data, |_| true).unwrap();
        assert_eq!(mode(&data), 0o700);
        make(&data.join("store"), 0o755);
        make(&data.join("store/deep"), 0o777);
        make(&data.join("store/deep/table.jnl"), 0o644);
        make(&data.join("audit.ndjson"), 0o666);
        make(&data.join("lost+found"), 0o755);
        fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
        own_dir(&data, |name| name != "lost+found").unwrap();
        for (path, expected) in [
            ("", 0o700),
            ("store", 0o700),
            ("store/deep", 0o700),
            ("store/deep/table.jnl", 0o600),
            ("audit.ndjson", 0o600),
            ("lost+found", 0o755),
        ] {
            assert_eq!(mode(&data.join(path)), expected, "{path}");
        }
    }

    #[test]
    fn files_of_other_programs_keep_their_permissions() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("shared");
        make(&dir, 0o755);
        make(&dir.join("theirs"), 0o755);
        make(&dir.join("ours"), 0o755);
        own_dir(&dir, |name| name == "ours").unwrap();
        let modes = ["", "theirs", "ours"].map(|path| mode(&dir.join(path)));
        assert_eq!(modes, [0o755, 0o755, 0o700]);
    }
}

//! A model of a file system that loses its unsynced changes when the power is cut.
//!
//! Every file and directory exists twice: visible and durable. A change is applied to the visible state and recorded,
//! and a sync copies the recorded changes to the durable state. A power cut discards the visible state and restarts
//! from the durable one, under new inode numbers, so that earlier handles stay invalid.

use crate::chance::Chance;
use crate::file::{Contents, DirtyPages};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::time::SystemTime;

/// The number of a file or directory. Numbers are never reused.
pub type Inode = u64;
/// The root directory, whose number survives a power cut.
pub const ROOT: Inode = 1;

/// The error of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsError {
    /// The power is off, or the handle predates a power cut.
    Dead,
    /// No entry has this name.
    Missing,
    /// The name is taken.
    Exists,
    /// The request needs a directory.
    NotADirectory,
    /// The request needs a file.
    IsADirectory,
    /// The directory is not empty.
    NotEmpty,
    /// The model does not support this request.
    Unknown,
}

/// The rule for when directory changes become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Changes become durable only with a sync of the directory itself, which is all that POSIX promises.
    Strict,
    /// Changes become durable in order, with the next sync of any file or directory, as in ext4's journal.
    Journal,
}

/// How a disk treats changes and power cuts.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The rule for when directory changes become durable.
    pub order: Order,
    /// Whether a random part of the unsynced changes survives a cut, as on a disk that had begun to write them.
    pub torn: bool,
}

/// The owner, permissions and modification time of a file or directory.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    /// Permission bits.
    pub mode: u16,
    /// The owner's user id.
    pub uid: u32,
    /// The owner's group id.
    pub gid: u32,
    /// Time of the last change.
    pub changed: SystemTime,
}

/// The contents of a node.
#[derive(Clone, Debug)]
pub enum Body {
    /// The bytes of a file.
    File(Contents),
    /// The entries of a directory.
    Dir(BTreeMap<OsString, Inode>),
    /// The target of a symbolic link.
    Link(OsString),
}

/// A file, directory or symbolic link.
#[derive(Clone, Debug)]
pub struct Node {
    /// Owner and permissions. They are durable immediately, since no test depends on them.
    pub attributes: Attributes,
    /// The node's contents.
    pub body: Body,
    /// Number of directory entries that refer to the node.
    pub links: u32,
    opens: u32,
}

/// A directory entry that was created or replaced (`Some`), or removed (`None`).
#[derive(Clone, Debug)]
struct Change {
    dir: Inode,
    name: OsString,
    to: Option<Inode>,
    /// The sequence number of the request that made this change. A request is atomic within one directory.
    request: u64,
}

/// Counters of requests, power cuts and lost changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Requests that change or sync something.
    pub changes: u64,
    /// How many of `changes` were syncs.
    pub syncs: u64,
    /// Power cuts.
    pub cuts: u64,
    /// Pages lost in power cuts.
    pub pages_lost: u64,
    /// Directory changes lost in power cuts.
    pub entries_lost: u64,
}

/// The whole file system.
#[derive(Debug)]
pub struct Disk {
    rules: Rules,
    chance: Chance,
    seen: BTreeMap<Inode, Node>,
    durable: BTreeMap<Inode, Node>,
    dirt: BTreeMap<Inode, DirtyPages>,
    unsynced: Vec<Change>,
    last: Inode,
    powered: bool,
    /// Number of changes until the power is cut, if armed.
    countdown: Option<u64>,
    /// Counters of requests, power cuts and lost changes.
    pub counts: Counts,
}

impl Disk {
    /// Creates an empty file system.
    pub fn new(rules: Rules, seed: u64, root: Attributes) -> Self {
        let root = Node { attributes: root, body: Body::Dir(BTreeMap::new()), links: 1, opens: 0 };
        let nodes = BTreeMap::from([(ROOT, root)]);
        Self {
            rules,
            chance: Chance::new(seed),
            seen: nodes.clone(),
            durable: nodes,
            dirt: BTreeMap::new(),
            unsynced: Vec::new(),
            last: ROOT,
            powered: true,
            countdown: None,
            counts: Counts::default(),
        }
    }

    /// Returns whether the power is on.
    pub fn powered(&self) -> bool {
        self.powered
    }

    /// Returns the numbers of pages and of directory changes that a cut would lose now.
    pub fn at_stake(&self) -> (u64, u64) {
        (self.dirt.values().map(|dirt| dirt.pages.len() as u64).sum(), self.unsynced.len() as u64)
    }

    /// Returns the number of allocated pages in all visible files.
    pub fn pages(&self) -> u64 {
        self.seen.values().map(|node| if let Body::File(contents) = &node.body { contents.pages() } else { 0 }).sum()
    }

    /// Returns the visible state of a node.
    pub fn node(&self, inode: Inode) -> Result<&Node, FsError> {
        if !self.powered {
            return Err(FsError::Dead);
        }
        self.seen.get(&inode).ok_or(FsError::Dead)
    }

    /// Returns the entries of a directory.
    pub fn entries(&self, dir: Inode) -> Result<&BTreeMap<OsString, Inode>, FsError> {
        match &self.node(dir)?.body {
            Body::Dir(entries) => Ok(entries),
            _ => Err(FsError::NotADirectory),
        }
    }

    /// Returns the inode that `name` refers to in a directory.
    pub fn lookup(&self, dir: Inode, name: &OsStr) -> Result<Inode, FsError> {
        self.entries(dir)?.get(name).copied().ok_or(FsError::Missing)
    }

    /// Reads up to `count` bytes of a file from `offset`.
    pub fn read(&self, file: Inode, offset: u64, count: usize) -> Result<Vec<u8>, FsError> {
        match &self.node(file)?.body {
            Body::File(contents) => Ok(contents.read(offset, count)),
            _ => Err(FsError::IsADirectory),
        }
    }

    /// Counts a request that changes something. If the countdown has run out, cuts the power and fails.
    fn change(&mut self) -> Result<(), FsError> {
        if !self.powered {
            return Err(FsError::Dead);
        }
        self.counts.changes += 1;
        match self.countdown {
            Some(0) => {
                self.cut();
                Err(FsError::Dead)
            }
            Some(left) => {
                self.countdown = Some(left - 1);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn contents(&mut self, file: Inode) -> Result<(&mut Contents, &mut DirtyPages, &mut Attributes), FsError> {
        let node = self.seen.get_mut(&file).ok_or(FsError::Dead)?;
        match &mut node.body {
            Body::File(contents) => Ok((contents, self.dirt.entry(file).or_default(), &mut node.attributes)),
            _ => Err(FsError::IsADirectory),
        }
    }

    /// Writes `bytes` to a file at `offset`.
    pub fn write(&mut self, file: Inode, offset: u64, bytes: &[u8], now: SystemTime) -> Result<(), FsError> {
        self.change()?;
        let (contents, dirt, attributes) = self.contents(file)?;
        contents.write(offset, bytes, dirt);
        attributes.changed = now;
        Ok(())
    }

    /// Truncates or extends a file.
    pub fn resize(&mut self, file: Inode, size: u64, now: SystemTime) -> Result<(), FsError> {
        self.change()?;
        let (contents, dirt, attributes) = self.contents(file)?;
        contents.resize(size, dirt);
        attributes.changed = now;
        Ok(())
    }

    /// Changes owner, permissions or time.
    pub fn set_attributes(&mut self, inode: Inode, set: impl Fn(&mut Attributes)) -> Result<(), FsError> {
        self.node(inode)?;
        for nodes in [&mut self.seen, &mut self.durable] {
            if let Some(node) = nodes.get_mut(&inode) {
                set(&mut node.attributes);
            }
        }
        Ok(())
    }

    fn name(&mut self, dir: Inode, name: &OsStr, to: Option<Inode>) {
        // Callers have already checked that the directory exists.
        let Some(Node { body: Body::Dir(entries), .. }) = self.seen.get_mut(&dir) else { return };
        let before = match to {
            Some(to) => entries.insert(name.to_owned(), to),
            None => entries.remove(name),
        };
        if let Some(node) = to.and_then(|to| self.seen.get_mut(&to)) {
            node.links += 1;
        }
        if let Some(before) = before {
            if let Some(node) = self.seen.get_mut(&before) {
                node.links = node.links.saturating_sub(1);
            }
            self.drop_if_unused(before);
        }
        let request = self.counts.changes;
        self.unsynced.push(Change { dir, name: name.to_owned(), to, request });
    }

    fn drop_if_unused(&mut self, inode: Inode) {
        if inode != ROOT && self.seen.get(&inode).is_some_and(|node| node.links == 0 && node.opens == 0) {
            self.seen.remove(&inode);
            self.dirt.remove(&inode);
        }
    }

    /// Creates a file, directory or symbolic link. Its durable copy is empty, and has no name until the entry is
    /// synced.
    pub fn create(&mut self, dir: Inode, name: &OsStr, body: Body, attributes: Attributes) -> Result<Inode, FsError> {
        self.change()?;
        if self.entries(dir)?.contains_key(name) {
            return Err(FsError::Exists);
        }
        self.last += 1;
        let node = Node { attributes, body, links: 0, opens: 0 };
        self.seen.insert(self.last, node.clone());
        self.durable.insert(self.last, node);
        self.name(dir, name, Some(self.last));
        Ok(self.last)
    }

    /// Creates a hard link to a file.
    pub fn link(&mut self, inode: Inode, dir: Inode, name: &OsStr) -> Result<(), FsError> {
        self.change()?;
        if matches!(self.node(inode)?.body, Body::Dir(_)) {
            return Err(FsError::IsADirectory);
        }
        if self.entries(dir)?.contains_key(name) {
            return Err(FsError::Exists);
        }
        self.name(dir, name, Some(inode));
        Ok(())
    }

    /// Removes a file's directory entry.
    pub fn unlink(&mut self, dir: Inode, name: &OsStr) -> Result<(), FsError> {
        self.change()?;
        let inode = self.lookup(dir, name)?;
        if matches!(self.node(inode)?.body, Body::Dir(_)) {
            return Err(FsError::IsADirectory);
        }
        self.name(dir, name, None);
        Ok(())
    }

    /// Removes an empty directory.
    pub fn remove_dir(&mut self, dir: Inode, name: &OsStr) -> Result<(), FsError> {
        self.change()?;
        if !self.entries(self.lookup(dir, name)?)?.is_empty() {
            return Err(FsError::NotEmpty);
        }
        self.name(dir, name, None);
        Ok(())
    }

    /// Renames an entry. If the target exists, it is replaced, unless `keep` is set, in which case the rename fails.
    pub fn rename(
        &mut self,
        (dir, name): (Inode, &OsStr),
        (new_dir, new_name): (Inode, &OsStr),
        keep: bool,
    ) -> Result<(), FsError> {
        self.change()?;
        let inode = self.lookup(dir, name)?;
        let is_dir = |body: &Body| matches!(body, Body::Dir(_));
        match self.lookup(new_dir, new_name) {
            Ok(_) if keep => return Err(FsError::Exists),
            Ok(there) if there == inode => return Ok(()),
            Ok(there) => match (is_dir(&self.node(inode)?.body), is_dir(&self.node(there)?.body)) {
                (true, false) => return Err(FsError::NotADirectory),
                (false, true) => return Err(FsError::IsADirectory),
                (true, true) if !self.entries(there)?.is_empty() => return Err(FsError::NotEmpty),
                _ => {}
            },
            Err(FsError::Missing) => {}
            Err(error) => return Err(error),
        }
        self.name(new_dir, new_name, Some(inode));
        self.name(dir, name, None);
        Ok(())
    }

    /// Increments the node's count of open handles. An open node stays alive after its last name is removed.
    pub fn opened(&mut self, inode: Inode) -> Result<(), FsError> {
        self.node(inode)?;
        if let Some(node) = self.seen.get_mut(&inode) {
            node.opens += 1;
        }
        Ok(())
    }

    /// Releases an open handle.
    pub fn closed(&mut self, inode: Inode) {
        if let Some(node) = self.seen.get_mut(&inode) {
            node.opens = node.opens.saturating_sub(1);
            self.drop_if_unused(inode);
        }
    }

    /// Makes a file's bytes or a directory's entries durable.
    pub fn sync(&mut self, inode: Inode) -> Result<(), FsError> {
        self.change()?;
        self.node(inode)?;
        self.counts.syncs += 1;
        if self.rules.order == Order::Journal {
            self.commit(|_| true);
            for (file, dirt) in &mut self.dirt {
                if let Some(Node { body: Body::File(durable), .. }) = self.durable.get_mut(file) {
                    durable.sync_cut(dirt);
                }
            }
        }
        match (self.seen.get(&inode).map(|node| &node.body), self.durable.get_mut(&inode).map(|node| &mut node.body)) {
            (Some(Body::File(seen)), Some(Body::File(durable))) => {
                durable.sync(seen, &mut self.dirt.remove(&inode).unwrap_or_default());
            }
            (Some(Body::Dir(_)), _) => self.commit(|change| change.dir == inode),
            _ => {}
        }
        Ok(())
    }

    /// Makes each unsynced directory change durable if it matches the predicate `which`, preserving their order.
    fn commit(&mut self, which: impl Fn(&Change) -> bool) {
        let changes;
        (changes, self.unsynced) = std::mem::take(&mut self.unsynced).into_iter().partition(which);
        for change in changes {
            self.apply(change);
        }
    }

    fn apply(&mut self, change: Change) {
        if let Some(Node { body: Body::Dir(entries), .. }) = self.durable.get_mut(&change.dir) {
            match change.to {
                Some(to) => entries.insert(change.name, to),
                None => entries.remove(&change.name),
            };
        }
    }

    /// Schedules a power cut after `changes` more requests that change or sync something.
    pub fn arm(&mut self, changes: u64) {
        self.countdown = Some(changes);
    }

    /// Cuts the power. Unsynced changes are lost, and every request fails until [`Disk::restore`].
    pub fn cut(&mut self) {
        if !self.powered {
            return;
        }
        self.powered = false;
        self.countdown = None;
        self.counts.cuts += 1;
        let mut dirt = std::mem::take(&mut self.dirt);
        if self.rules.torn {
            self.tear(&mut dirt);
        }
        self.counts.pages_lost += dirt.values().map(|dirt| dirt.pages.len() as u64).sum::<u64>();
        self.counts.entries_lost += self.unsynced.len() as u64;
        self.unsynced.clear();
        self.start_again();
    }

    /// Makes a random part of the unsynced changes durable. What remains in `dirt` and `unsynced` is lost.
    fn tear(&mut self, dirt: &mut BTreeMap<Inode, DirtyPages>) {
        for (file, dirt) in dirt {
            let seen = self.seen.get(file).map(|node| &node.body);
            let durable = self.durable.get_mut(file).map(|node| &mut node.body);
            let (Some(Body::File(seen)), Some(Body::File(durable))) = (seen, durable) else { continue };
            let pages: Vec<u64> = dirt.pages.iter().copied().collect();
            let survivors: BTreeSet<u64> = match self.chance.up_to(2) {
                0 => BTreeSet::new(),
                1 => pages[..self.chance.up_to(pages.len())].iter().copied().collect(),
                _ => {
                    let mut kept = BTreeSet::new();
                    for page in pages {
                        if self.chance.coin() {
                            kept.insert(page);
                        }
                    }
                    kept
                }
            };
            // A truncation reaches the disk before the pages written after it.
            if !survivors.is_empty() || self.chance.coin() {
                durable.sync_cut(dirt);
            }
            durable.survive(seen, &survivors);
            dirt.pages.retain(|page| !survivors.contains(page));
        }
        let dirs: BTreeSet<Inode> = match self.rules.order {
            Order::Strict => self.unsynced.iter().map(|change| change.dir).collect(),
            Order::Journal => BTreeSet::from([ROOT]),
        };
        for dir in dirs {
            let is_in_log = |change: &Change, rules: Rules| rules.order == Order::Journal || change.dir == dir;
            let rules = self.rules;
            let requests: BTreeSet<u64> =
                self.unsynced.iter().filter(|change| is_in_log(change, rules)).map(|change| change.request).collect();
            let kept = self.chance.up_to(requests.len());
            let Some(last) = kept.checked_sub(1).and_then(|at| requests.into_iter().nth(at)) else { continue };
            self.commit(|change| is_in_log(change, rules) && change.request <= last);
        }
    }

    /// Replaces the visible state with the durable one, under new inode numbers.
    fn start_again(&mut self) {
        let mut new: BTreeMap<Inode, Inode> = BTreeMap::from([(ROOT, ROOT)]);
        let mut nodes: BTreeMap<Inode, Node> = BTreeMap::new();
        let mut links: BTreeMap<Inode, u32> = BTreeMap::new();
        let mut ahead = vec![ROOT];
        while let Some(old) = ahead.pop() {
            let Some(mut node) = self.durable.remove(&old) else { continue };
            if let Body::Dir(entries) = &mut node.body {
                for inode in entries.values_mut() {
                    let number = *new.entry(*inode).or_insert_with(|| {
                        self.last += 1;
                        ahead.push(*inode);
                        self.last
                    });
                    *inode = number;
                    *links.entry(number).or_default() += 1;
                }
            }
            node.opens = 0;
            nodes.insert(new[&old], node);
        }
        for (inode, node) in &mut nodes {
            node.links = links.get(inode).copied().unwrap_or(1);
        }
        self.durable.clone_from(&nodes);
        self.seen = nodes;
    }

    /// Restores the power.
    pub fn restore(&mut self) {
        self.powered = true;
    }
}

#[cfg(test)]
mod tests;

//! A node's data directory: its lock, format version and identity.
//!
//! ```text
//!  LOCK        held while a process uses the directory; holds that process's id
//!  FORMAT      one line of text: the directory's format version
//!  IDENTITY    format ‖ node id ‖ name ‖ secret ‖ crc32: fsynced before it is used; replaced only
//!              after writes were lost
//!  GENERATION  format ‖ number ‖ crc32: raised and fsynced at every opening
//!  MARK        the last commit known to be synced: see `mark`
//!  CLUSTER     the name of the cluster, once bootstrapped: a copy for tools that do not open the engine
//!  SECURED     empty; exists if the node last ran enforced. Releases up to 0.1.5 also wrote it when permissive
//!  RESIZED     empty; exists if a member is not an initial one, or there are more members than replicas
//!  CONSENT     empty; exists if the node last ran with `recovery.accept_rollback`
//!  REMOVED     empty; exists if an earlier node ID of this directory was removed from its cluster
//!  engine/     the storage engine's files
//!  forgotten-N a quarantined engine: see `quarantine`
//!  deleting-N  what is left of one that is being deleted: see `removed`
//!  undelivered-N  a backup of the writes in it that the cluster refused
//! ```
//!
//! Invariants: nothing is written into a foreign directory, and only `LOCK` before the lock is held; a node ID is
//! durable before any peer can learn it; no two openings share a generation.
//!
//! The *generation* counts the node's starts. The *secret* is a random salt for the checksums in the journal, so that
//! no client's value can pass for a commit.

pub(super) mod repair;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use coterie_base::files::{AtomicFile, DirectorySync, private, sync_parent};
use coterie_base::{Generation, NodeId, NodeName};
use coterie_protocol::codec::{DecodeError, Write};
use coterie_protocol::wire::FeatureLevel;

use super::paths::{NAMES_ID, keyspace_directory};
use super::point::{Secret, seal, unseal};
use super::space;

pub(super) const LOCK: &str = "LOCK";
pub(super) const FORMAT: &str = "FORMAT";
pub(super) const IDENTITY: &str = "IDENTITY";
const GENERATION: &str = "GENERATION";
pub(super) const MARK: &str = "MARK";
const CLUSTER: &str = "CLUSTER";
pub(super) const ENGINE: &str = "engine";
/// What the name of a quarantined engine starts with.
pub(super) const QUARANTINED: &str = "forgotten-";

/// The format of a new directory. Older builds refuse a newer one. Format 2 lets a GC round list live records, 3 adds
/// the secret to the identity, and 4 extends the state of GC rounds.
const FORMAT_VERSION: u32 = 4;
/// The newest format that this build opens. A new directory stays at [`FORMAT_VERSION`] until its
/// engine stores a feature level, because a higher format proves that it has had an engine.
const FORMAT_NEWEST: u32 = format_of(FeatureLevel::NEWEST);
/// What `FORMAT` begins with.
const FORMAT_TEXT: &str = "coterie data folder, format ";
/// The version of the two small binary files.
const FILE_FORMAT: u8 = 1;
/// At most this much is read of a small file. None that a node writes is longer.
const SMALL_FILE_BYTES_MAX: u64 = 4096;
/// What an empty directory may contain: the remains of an interrupted first start, or a new volume's `lost+found`.
const HARMLESS: [&str; 3] = [LOCK, "FORMAT.tmp", "lost+found"];

/// The advice for a damaged directory that the node does not open.
pub const IF_NOT_RESTORED: &str = "If the other replicas are healthy, you can move the data \
    directory away and start with an empty one. If it may hold the last copy, start with `--set \
    recovery.accept_rollback=true` to recover what is still readable";

/// How long a killed process in another container may take to exit. It is the default grace period of Kubernetes.
const ENDS_WITHIN: Duration = Duration::from_secs(30);

/// A data directory, locked for this process.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    id: NodeId,
    name: NodeName,
    secret: Secret,
    generation: Generation,
    /// Holds the lock until it is closed.
    _lock: File,
}

/// Why a data directory cannot be used. None of these has changed what is stored.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process uses the directory.
    #[error(
        "the data directory {path} is in use by {}: stop that process, or give this node its own \
         data directory", told(*holder)
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process, as the lock file names it.
        holder: Option<u32>,
    },
    /// The path names something that is no directory.
    #[error("{path} is not a directory: specify a directory, or a path that does not exist yet")]
    NotADirectory {
        /// The path.
        path: PathBuf,
    },
    /// The directory holds someone else's files.
    #[error(
        "{path} contains files that are not Coterie's (such as `{found}`); nothing was written \
         there: specify an empty directory, or one that does not exist yet"
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the files.
        found: String,
    },
    /// The directory was written by a newer build.
    #[error(
        "the data directory {path} has format {found}, but this build supports only formats up \
         to {FORMAT_NEWEST}: run the version that wrote it, or a newer one"
    )]
    Newer {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The directory belongs to another node.
    #[error(
        "the data directory {path} belongs to node `{found}`, but this node is `{expected}`: \
         correct node.data or node.name; a directory cannot be moved to another name"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The name in its identity.
        found: NodeName,
        /// The configured name.
        expected: NodeName,
    },
    /// A required file is missing.
    #[error("{path} is missing from a directory that holds data: restore it. {IF_NOT_RESTORED}")]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// One of the node's files is corrupt.
    #[error("{path} is damaged: restore it. {IF_NOT_RESTORED}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Why it cannot be decoded.
        source: DecodeError,
    },
    /// Permission was denied.
    #[error(
        "no permission to {doing} {path}: give the user that runs this process read and write \
         permission for the whole directory, or specify another one"
    )]
    Denied {
        /// What was tried.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file system is mounted read-only.
    #[error(
        "cannot {doing} {path}: the file system is read-only; mount it for writing (a disk fault \
         can cause this: see the kernel log), or specify another directory"
    )]
    ReadOnly {
        /// What was tried.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// Another fault of the file system.
    #[error("cannot {doing} {path}: check the disk and the path")]
    Io {
        /// What was tried.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

impl DataDirectory {
    /// Opens or creates the directory of the node `name`, and locks it until the value is dropped. Every opening raises
    /// the generation. If a process in another container holds the lock, this waits up to 30 s for it.
    ///
    /// # Errors
    /// [`DirectoryError`]; each says what to do.
    pub fn open(path: &Path, name: &NodeName) -> Result<Self, DirectoryError> {
        make(path)?;
        // Refuse a foreign directory before anything is written to it, including the lock file.
        let _ = recognise(path)?;
        let lock = lock_in_time(path)?;
        // Checked again under the lock, because another process may have changed the directory meanwhile.
        if recognise(path)? != Recognised::Ours {
            // An older directory needs no conversion. It only gets the number at which older builds refuse it.
            let text = format!("{FORMAT_TEXT}{FORMAT_VERSION}\n");
            write(&path.join(FORMAT), text.as_bytes())?;
        }
        // The order is `FORMAT`, `IDENTITY`, `GENERATION`: a later file without an earlier one then proves damage.
        let (id, secret) = identity(path, name)?;
        let generation = raise_generation(path)?;
        // Older releases, a copy and a volume's `fsGroup` all leave files that others can read.
        private::restrict_tree(path);
        Ok(Self { path: path.into(), id, name: name.clone(), secret, generation, _lock: lock })
    }

    /// Whether the files beside the engine show that the directory has belonged to a cluster, or has lost writes. A
    /// directory that cannot be listed counts as having a past.
    pub fn has_past(path: &Path) -> bool {
        let is_trace = |entry: io::Result<std::fs::DirEntry>| {
            let name = entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
            name.ok().is_none_or(|name| name == CLUSTER || name.starts_with(QUARANTINED))
        };
        std::fs::read_dir(path).ok().is_none_or(|mut entries| entries.any(is_trace))
    }

    /// Whether builds from below the oldest feature level can open the directory at `path`.
    pub fn has_older_format(path: &Path) -> bool {
        stored_format(path).is_some_and(|format| format < format_of(FeatureLevel::OLDEST))
    }

    /// Whether an engine has been open here, as far as the files other than the mark tell. The format rises above that
    /// of a new directory only after that.
    pub(super) fn had_engine(&self) -> bool {
        stored_format(&self.path).is_some_and(|format| format > FORMAT_VERSION)
            || Self::has_past(&self.path)
    }

    /// Whether a node has run in the directory at `path`, even if it has been damaged since.
    pub fn holds_a_node(path: &Path) -> bool {
        holds_an_engine(path)
    }

    /// Checks without writing whether the node `name` could open the directory. Returns its node ID, or `None` if the
    /// directory is new. It briefly takes the lock, so a concurrent `open` may be refused.
    ///
    /// # Errors
    /// [`DirectoryError`]; each says what to do.
    pub fn look(path: &Path, name: &NodeName) -> Result<Option<NodeId>, DirectoryError> {
        if !is_there(path)? {
            let above = path.ancestors().skip(1).find(|above| above.exists());
            // The last ancestor of a relative path is empty, and means the working directory.
            let above = above.filter(|above| !above.as_os_str().is_empty());
            may_write(above.unwrap_or(Path::new(".")))
                .map_err(|error| failure("create", path, error))?;
            return Ok(None);
        }
        may_write(path).map_err(|error| failure("write to", path, error))?;
        if recognise(path)? == Recognised::Empty {
            return Ok(None);
        }
        let file = path.join(LOCK);
        match File::open(&file) {
            Ok(lock) => try_lock(path, &lock)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failure("open", &file, error)),
        }
        Ok(known_identity(path, name)?.map(|(id, _)| id))
    }

    /// The cluster name that [`DataDirectory::note_cluster`] has recorded, if any.
    ///
    /// # Errors
    /// [`DirectoryError`], if the note cannot be read.
    pub fn noted_cluster(path: &Path) -> Result<Option<String>, DirectoryError> {
        let note = read(&path.join(CLUSTER))?;
        Ok(note.map(|text| String::from_utf8_lossy(&text).trim_end().to_owned()))
    }

    /// Records the cluster's name in the file `CLUSTER`.
    ///
    /// # Errors
    /// If the file system refuses.
    pub fn note_cluster(path: &Path, name: &str) -> io::Result<()> {
        let text = format!("{name}\n");
        let file = path.join(CLUSTER);
        if std::fs::read(&file).is_ok_and(|noted| noted == text.as_bytes()) {
            return Ok(());
        }
        replace(&file, text.as_bytes())
    }

    /// The node ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Durably replaces the node ID. The engine must already record that the node is being rebuilt.
    ///
    /// # Errors
    /// [`DirectoryError`]: the identity is then the old one or the new one, and never half.
    pub fn take_node_id(&mut self, id: NodeId) -> Result<(), DirectoryError> {
        write(&self.path.join(IDENTITY), &encode_identity(id, &self.name, self.secret))?;
        self.id = id;
        Ok(())
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// The salt of the checksums of commit points.
    #[must_use]
    pub fn secret(&self) -> Secret {
        self.secret
    }

    /// The number of this opening.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Where the engine keeps its files.
    #[must_use]
    pub fn engine(&self) -> PathBuf {
        self.path.join(ENGINE)
    }

    /// Where the data directory at `path` has its current engine.
    pub fn engine_in(path: &Path) -> PathBuf {
        path.join(ENGINE)
    }

    /// Where the mark is.
    #[must_use]
    pub fn mark(&self) -> PathBuf {
        self.path.join(MARK)
    }
}

/// The directory format that goes with a feature level. Level 8 has two: 12, and 13 with separated values.
const fn format_of(level: FeatureLevel) -> u32 {
    FORMAT_VERSION + level.0 as u32 + (level.0 >= 8) as u32
}

/// Whether builds without `level` refuse the directory at `path`. It compares with the level before, so that both
/// formats of level 8 count.
pub(super) fn has_prepared(path: &Path, level: FeatureLevel) -> bool {
    stored_format(path).is_some_and(|format| format > format_of(FeatureLevel(level.0 - 1)))
}

fn stored_format(path: &Path) -> Option<u32> {
    parse_format(&read(&path.join(FORMAT)).ok()??)
}

/// Durably marks the directory at `path` so that builds without `level` refuse to open it.
pub(super) fn raise_format(path: &Path, level: FeatureLevel) -> Result<(), DirectoryError> {
    let (file, format) = (path.join(FORMAT), format_of(level));
    let found = read(&file)?.and_then(|bytes| parse_format(&bytes));
    if found.is_some_and(|found| found >= format) {
        return Ok(());
    }
    write(&file, format!("{FORMAT_TEXT}{format}\n").as_bytes())
}

/// Fails only if the directory says that it has a newer format than this build reads.
pub(super) fn check_not_newer(path: &Path) -> Result<(), DirectoryError> {
    match recognise(path) {
        Err(newer @ DirectoryError::Newer { .. }) => Err(newer),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The identity of the directory at `path`, if it is readable.
pub(super) fn stored_identity(path: &Path) -> Option<(NodeId, NodeName, Secret)> {
    decode_identity(&read(&path.join(IDENTITY)).ok()??).ok()
}

/// Replaces a file with `bytes`, atomically and durably.
///
/// # Errors
/// If the file system refuses: the file is then as it was, or new, but never half.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let mut new = AtomicFile::create(temporary.into())?;
    new.file.write_all(bytes)?;
    new.sync()?.commit(path, DirectorySync::Required)
}

/// The contents of a directory that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recognised {
    /// Nothing, or what an interrupted first start leaves.
    Empty,
    /// A node's data in the format that this build writes.
    Ours,
    /// A node's data in an older format, all of which is read as it is.
    Older,
}

fn recognise(path: &Path) -> Result<Recognised, DirectoryError> {
    let format = path.join(FORMAT);
    if let Some(bytes) = read(&format)? {
        let unusable = || {
            if holds_an_engine(path) {
                DirectoryError::Damaged { path: format, source: DecodeError::Malformed("format") }
            } else {
                DirectoryError::Foreign { path: path.into(), found: FORMAT.into() }
            }
        };
        return match parse_format(&bytes).ok_or_else(unusable)? {
            FORMAT_VERSION..=FORMAT_NEWEST => Ok(Recognised::Ours),
            1..FORMAT_VERSION => Ok(Recognised::Older),
            found => Err(DirectoryError::Newer { path: path.into(), found }),
        };
    }
    if holds_an_engine(path) {
        return Err(DirectoryError::Missing { path: format });
    }
    let failed = |error| failure("list", path, error);
    let mut foreign = None;
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let found = entry.map_err(failed)?.file_name();
        if [IDENTITY, GENERATION, MARK].iter().any(|name| found == *name) {
            return Err(DirectoryError::Missing { path: format });
        }
        if !HARMLESS.iter().any(|name| found == *name) {
            foreign = Some(found.to_string_lossy().into_owned());
        }
    }
    match foreign {
        Some(found) => Err(DirectoryError::Foreign { path: path.into(), found }),
        None => Ok(Recognised::Empty),
    }
}

/// Whether a directory has files that only a node writes, whatever its `FORMAT` says.
fn holds_an_engine(path: &Path) -> bool {
    stored_identity(path).is_some() || keyspace_directory(&path.join(ENGINE), NAMES_ID).is_dir()
}

/// The format version that a format file names; none if it is not one of ours.
fn parse_format(bytes: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(bytes).ok()?;
    text.strip_prefix(FORMAT_TEXT)?.trim_end().parse().ok()
}

/// Whether there is a directory; something else in its place is an error.
fn is_there(path: &Path) -> Result<bool, DirectoryError> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(true),
        Ok(_) => Err(DirectoryError::NotADirectory { path: path.into() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            Err(DirectoryError::NotADirectory { path: path.into() })
        }
        Err(error) => Err(failure("inspect", path, error)),
    }
}

/// Checks that this process may create files in a directory, without creating one.
fn may_write(directory: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access};
    Ok(access(directory, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Durably creates the directory and its missing ancestors.
fn make(path: &Path) -> Result<(), DirectoryError> {
    if is_there(path)? {
        return Ok(());
    }
    let absent: Vec<&Path> = path.ancestors().take_while(|above| !above.exists()).collect();
    private::create_dir_all(path).map_err(|error| failure("create", path, error))?;
    for made in absent.into_iter().filter(|made| !made.as_os_str().is_empty()) {
        sync_directory_of(made).map_err(|error| failure("sync", made, error))?;
    }
    Ok(())
}

/// Describes the holder of the lock, for an error message.
fn told(holder: Option<u32>) -> String {
    match holder {
        Some(pid) if is_elsewhere(pid) => "a process in another container".to_owned(),
        Some(pid) => format!("process {pid}"),
        None => "an unknown process".to_owned(),
    }
}

/// Whether a process seems to be in another container: it has PID 1, or is not visible here.
fn is_elsewhere(pid: u32) -> bool {
    let processes = Path::new("/proc");
    pid == 1 || (processes.join("self").exists() && !processes.join(pid.to_string()).exists())
}

/// Like [`lock`], but waits if a process in another container holds the lock. A killed container may exit only after
/// its replacement has started.
fn lock_in_time(path: &Path) -> Result<File, DirectoryError> {
    let until = Instant::now() + ENDS_WITHIN;
    let mut is_logged = false;
    loop {
        match lock(path) {
            Err(error @ DirectoryError::Locked { holder: Some(pid), .. })
                if is_elsewhere(pid) && Instant::now() < until =>
            {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(
                        "{error}. That process may be exiting: waiting up to {ENDS_WITHIN:?}"
                    );
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            result => return result,
        }
    }
}

fn lock(path: &Path) -> Result<File, DirectoryError> {
    let file = path.join(LOCK);
    let mut lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file)
        .map_err(|error| failure("open", &file, error))?;
    try_lock(path, &lock)?;
    // Before the first write: a full disk must not keep the node from starting.
    space::release_for_startup(&path.join(ENGINE));
    // The PID serves only error messages. It is not synced, because a lock does not outlive its process.
    let written = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
    written.map_err(|error| failure("write", &file, error))?;
    Ok(lock)
}

/// Locks an open lock file until it is closed.
fn try_lock(path: &Path, lock: &File) -> Result<(), DirectoryError> {
    let file = path.join(LOCK);
    match lock.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            let holder = read(&file)?.and_then(|text| parse_pid(&text));
            Err(DirectoryError::Locked { path: path.into(), holder })
        }
        Err(TryLockError::Error(error)) => Err(failure("lock", &file, error)),
    }
}

fn parse_pid(bytes: &[u8]) -> Option<u32> {
    std::str::from_utf8(bytes).ok()?.trim().parse().ok()
}

/// Reads the directory's identity, or makes one if nothing was ever stored here.
fn identity(directory: &Path, name: &NodeName) -> Result<(NodeId, Secret), DirectoryError> {
    if let Some(known) = known_identity(directory, name)? {
        return Ok(known);
    }
    let (id, secret) = (NodeId(rand::random()), Secret(rand::random()));
    write(&directory.join(IDENTITY), &encode_identity(id, name, secret))?;
    Ok((id, secret))
}

/// The directory's identity; none if nothing was ever stored here.
fn known_identity(
    directory: &Path,
    name: &NodeName,
) -> Result<Option<(NodeId, Secret)>, DirectoryError> {
    let path = directory.join(IDENTITY);
    let Some(bytes) = read(&path)? else {
        // A new ID here would pass the old data off as that of a new node.
        if [GENERATION, MARK, ENGINE].iter().any(|other| directory.join(other).exists()) {
            return Err(DirectoryError::Missing { path });
        }
        return Ok(None);
    };
    match decode_identity(&bytes) {
        Ok((id, found, secret)) if found == *name => Ok(Some((id, secret))),
        Ok((_, found, _)) => {
            Err(DirectoryError::OtherNode { path: directory.into(), found, expected: name.clone() })
        }
        Err(source) => Err(DirectoryError::Damaged { path, source }),
    }
}

/// Durably increments the generation.
fn raise_generation(directory: &Path) -> Result<Generation, DirectoryError> {
    let path = directory.join(GENERATION);
    let before = match read(&path)? {
        Some(bytes) => match decode_generation(&bytes) {
            Ok(generation) => generation.0,
            Err(source) => return Err(DirectoryError::Damaged { path, source }),
        },
        // Counting from zero again would reuse generations.
        None if directory.join(MARK).exists() || directory.join(ENGINE).exists() => {
            return Err(DirectoryError::Missing { path });
        }
        None => 0,
    };
    let Some(number) = before.checked_add(1) else {
        let source = DecodeError::Malformed("generation");
        return Err(DirectoryError::Damaged { path, source });
    };
    write(&path, &encode_generation(Generation(number)))?;
    Ok(Generation(number))
}

fn encode_identity(id: NodeId, name: &NodeName, secret: Secret) -> Bytes {
    let mut out = vec![FILE_FORMAT];
    out.put_u128_le(id.0);
    Write::bytes(&mut out, name.as_str().as_bytes());
    out.put_u64_le(secret.0);
    seal(out, IDENTITY, None)
}

fn decode_identity(bytes: &Bytes) -> Result<(NodeId, NodeName, Secret), DecodeError> {
    let mut reader = unseal(bytes, FILE_FORMAT, IDENTITY, None)?;
    let id = NodeId(reader.u128()?);
    let name = NodeName::new(&reader.text()?).map_err(|_| DecodeError::Malformed("node name"))?;
    let secret = reader.rest();
    // Identities from before format 3 have no secret.
    let secret = if secret.is_empty() {
        Secret::default()
    } else {
        let bytes = secret[..].try_into().map_err(|_| DecodeError::Malformed("secret"))?;
        Secret(u64::from_le_bytes(bytes))
    };
    Ok((id, name, secret))
}

fn encode_generation(generation: Generation) -> Bytes {
    let mut out = vec![FILE_FORMAT];
    out.put_u64_le(generation.0);
    seal(out, GENERATION, None)
}

fn decode_generation(bytes: &Bytes) -> Result<Generation, DecodeError> {
    let mut reader = unseal(bytes, FILE_FORMAT, GENERATION, None)?;
    let generation = Generation(reader.u64()?);
    reader.end()?;
    Ok(generation)
}

/// A small file's bytes; none if there is no such file.
fn read(path: &Path) -> Result<Option<Bytes>, DirectoryError> {
    let mut bytes = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(SMALL_FILE_BYTES_MAX).read_to_end(&mut bytes).map(drop));
    match read {
        Ok(()) => Ok(Some(bytes.into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failure("read", path, error)),
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    replace(path, bytes).map_err(|error| failure("write", path, error))
}

/// Makes the name of `path` durable.
pub(super) fn sync_directory_of(path: &Path) -> io::Result<()> {
    sync_parent(path, DirectorySync::Required)
}

fn failure(doing: &'static str, path: &Path, source: io::Error) -> DirectoryError {
    let path = path.into();
    match source.kind() {
        io::ErrorKind::PermissionDenied => DirectoryError::Denied { doing, path, source },
        io::ErrorKind::ReadOnlyFilesystem => DirectoryError::ReadOnly { doing, path, source },
        _ => DirectoryError::Io { doing, path, source },
    }
}

#[cfg(test)]
#[path = "directory_tests.rs"]
mod tests;

//! Opens the engines of a data directory, and checks them for lost writes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, CommitNumber, NodeId, NodeName, Stamp};

use super::entries::Entries;
use super::keyspace::Keyspace;
use super::replay::Replay;
use super::values::{Found, Values};
use crate::directory::DirectoryError;
use crate::engine::Space;
use crate::journal::Journal;
use crate::layout::index;
use crate::paths::KEYSPACES_DIRECTORY;
use crate::point::{BatchPoint, COMMIT_KEY, Secret};
use crate::quarantine::is_quarantined_engine;
use crate::reads::to_bytes;
use crate::tables::{Tables, USUAL_IDS};
use crate::values::Stub;
use crate::{continuity, directory, journal, mark};

/// Why a directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error("cannot read {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("no permission to read {path}: run this command as the user that ran the node")]
    Denied { path: PathBuf },
    #[error(
        "{path} is not a data directory: specify a node's node.data, which contains FORMAT and \
         engine, or a forgotten-N inside it{}", example.as_ref().map_or_default(|it| format!(", such as {}", it.display()))
    )]
    NotData { path: PathBuf, example: Option<PathBuf> },
    #[error(
        "{path} is in use by a running node: stop the node first, or read from it with `coterie \
         export --allow-partial`"
    )]
    Running { path: PathBuf },
    #[error(transparent)]
    Newer(DirectoryError),
}

/// One engine of a stopped node. No node can start on its directory while it is open.
pub struct OfflineStore {
    /// The data directory, or the quarantined engine inside it.
    pub path: PathBuf,
    /// Whose current engine this is. `None` if it is quarantined or the identity is unreadable.
    pub node: Option<(NodeId, NodeName)>,
    /// The node that had quarantined it, if that is known.
    pub former_node: Option<NodeName>,
    /// The node ID that it had then, if the engine has its own copy of `IDENTITY`.
    pub former_id: Option<NodeId>,
    pub is_quarantined: bool,
    pub last_commit: CommitNumber,
    /// The node's clock at that commit.
    pub clock: Stamp,
    /// The damage that was found when it was opened. Scans can find more.
    pub problems: Vec<String>,
    has_lost_writes: bool,
    keyspaces: [Keyspace; 3],
    values: Values,
    _lock: Rc<Option<File>>,
}

impl OfflineStore {
    /// Opens the current engine of the data directory at `path`, and then its quarantined engines.
    /// `path` may also be one quarantined engine.
    pub fn open_all(path: &Path) -> Result<Vec<Self>, OfflineError> {
        let children = list(path)?;
        if is_engine(path) {
            return Self::open_given_engine(path).map(|engine| vec![engine]);
        }
        let quarantined: Vec<_> = children.iter().filter(|it| is_quarantined_engine(it)).collect();
        if !is_data_directory(path) && quarantined.is_empty() {
            let example = children.into_iter().find(|child| is_data_directory(child));
            return Err(OfflineError::NotData { path: path.into(), example });
        }
        let lock = Rc::new(lock_shared(path)?);
        let own = [directory::FORMAT, directory::IDENTITY, directory::MARK, directory::ENGINE];
        own.iter().try_for_each(|name| check_permissions(&path.join(name)))?;
        directory::check_not_newer(path).map_err(OfflineError::Newer)?;

        let identity = directory::stored_identity(path);
        let secret = identity.as_ref().map_or_default(|(_, _, secret)| *secret);
        let mut current = Self::open(&path.join(directory::ENGINE), secret);
        current.path = path.into();
        match identity {
            Some((id, name, _)) => {
                current.node = Some((id, name));
                current.check_mark(&path.join(directory::MARK));
            }
            None => current.note_loss("IDENTITY is missing or corrupt".to_owned()),
        }
        let quarantined = quarantined.into_iter().map(|engine| Self::open_quarantined(engine));
        let all = std::iter::once(Ok(current)).chain(quarantined);
        all.map(|engine| Ok(Self { _lock: lock.clone(), ..engine? })).collect()
    }

    /// Opens a quarantined engine. No node uses it, so it needs no lock.
    pub fn open_quarantined(engine: &Path) -> Result<Self, OfflineError> {
        check_permissions(engine)?;
        // Earlier releases did not copy IDENTITY and MARK into it. A node keeps its secret.
        let own = directory::stored_identity(engine);
        let identity = own.clone().or_else(|| directory::stored_identity(&engine.join("..")));
        let secret = identity.as_ref().map_or_default(|(_, _, secret)| *secret);
        let mut store = Self::open(engine, secret);
        store.is_quarantined = true;
        store.former_node = identity.map(|(_, name, _)| name);
        store.former_id = own.map(|(id, ..)| id);
        if store.former_id.is_some() {
            store.check_mark(&engine.join(directory::MARK));
        } else {
            store.problems.push("it has no MARK, so lost writes cannot be ruled out".to_owned());
        }
        Ok(store)
    }

    /// The readable entries under a prefix of an engine's metadata, in key order. It opens no table of
    /// records or hints.
    pub fn read_meta(engine: &Path, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        let beside = || directory::stored_identity(coterie_base::files::parent(engine));
        let secret =
            directory::stored_identity(engine).or_else(beside).map(|(_, _, secret)| secret);
        let tables = Tables::new(engine);
        // This reader makes no check for lost writes and reports no damage, so `has_gap` and `is_damaged` are false.
        let mut meta = Keyspace::open(&tables, keyspace_ids(&tables)[index(Space::Meta)], false);
        let journals = journal::journals(engine).unwrap_or_default();
        Replay::run(&journals, secret.unwrap_or_default(), CommitNumber(0), |sequence, item| {
            if item.keyspace == meta.id && item.key.starts_with(prefix) {
                meta.apply(sequence, item.key, item.value);
            }
        });
        meta.scan(prefix, false).collect()
    }

    /// The node ID that a quarantined engine had, if it has its own copy of `IDENTITY`.
    pub fn former_id(engine: &Path) -> Option<NodeId> {
        directory::stored_identity(engine).map(|(id, ..)| id)
    }

    /// The readable entries under `prefix`, in key order.
    pub fn scan(&self, space: Space, prefix: &[u8]) -> Entries<'_> {
        let stored = self.keyspaces[index(space)].scan(prefix, self.has_lost_writes);
        Entries::new(space, stored, &self.values)
    }

    /// The directory of the records' tables, if its list is right and all of them open.
    pub(crate) fn intact_records(&self) -> Option<&Path> {
        self.keyspaces[index(Space::Records)].as_listed()
    }

    /// The directory of the separated values, if an engine can use it as it is.
    pub(crate) fn intact_values(&self) -> Option<&Path> {
        self.values.intact()
    }

    pub(crate) fn has_separated_values(&self) -> bool {
        // The flag `is_damaged` only feeds a scan's report of damage. Scans that ignore the report pass false.
        let mut stored = self.keyspaces[index(Space::Records)].scan(b"", false);
        stored.any(|(_, stored)| Stub::decode(Space::Records, &stored).is_some())
    }

    /// The writes that give an engine with the [intact records](Self::intact_records) all that is
    /// readable here. `has_values` says that it also has the [intact values](Self::intact_values).
    ///
    /// The two keyspaces are flushed at different times. If the journal is damaged, either can
    /// therefore have a write that the other lacks.
    pub(crate) fn missing_from_shared(
        &self,
        has_values: bool,
    ) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
        let records = &self.keyspaces[index(Space::Records)];
        let stub = |stored: &[u8]| Stub::decode(Space::Records, stored);
        // Small records need only their unflushed writes. A separated one is written again, unless the shared tables
        // already have both its stub and its value as the newest entries of the key.
        let inline =
            records.unflushed().filter(move |(_, it)| it.as_deref().and_then(stub).is_none());
        let separated = records.scan(b"", false).filter_map(move |(key, stored)| {
            match self.values.find(&key, stub(&stored)?) {
                Found::Exact { is_newest: true, .. }
                    if has_values && !records.is_unflushed(&key) =>
                {
                    None
                }
                Found::Exact { value, .. } => Some((key, Some(value))),
                Found::Lost { other, .. } => Some((key, other)),
            }
        });
        // Writing a record again removes a value that no stub stands for.
        let indexed = self.values.index.flushed_keys().take_while(move |_| has_values);
        let without_stub = indexed.filter_map(move |key| {
            let newest = records.versions_of(&key).into_iter().next();
            let stored = newest.filter(|it| !it.is_tombstone()).map(|it| to_bytes(it.value));
            stored.as_deref().and_then(stub).is_none().then_some((key, stored))
        });
        inline.chain(separated).chain(without_stub)
    }

    /// Opens an engine that was named instead of a data directory.
    fn open_given_engine(path: &Path) -> Result<Self, OfflineError> {
        let engine = path.canonicalize().unwrap_or_else(|_| path.into());
        let directory = coterie_base::files::parent(&engine);
        if engine.ends_with(directory::ENGINE) && is_data_directory(directory) {
            return Err(OfflineError::NotData {
                path: path.into(),
                example: Some(directory.into()),
            });
        }
        directory::check_not_newer(directory).map_err(OfflineError::Newer)?;
        Self::open_quarantined(path)
    }

    fn open(engine: &Path, secret: Secret) -> Self {
        let tables = Tables::new(engine);
        let ids = keyspace_ids(&tables);
        let (journals, gap) = needed_journals(engine, &tables, ids, secret);
        let mut keyspaces = ids.map(|id| Keyspace::open(&tables, id, gap.is_some()));
        let mut values = Values::open(&tables, gap.is_some());
        let last_commit = |keyspaces: &[Keyspace; 3]| {
            let stored = keyspaces[index(Space::Meta)].scan(COMMIT_KEY, false).next();
            let point = stored.and_then(|(_, value)| BatchPoint::decode(&value, secret).ok());
            point.map_or_default(|it| it.point)
        };
        let flushed = last_commit(&keyspaces).number;
        let replay = Replay::run(&journals, secret, flushed, |sequence, item| {
            // The ID of the values' keyspace may be lost with its files.
            let keyspace = keyspaces.iter_mut().find(|it| it.id == item.keyspace);
            keyspace.unwrap_or(&mut values.index).apply(sequence, item.key, item.value);
        });
        let mut problems = replay.problems;
        // The replay describes a damaged journal more exactly.
        problems.extend(gap.filter(|_| problems.is_empty()));
        // Only the problems so far concern the whole engine. Each keyspace reports its own to the scans that read it.
        let has_lost_writes = !problems.is_empty();
        problems.extend(keyspaces.iter().flat_map(|keyspace| keyspace.problems.clone()));
        let is_new = |problem: &&String| !problems.contains(problem);
        problems.extend(values.index.problems.iter().filter(is_new).cloned().collect::<Vec<_>>());
        let last = last_commit(&keyspaces);
        Self {
            path: engine.into(),
            node: None,
            former_node: None,
            former_id: None,
            is_quarantined: false,
            last_commit: last.number,
            clock: last.clock,
            problems,
            has_lost_writes,
            keyspaces,
            values,
            _lock: Rc::default(),
        }
    }

    /// Notes a loss if the engine ends before the commit that the mark records, or if the mark cannot tell.
    fn check_mark(&mut self, path: &Path) {
        match mark::read(path).map(|point| point.number) {
            Some(marked) if marked > self.last_commit => self.note_loss(format!(
                "its data ends at commit {}, but the node had reached commit {}",
                self.last_commit.0, marked.0
            )),
            Some(_) => {}
            None => self.note_loss(
                "MARK is missing or corrupt, so lost writes cannot be ruled out".to_owned(),
            ),
        }
    }

    fn note_loss(&mut self, problem: String) {
        self.has_lost_writes = true;
        self.problems.push(problem);
    }
}

/// The IDs of records, hints and metadata. If they are unreadable, those that a new engine assigns.
fn keyspace_ids(tables: &Tables) -> [u64; 3] {
    tables.keyspace_ids().ok().flatten().unwrap_or(USUAL_IDS)
}

/// The journals that are not left over, and the evidence of a gap in the engine's history.
fn needed_journals(
    engine: &Path,
    tables: &Tables,
    ids: [u64; 3],
    secret: Secret,
) -> (Vec<Journal>, Option<String>) {
    let Ok(mut journals) = journal::journals(engine) else {
        return (Vec::new(), Some("the journals cannot be listed".to_owned()));
    };
    if journals.is_empty() {
        return (journals, Some("it has no journal".to_owned()));
    }
    match continuity::check(&journals, tables, ids, secret) {
        Ok(Ok(found)) => (journals.split_off(found.left_over.len()), None),
        Ok(Err(loss)) => (journals, Some(loss.to_string())),
        Err(error) => (journals, Some(error.to_string())),
    }
}

fn is_engine(path: &Path) -> bool {
    path.join(KEYSPACES_DIRECTORY).is_dir() || is_quarantined_engine(path)
}

fn is_data_directory(path: &Path) -> bool {
    let has = |name| path.join(name).is_file();
    path.join(directory::ENGINE).join(KEYSPACES_DIRECTORY).is_dir()
        || (has(directory::FORMAT) && has(directory::IDENTITY))
}

/// Takes the directory's lock for reading, if it has one and the file system supports locks.
fn lock_shared(path: &Path) -> Result<Option<File>, OfflineError> {
    let file = path.join(directory::LOCK);
    check_permissions(&file)?;
    let Ok(lock) = File::open(file) else { return Ok(None) };
    match lock.try_lock_shared() {
        Err(std::fs::TryLockError::WouldBlock) => Err(OfflineError::Running { path: path.into() }),
        Ok(()) | Err(std::fs::TryLockError::Error(_)) => Ok(Some(lock)),
    }
}

/// Fails if a file at or under `path` is forbidden. It must not be mistaken for a damaged one.
fn check_permissions(path: &Path) -> Result<(), OfflineError> {
    match File::open(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(OfflineError::Denied { path: path.into() })
        }
        Ok(_) if path.is_dir() => {
            list(path).unwrap_or_default().iter().try_for_each(|child| check_permissions(child))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The contents of a directory, sorted.
fn list(path: &Path) -> Result<Vec<PathBuf>, OfflineError> {
    let entries = std::fs::read_dir(path)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let mut children = entries.map_err(|source| match source.kind() {
        ErrorKind::PermissionDenied => OfflineError::Denied { path: path.into() },
        _ => OfflineError::Io { path: path.into(), source },
    })?;
    children.cold_sort();
    Ok(children)
}

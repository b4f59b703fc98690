//! Opens the engines of a data directory, and checks them for lost writes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::keyspace::{Caches, Entries, Keyspace};
use super::replay::Replay;
use crate::store::engine::Space;
use crate::store::folder::{self, FolderError};
use crate::store::layout::{KEYSPACES, index};
use crate::store::mark;
use crate::store::point::{BatchPoint, COMMIT_KEY, Secret};
use crate::types::{CommitNumber, NodeId, NodeName};

/// Why a directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OfflineError {
    #[error("cannot read {path}")]
    Io { path: PathBuf, source: io::Error },
    #[error("no permission to read {path}: run this command as the user that ran the node")]
    Denied { path: PathBuf },
    #[error(
        "{path} is not a data directory: specify a node's node.data, which contains FORMAT and \
         engine{}", example.as_ref().map(|it| format!(", such as {}", it.display())).unwrap_or_default()
    )]
    NotData { path: PathBuf, example: Option<PathBuf> },
    #[error(
        "{path} is in use by a running node: stop the node first, or read from it with `coterie \
         export --allow-partial`"
    )]
    Running { path: PathBuf },
    #[error(transparent)]
    Newer(FolderError),
}

/// One engine of a stopped node. No node can start on its directory while it is open.
pub(crate) struct OfflineStore {
    /// The data directory, or the quarantined engine inside it.
    pub(crate) path: PathBuf,
    /// Whose current engine this is. `None` if it is quarantined or the identity is unreadable.
    pub(crate) node: Option<(NodeId, NodeName)>,
    pub(crate) is_quarantined: bool,
    pub(crate) last_commit: CommitNumber,
    /// The damage that was found when it was opened. Scans can find more.
    pub(crate) problems: Vec<String>,
    has_lost_writes: bool,
    keyspaces: [Keyspace; 3],
    _lock: Rc<Option<File>>,
}

impl OfflineStore {
    /// Opens the current engine of the data directory at `path`, and then its quarantined engines.
    pub(crate) fn open_all(path: &Path) -> Result<Vec<Self>, OfflineError> {
        let children = list(path)?;
        if !is_data_directory(path) {
            let example = children.into_iter().find(|child| is_data_directory(child));
            return Err(OfflineError::NotData { path: path.into(), example });
        }
        let is_quarantined = |child: &&PathBuf| {
            let name = child.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(folder::QUARANTINED) && child.is_dir()
        };
        let quarantined: Vec<&PathBuf> = children.iter().filter(is_quarantined).collect();
        let lock = Rc::new(lock_shared(path)?);
        let own = [folder::FORMAT, folder::IDENTITY, folder::MARK, folder::ENGINE];
        own.iter().try_for_each(|name| check_permissions(&path.join(name)))?;
        quarantined.iter().try_for_each(|engine| check_permissions(engine))?;
        folder::check_not_newer(path).map_err(OfflineError::Newer)?;

        let identity = folder::stored_identity(path);
        let secret = identity.as_ref().map(|(_, _, secret)| *secret).unwrap_or_default();
        let mut current = Self::open(&path.join(folder::ENGINE), secret, &lock);
        current.path = path.into();
        match identity {
            Some((id, name, _)) => {
                current.node = Some((id, name));
                current.check_mark(&path.join(folder::MARK));
            }
            None => current.note_loss("IDENTITY is missing or corrupt".to_owned()),
        }
        let quarantined = quarantined
            .into_iter()
            .map(|engine| Self { is_quarantined: true, ..Self::open(engine, secret, &lock) });
        Ok(std::iter::once(current).chain(quarantined).collect())
    }

    /// The readable entries under `prefix`, in key order.
    pub(crate) fn scan(&self, space: Space, prefix: &[u8]) -> Entries<'_> {
        self.keyspaces[index(space)].scan(prefix, self.has_lost_writes)
    }

    fn open(engine: &Path, secret: Secret, lock: &Rc<Option<File>>) -> Self {
        let caches = Caches::default();
        let mut keyspaces =
            keyspace_ids(engine, &caches).map(|id| Keyspace::open(engine, id, &caches));
        let last_commit = |keyspaces: &[Keyspace; 3]| {
            let stored = keyspaces[index(Space::Meta)].scan(COMMIT_KEY, false).next();
            let point = stored.and_then(|(_, value)| BatchPoint::decode(&value, secret).ok());
            point.map(|it| it.point.number).unwrap_or_default()
        };
        let replay = Replay::run(engine, secret, last_commit(&keyspaces), |sequence, item| {
            if let Some(keyspace) = keyspaces.iter_mut().find(|it| it.id == item.keyspace) {
                keyspace.apply(sequence, item.key, item.value);
            }
        });
        let has_lost_writes = !replay.problems.is_empty();
        let mut problems = replay.problems;
        problems.extend(keyspaces.iter().flat_map(|keyspace| keyspace.problems.clone()));
        Self {
            path: engine.into(),
            node: None,
            is_quarantined: false,
            last_commit: last_commit(&keyspaces),
            problems,
            has_lost_writes,
            keyspaces,
            _lock: lock.clone(),
        }
    }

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

/// The IDs of records, hints and metadata. The engine's own keyspace maps `n ‖ ID` to a name. If
/// that is unreadable, the IDs are those that a new engine assigns.
fn keyspace_ids(engine: &Path, caches: &Caches) -> [u64; 3] {
    let mut ids = [1, 2, 3];
    let names = Keyspace::open(engine, 0, caches);
    for (key, name) in names.scan(b"n", false) {
        let at = KEYSPACES.iter().position(|known| name == known.as_bytes());
        if let (Some(at), Ok(id)) = (at, key[1..].try_into()) {
            ids[at] = u64::from_be_bytes(id);
        }
    }
    ids
}

fn is_data_directory(path: &Path) -> bool {
    let has = |name| path.join(name).is_file();
    path.join(folder::ENGINE).join("keyspaces").is_dir()
        || has(folder::FORMAT) && has(folder::IDENTITY)
}

/// Takes the directory's lock for reading, if it has one and the file system supports locks.
fn lock_shared(path: &Path) -> Result<Option<File>, OfflineError> {
    let file = path.join(folder::LOCK);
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
    children.sort_unstable();
    Ok(children)
}

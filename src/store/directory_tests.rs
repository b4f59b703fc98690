//! Directories in every state that an operator or an interrupted start may leave them in.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt;

use proptest::prelude::*;

use super::*;

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

fn refused(path: &Path) -> DirectoryError {
    DataDirectory::open(path, &name("node-0")).unwrap_err()
}

#[test]
fn an_identity_stays_and_the_generation_rises_at_every_opening() {
    let above = tempfile::tempdir().unwrap();
    let path = above.path().join("deep/data");
    let first = DataDirectory::open(&path, &name("node-0")).unwrap();
    let id = first.id();
    assert_eq!(first.generation(), Generation(1));
    assert_eq!(first.name(), &name("node-0"));
    drop(first);
    for generation in 2..5 {
        let again = DataDirectory::open(&path, &name("node-0")).unwrap();
        assert_eq!((again.id(), again.generation()), (id, Generation(generation)));
    }
    let other = DataDirectory::open(&above.path().join("other"), &name("node-0")).unwrap();
    assert_ne!(other.id(), id);
}

#[test]
fn opening_makes_a_readable_directory_private_and_follows_no_link() {
    let above = tempfile::tempdir().unwrap();
    let (path, outside) = (above.path().join("data"), above.path().join("outside"));
    drop(DataDirectory::open(&path, &name("node-0")).unwrap());
    let (engine, table) = (path.join(ENGINE), path.join(ENGINE).join("table"));
    std::fs::create_dir(&engine).unwrap();
    let modes = [(&path, 0o2775), (&engine, 0o755), (&table, 0o664), (&outside, 0o644)];
    for (path, mode) in modes {
        if !path.exists() {
            std::fs::write(path, "value").unwrap();
        }
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }
    std::os::unix::fs::symlink(&outside, path.join("link")).unwrap();
    drop(DataDirectory::open(&path, &name("node-0")).unwrap());
    let found = modes.map(|(path, _)| path.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(found, [0o700, 0o700, 0o600, 0o644]);
}

#[test]
fn a_second_process_is_refused_with_the_pid_of_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let _held = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
    let error = refused(directory.path());
    let pid = std::process::id();
    assert_matches!(error, DirectoryError::Locked { holder: Some(holder), .. } if holder == pid);
    let text = error.to_string();
    assert!(text.contains(&pid.to_string()) && text.contains("stop that process"), "{text}");
    assert!(text.contains(directory.path().to_str().unwrap()), "{text}");
}

/// The container of a force-deleted pod may still run when its replacement starts.
#[test]
fn a_process_in_another_container_is_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let held = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
    std::fs::write(directory.path().join(LOCK), "1\n").unwrap();
    let path = directory.path().to_owned();
    let next = std::thread::spawn(move || DataDirectory::open(&path, &name("node-0")));
    std::thread::sleep(Duration::from_millis(300));
    assert!(!next.is_finished());
    drop(held);
    assert_eq!(next.join().unwrap().unwrap().generation(), Generation(2));
}

#[test]
fn a_refused_opening_does_not_raise_the_generation() {
    let directory = tempfile::tempdir().unwrap();
    let held = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
    refused(directory.path());
    drop(held);
    assert_matches!(
        DataDirectory::open(directory.path(), &name("node-1")),
        Err(DirectoryError::OtherNode { .. })
    );
    let next = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
    assert_eq!(next.generation(), Generation(2));
}

#[test]
fn another_nodes_directory_is_refused_by_name() {
    let directory = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(directory.path(), &name("node-1")).unwrap());
    let text = refused(directory.path()).to_string();
    assert!(text.contains("belongs to node `node-1`") && text.contains("`node-0`"), "{text}");
}

#[test]
fn nothing_is_written_into_a_foreign_directory() {
    let directory = tempfile::tempdir().unwrap();
    for (file, bytes) in [("letter.txt", "dear reader"), (FORMAT, "of another program")] {
        let path = directory.path().join(file.to_lowercase());
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join(file), bytes).unwrap();
        assert_matches!(refused(&path), DirectoryError::Foreign { .. });
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1);
    }
    let file = directory.path().join("file");
    std::fs::write(&file, "x").unwrap();
    assert_matches!(refused(&file), DirectoryError::NotADirectory { .. });
    assert_matches!(refused(&file.join("below")), DirectoryError::NotADirectory { .. });
}

#[test]
fn a_newer_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(directory.path(), &name("node-0")).unwrap());
    std::fs::write(directory.path().join(FORMAT), format!("{FORMAT_TEXT}99\n")).unwrap();
    let error = refused(directory.path());
    assert_matches!(error, DirectoryError::Newer { found: 99, .. });
    assert!(error.to_string().contains("run the version that wrote it"));
}

#[test]
fn an_older_format_is_upgraded() {
    let directory = tempfile::tempdir().unwrap();
    let first = DataDirectory::open(directory.path(), &name("node-0")).unwrap().id();
    let format = directory.path().join(FORMAT);
    // Its identity had no secret.
    let mut identity = vec![FILE_FORMAT];
    identity.put_u128_le(first.0);
    Write::bytes(&mut identity, b"node-0");
    std::fs::write(directory.path().join(IDENTITY), seal(identity, IDENTITY, None)).unwrap();
    for older in 1..FORMAT_VERSION {
        std::fs::write(&format, format!("{FORMAT_TEXT}{older}\n")).unwrap();
        let again = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
        assert_eq!((again.id(), again.secret()), (first, Secret::default()));
        let now = std::fs::read_to_string(&format).unwrap();
        assert_eq!(now, format!("{FORMAT_TEXT}{FORMAT_VERSION}\n"));
    }
}

#[test]
fn a_first_start_that_was_interrupted_anywhere_is_finished_by_the_next() {
    let whole = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(whole.path(), &name("node-0")).unwrap());
    let steps = [LOCK, "FORMAT.tmp", FORMAT, "IDENTITY.tmp", IDENTITY, "GENERATION.tmp"];
    for done in 0..=steps.len() {
        let directory = tempfile::tempdir().unwrap();
        for step in &steps[..done] {
            let from = whole.path().join(step.trim_end_matches(".tmp"));
            std::fs::copy(from, directory.path().join(step)).unwrap();
        }
        let opened = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
        assert_eq!(opened.generation(), Generation(1));
    }
}

#[test]
fn a_missing_file_in_a_used_directory_is_reported_and_not_recreated() {
    for file in [IDENTITY, GENERATION, FORMAT] {
        let directory = tempfile::tempdir().unwrap();
        let opened = DataDirectory::open(directory.path(), &name("node-0")).unwrap();
        std::fs::create_dir(opened.engine()).unwrap();
        std::fs::write(opened.mark(), "x").unwrap();
        drop(opened);
        std::fs::remove_file(directory.path().join(file)).unwrap();
        let missing = directory.path().join(file);
        let error = refused(directory.path());
        assert_matches!(&error, DirectoryError::Missing { path } if *path == missing);
        assert!(!missing.exists(), "a new {file} was made");
    }
}

#[test]
fn a_damaged_file_is_named() {
    for file in [IDENTITY, GENERATION] {
        let directory = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(directory.path(), &name("node-0")).unwrap());
        let path = directory.path().join(file);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[3] ^= 0x10;
        std::fs::write(&path, &bytes).unwrap();
        let error = refused(directory.path());
        assert!(error.to_string().starts_with(path.to_str().unwrap()), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), bytes, "the damaged file was replaced");
    }
}

#[test]
fn a_refusal_of_the_file_system_says_what_to_do() {
    let path = Path::new("/data");
    let denied = failure("write", path, io::ErrorKind::PermissionDenied.into()).to_string();
    assert!(denied.contains("permission"), "{denied}");
    let mounted = failure("write", path, io::ErrorKind::ReadOnlyFilesystem.into()).to_string();
    assert!(mounted.contains("mount it for writing"), "{mounted}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn arbitrary_bytes_in_any_small_file_never_panic(
        file in prop::sample::select(vec![LOCK, FORMAT, IDENTITY, GENERATION]),
        bytes in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let directory = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(directory.path(), &name("node-0")).unwrap());
        std::fs::write(directory.path().join(file), bytes).unwrap();
        let _ = DataDirectory::open(directory.path(), &name("node-0"));
    }

    #[test]
    fn arbitrary_bytes_are_no_identity_and_no_generation(bytes: Vec<u8>) {
        let bytes = Bytes::from(bytes);
        prop_assert!(decode_identity(&bytes).is_err());
        prop_assert!(decode_generation(&bytes).is_err());
    }
}

#[test]
fn look_predicts_the_result_of_open_and_writes_nothing() {
    let above = tempfile::tempdir().unwrap();
    let path = above.path().join("data");
    let look = |who: &str| DataDirectory::look(&path, &name(who));
    assert_matches!(look("node-0"), Ok(None));
    assert!(!path.exists(), "the look has made it");
    let held = DataDirectory::open(&path, &name("node-0")).unwrap();
    assert_matches!(look("node-0"), Err(DirectoryError::Locked { .. }));
    let id = held.id();
    drop(held);
    assert_eq!(look("node-0").unwrap(), Some(id));
    assert_matches!(look("node-1"), Err(DirectoryError::OtherNode { .. }));
    // The looks have not counted as openings, and have not kept the lock.
    let next = DataDirectory::open(&path, &name("node-0")).unwrap();
    assert_eq!(next.generation(), Generation(2));
    let file = path.join(FORMAT);
    assert_matches!(
        DataDirectory::look(&file, &name("x")),
        Err(DirectoryError::NotADirectory { .. })
    );
    let foreign = above.path().join("foreign");
    std::fs::create_dir(&foreign).unwrap();
    std::fs::write(foreign.join("letter.txt"), "dear").unwrap();
    let error = DataDirectory::look(&foreign, &name("x")).unwrap_err();
    assert_matches!(error, DirectoryError::Foreign { .. });
}

#[test]
fn the_cluster_name_is_read_without_opening_the_directory() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("node");
    assert_eq!(DataDirectory::noted_cluster(&path).unwrap(), None);
    drop(DataDirectory::open(&path, &name("node-0")).unwrap());
    assert_eq!(DataDirectory::noted_cluster(&path).unwrap(), None);
    for cluster in ["one", "one", "two"] {
        DataDirectory::note_cluster(&path, cluster).unwrap();
        assert_eq!(DataDirectory::noted_cluster(&path).unwrap().as_deref(), Some(cluster));
    }
    drop(DataDirectory::open(&path, &name("node-0")).unwrap());
}

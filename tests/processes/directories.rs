//! Data directories that a node must not use: each is refused with a sentence that says what to do,
//! and left as it is.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::Duration;

use coterie::client::{Client, Options};

use crate::cluster::{
    Cluster, Place, Threads, address, directory, new_place, refuses, single_node,
};
use crate::common::{assert_says, wait_until};
use crate::load::Load;
use crate::process::{PROGRAM, coterie, files_of, run};
use crate::turn;

/// Held while a process uses the directory; it may name the last one that did.
const LOCK: &str = "LOCK";
/// A node that has just started serves within this.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// A user that owns nothing.
const NOBODY: u32 = 65_534;

/// Starts a node that must refuse its directory: for that reason, and without touching it.
async fn refuses_and_leaves_alone(place: &Place, parts: &[&str]) {
    let before = files_of(&place.data, &[LOCK]);
    refuses(place, 1, parts).await;
    let after = files_of(&place.data, &[LOCK]);
    assert!(before == after, "the folder is not as it was: {:?}", names(&before, &after));
}

fn names<'a>(
    before: &'a [(std::path::PathBuf, Vec<u8>)],
    after: &'a [(std::path::PathBuf, Vec<u8>)],
) -> Vec<&'a Path> {
    let differs = |(path, bytes): &&(std::path::PathBuf, Vec<u8>)| {
        !before.iter().any(|(p, b)| p == path && b == bytes)
    };
    after.iter().filter(differs).map(|(path, _)| path.as_path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_on_a_directory_refuses_and_the_first_goes_on() {
    let mut cluster = Cluster::start(1).await;
    let load = Load::warm(&cluster, "first", 50).await;
    let began = std::time::Instant::now();
    let mut second = new_place(cluster.dir(), address(1), 0);
    second.data.clone_from(&cluster.place(0).data);
    second.config = cluster.dir().join("second.toml");
    second.log = cluster.dir().join("second.log");
    let holder = format!("is in use by process {}", cluster.process(0).id());
    let directory = second.data.display().to_string();
    refuses(&second, 1, &[&directory, &holder, "give this node its own data directory"]).await;
    load.progress(50).await;
    let history = load.stop_without_failure(began).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
    // The lock does not outlive its process, however that ends.
    cluster.restart(0).await;
    history.assert_nothing_lost(&cluster).await;
}

/// A directory in which a node has served once, and its place.
async fn used(dir: &Path) -> Place {
    let place = new_place(dir, address(1), 0);
    let mut process = place.spawn().unwrap();
    coterie(&["init", "--addr", &place.client.to_string()]).await.exits(0);
    let client = Client::connect([place.client.to_string()], Options::default()).unwrap();
    wait_until(SERVES_WITHIN, "the node accepts no write", async || {
        assert_eq!(process.ended(), None, "{}", place.log_text());
        client.set("key", "value").await.is_ok()
    })
    .await;
    drop(process);
    place
}

/// The directory still serves its own node, with what was written.
async fn still_serves(place: &Place) {
    let process = place.spawn().unwrap();
    let client = Client::connect([place.client.to_string()], Options::default()).unwrap();
    wait_until(SERVES_WITHIN, "the node serves no read", async || client.get("key").await.is_ok())
        .await;
    assert_eq!(client.get("key").await.unwrap().expect("it was written").value, "value");
    drop(process);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_node_cluster_or_format_is_refused_and_still_serves_its_own() {
    let _turn = turn::shared().await;
    let dir = directory();
    let place = used(dir.path()).await;

    let mut renamed = place.clone();
    renamed.name = "node-7".to_owned();
    let parts = ["belongs to node `node-0`, but this node is `node-7`", "correct node.data"];
    refuses_and_leaves_alone(&renamed, &parts).await;

    let format = place.data.join("FORMAT");
    let ours = std::fs::read(&format).unwrap();
    std::fs::write(&format, "coterie data folder, format 99\n").unwrap();
    let parts = ["has format 99", "run the version that wrote it, or a newer one"];
    refuses_and_leaves_alone(&place, &parts).await;
    std::fs::write(&format, "holiday plans\n").unwrap();
    refuses_and_leaves_alone(&place, &["FORMAT is damaged", "recovery.accept_rollback=true"]).await;
    std::fs::write(&format, ours).unwrap();

    let identity = place.data.join("IDENTITY");
    let ours = std::fs::read(&identity).unwrap();
    let mut damaged = ours.clone();
    damaged[5] ^= 1;
    std::fs::write(&identity, damaged).unwrap();
    refuses_and_leaves_alone(&place, &["IDENTITY is damaged", "restore it"]).await;
    std::fs::write(&identity, ours).unwrap();

    // Whose cluster it is stands in the store, which must be opened to be read.
    let mut elsewhere = place.clone();
    elsewhere.cluster = "elsewhere".to_owned();
    refuses(&elsewhere, 1, &["does not belong to the cluster", "elsewhere", "cluster.name"]).await;

    still_serves(&place).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_no_directory_or_holds_other_files_is_refused_and_left_alone() {
    let (_turn, dir, place) = single_node().await;

    std::fs::create_dir(&place.data).unwrap();
    std::fs::write(place.data.join("holiday.jpg"), "sunshine").unwrap();
    let parts =
        ["contains files that are not Coterie's", "holiday.jpg", "nothing was written there"];
    refuses_and_leaves_alone(&place, &parts).await;
    assert!(!place.data.join(LOCK).exists(), "a lock in somebody else's folder");

    let file = dir.path().join("file");
    std::fs::write(&file, "text").unwrap();
    for path in [file.clone(), file.join("below")] {
        let place = Place { data: path.clone(), ..place.clone() };
        let path = path.display().to_string();
        refuses(
            &place,
            1,
            &[&path, "is not a directory", "specify a directory, or a path that does not exist"],
        )
        .await;
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"text");

    if cfg!(target_os = "linux") {
        let nowhere = Place { data: "/proc/coterie-test".into(), ..place.clone() };
        refuses(&nowhere, 1, &["/proc/coterie-test"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_may_not_be_read_is_refused_with_what_permission_it_takes() {
    let _turn = turn::shared().await;
    let dir = directory();
    let mut place = used(dir.path()).await;
    place.write().unwrap();
    let open = std::fs::metadata(&place.data).unwrap().permissions();
    std::fs::set_permissions(&place.data, PermissionsExt::from_mode(0o000)).unwrap();
    // Permissions do not bind a privileged user: such a one becomes another for this.
    let privileged = std::fs::read_dir(&place.data).is_ok();
    std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let program = dir.path().join("coterie");
    // Another process writes it. A descriptor of ours could leak into a child and make the file busy.
    let mut copy = std::process::Command::new("install");
    assert!(copy.args(["-m", "755", PROGRAM]).arg(&program).status().unwrap().success());
    let before = place.log_text().len();
    let original = std::mem::replace(&mut place.program, program);
    let process = place.spawn_with(|c| if privileged { c.uid(NOBODY).gid(NOBODY) } else { c });
    let mut process = process.unwrap();
    place.program = original;
    let ended = process.end_within(Duration::from_secs(30)).await;
    std::fs::set_permissions(&place.data, open).unwrap();
    let said = place.log_text().split_off(before);
    assert_eq!(ended.and_then(|status| status.code()), Some(1), "{said}");
    let path = place.data.display().to_string();
    assert_says(&said, &["no permission to", &path, "read and write permission"]);
    still_serves(&place).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_notes_that_its_cluster_has_more_than_the_initial_members() {
    let mut cluster = Cluster::start_part(3, 4, Threads::One, "").await;
    let directory = cluster.place(0).data.clone();
    let has = |name: &str| directory.join(name).exists();
    wait_until(SERVES_WITHIN, "the cluster's name is not noted", async || has("CLUSTER")).await;
    cluster.client_of(0).set("key", "value").await.unwrap();
    assert!(!has("RESIZED"));
    cluster.spawn(3);
    wait_until(SERVES_WITHIN, "the join is not noted", async || has("RESIZED")).await;
}

/// Runs the node until it listens.
async fn starts(place: &Place) {
    let mut process = place.spawn().unwrap();
    wait_until(SERVES_WITHIN, "the node does not listen", async || {
        assert_eq!(process.ended(), None, "{}", place.log_text());
        let log = place.log_text();
        log.contains("listening") && std::fs::remove_file(&place.log).is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_ran_enforced_starts_open_only_after_permissive() {
    let (_turn, dir, mut place) = single_node().await;
    let keys = dir.path().join("keys").display().to_string();
    coterie(&["security", "init", "--dir", &keys]).await.exits(0);
    let with = |mode: &str| format!("[security]\nmode = '{mode}'\ndir = '{keys}'\n");
    place.more = with("enforced");
    starts(&place).await;
    place.more.clear();
    refuses_and_leaves_alone(&place, &["last ran with security", "permissive"]).await;
    let checked = coterie(&["serve", "--check", "--config", place.config.to_str().unwrap()]).await;
    assert_says(&checked.exits(2).err, &["last ran with security"]);
    place.more = with("permissive");
    starts(&place).await;
    place.more.clear();
    starts(&place).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_working_directory_never_starts_an_empty_node() {
    let (_turn, dir, mut place) = single_node().await;
    let (replica, elsewhere) = (dir.path(), dir.path().join("elsewhere"));
    std::fs::create_dir(&elsewhere).unwrap();
    place.data = replica.join("data");
    starts(&place).await;
    let text = std::fs::read_to_string(&place.config).unwrap();
    let line = text.lines().find(|line| line.starts_with("data = ")).unwrap();
    let (found, relative) = ("(node ID ", "data = 'data'");
    for (setting, flags, config_in, run_in, code, part) in [
        ("", &[][..], replica, replica, 0, found),
        ("", &[], replica, &*elsewhere, 2, "set node.data"),
        ("", &["--set", "node.data=data"], replica, &*elsewhere, 2, "set node.data"),
        (relative, &[], replica, replica, 0, found),
        (relative, &[], replica, &*elsewhere, 0, found),
        (relative, &[], &*elsewhere, replica, 2, "set the absolute path"),
    ] {
        let config = config_in.join("other.toml");
        std::fs::write(&config, text.replace(line, setting)).unwrap();
        let mut command = std::process::Command::new(PROGRAM);
        command.args(["serve", "--check", "--config"]).arg(config).args(flags);
        let said = run(command, |command| command.current_dir(run_in)).await.exits(code);
        assert_says(&(said.out + &said.err), &[part]);
    }
}

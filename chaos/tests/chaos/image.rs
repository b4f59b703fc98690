//! What `.ci/image` demands of an image, told by a program that stands in for docker.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

/// An engine with an image of the files in `FILES`, which runs as `RUNS_AS`; none if `ENGINE` is not 0.
/// The base image has only libstdc++. A container's ID is the path of its files.
const DOCKER: &str = r#"#!/bin/sh
case $1 in
  info) exit "$ENGINE" ;;
  create) case $2 in *-base) echo ./bin/libstdc++.so.6 ;; *) echo . ;; esac ;;
  export) tar -cf "$3" -C "$FILES" "$4" ;;
  image) echo "$RUNS_AS" ;;
esac
"#;
/// A curl that exits with the code in the variable `CURL`.
const CURL: &str = "#!/bin/sh\nexit \"$CURL\"\n";

/// The exit code for an image with libstdc++ and one program of this name and size.
fn judged(program: &str, bytes: u64, settings: &[(&str, &str)]) -> Option<i32> {
    let dir = tempfile::tempdir().unwrap();
    let at = |path: &str| dir.path().join(path);
    fs::create_dir_all(at("files/bin")).unwrap();
    File::create(at("files/bin").join(program)).unwrap().set_len(bytes).unwrap();
    File::create(at("files/bin/libstdc++.so.6")).unwrap().set_len(2_000_000).unwrap();
    // Another process writes what will be run: see the tests of the target kubernetes.
    for (name, script) in [("docker", DOCKER), ("curl", CURL)] {
        fs::write(at("script"), script).unwrap();
        let mut copy = Command::new("install");
        copy.args(["-m", "755"]).args([at("script"), at(name)]);
        assert!(copy.status().unwrap().success());
    }
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/image"));
    command.env("PATH", path).env("FILES", at("files"));
    command.envs([("ENGINE", "0"), ("CURL", "0"), ("RUNS_AS", "65532:65532")]);
    command.envs(settings.iter().copied()).output().unwrap().status.code()
}

#[test]
fn an_image_that_is_large_or_has_a_shell_or_runs_as_root_is_refused() {
    assert_eq!(judged("coterie", 39_000_000, &[]), Some(0));
    assert_eq!(judged("coterie", 41_000_000, &[]), Some(1));
    assert_eq!(judged("sh", 1000, &[]), Some(1));
    for root in ["", "root", "0:65532"] {
        assert_eq!(judged("coterie", 1000, &[("RUNS_AS", root)]), Some(1), "as `{root}`");
    }
}

#[test]
fn an_image_whose_published_port_is_dead_is_refused() {
    assert_eq!(judged("coterie", 1000, &[("CURL", "7")]), Some(1));
}

#[test]
fn without_an_engine_an_image_is_not_taken_for_tested() {
    assert_eq!(judged("coterie", 1000, &[("ENGINE", "1")]), Some(77));
}

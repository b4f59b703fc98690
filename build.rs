//! Records the commit of a build.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// What the binary is made of, as Git pathspecs.
const SOURCES: [&str; 7] = [
    "Cargo.lock",
    "Cargo.toml",
    "build.rs",
    "config/coterie.toml",
    "src",
    ":!*tests.rs",
    ":!*/tests/*",
];

/// Sets `COTERIE_BUILD_COMMIT` to a short hash, with `-dirty` if the sources differ from that
/// commit. It is empty if the commit is unknown.
fn main() {
    println!("cargo::rerun-if-env-changed=COTERIE_COMMIT");
    let given = env::var("COTERIE_COMMIT").ok().filter(|hash| !hash.is_empty());
    let given = given.map(|hash| (hash.clone(), hash.ends_with("-dirty")));
    let commit = given.or_else(commit_of_package).or_else(commit_of_checkout);
    let label = commit.map_or_else(String::new, |(hash, is_dirty)| {
        let short = hash.get(..7).filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let short = short.unwrap_or_else(|| panic!("`{hash}` is not a commit hash"));
        format!("{}{}", short.to_ascii_lowercase(), if is_dirty { "-dirty" } else { "" })
    });
    println!("cargo::rustc-env=COTERIE_BUILD_COMMIT={label}");
}

/// `cargo package` notes the commit in the package.
fn commit_of_package() -> Option<(String, bool)> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let hash = info.split_once("\"sha1\"")?.1.split('"').nth(1)?;
    Some((hash.to_owned(), info.contains("\"dirty\": true")))
}

fn commit_of_checkout() -> Option<(String, bool)> {
    // A copy inside another project's repository must not report that project's commit.
    if !Path::new(".git").exists() {
        return None;
    }
    let hash = git(&["rev-parse", "HEAD"])?;
    let changes = git(&[&["status", "--porcelain", "--"], &SOURCES[..]].concat())?;
    let files =
        git(&[&["ls-files", "--cached", "--others", "--exclude-standard", "--"], &SOURCES[..]]
            .concat())?;
    let mut watched: Vec<String> = files.lines().map(str::to_owned).collect();
    // The label stays true until a source changes, wherever HEAD moves. A dirty release build also
    // watches the reflog, so that it gets a clean label once its changes are committed.
    if !changes.is_empty() && env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        watched.extend(git(&["rev-parse", "--git-path", "logs/HEAD"]));
    }
    for path in watched.iter().filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    Some((hash, !changes.is_empty()))
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--no-optional-locks").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

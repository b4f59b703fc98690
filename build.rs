//! Compiles the protocol definitions with protox, so no protoc is needed, and records the commit.
//!
//! Generated items that `proto/frozen.txt` does not list can grow without breaking programs: types
//! are `#[non_exhaustive]`, and services are private to the crate.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use protox::prost_reflect::{DescriptorPool, ServiceDescriptor};

/// Full protobuf names, one on each line.
const FROZEN: &str = include_str!("proto/frozen.txt");

/// What the binary is made of, as Git pathspecs.
const SOURCES: [&str; 8] = [
    "Cargo.lock",
    "Cargo.toml",
    "build.rs",
    "config/coterie.toml",
    "proto",
    "src",
    ":!*tests.rs",
    ":!*/tests/*",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    record_commit();
    compile_protos()
}

fn compile_protos() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "proto/coterie/v1/kv.proto",
        "proto/coterie/v1/admin.proto",
        "proto/coterie/v1/upgrade.proto",
        "proto/coterie/v1/cluster.proto",
        "proto/coterie/v1/registers.proto",
        "proto/coterie/v1/register_admin.proto",
        "proto/coterie/v1/fencing.proto",
        "proto/coterie/v1/groups.proto",
        "proto/coterie/v1/lookups.proto",
        "proto/coterie/v1/register_groups.proto",
        "proto/coterie/v1/diagnostics.proto",
        "proto/coterie/v1/healing.proto",
    ];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    // `-o json` prints these messages as they are, so their field names are part of the CLI's output.
    let printed = ["Move", "Place", "RingMember", "Stage"];
    let builder = printed.iter().fold(tonic_prost_build::configure(), |builder, name| {
        builder.type_attribute(format!(".coterie.v1.{name}"), "#[derive(serde::Serialize)]")
    });
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    // Without a leading dot, a path does not also match the types that are nested in it.
    let builder = type_names(&pool)
        .iter()
        .filter(|name| !is_frozen(name))
        .fold(builder, |builder, name| builder.type_attribute(name, "#[non_exhaustive]"));
    builder.bytes(".").codec_path("crate::codec::SmallBuffers").compile_fds(descriptors)?;
    for service in pool.services().filter(|service| !is_frozen(service.full_name())) {
        make_private(&service, &out)?;
    }
    Ok(())
}

fn is_frozen(name: &str) -> bool {
    FROZEN.lines().any(|line| line == name)
}

/// The full names of all messages, oneofs and enums, including nested ones.
fn type_names(pool: &DescriptorPool) -> Vec<String> {
    let mut names: Vec<_> = pool.all_enums().map(|it| it.full_name().to_owned()).collect();
    for message in pool.all_messages() {
        names.push(message.full_name().to_owned());
        names.extend(message.oneofs().map(|it| it.full_name().to_owned()));
    }
    names
}

/// Edits the generated client and server modules, because tonic has no option for their visibility.
fn make_private(service: &ServiceDescriptor, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let file = out.join(format!("{}.rs", service.package_name()));
    let mut code = fs::read_to_string(&file)?;
    let squeezed = |text: &str| text.replace('_', "").to_lowercase();
    for side in ["client", "server"] {
        let wanted = squeezed(&format!("pub mod {}_{side} {{", service.name()));
        let line = code.lines().find(|line| squeezed(line) == wanted);
        let line = line.ok_or_else(|| format!("no {side} module for {}", service.full_name()))?;
        code = code.replace(line, &line.replacen("pub", "pub(crate)", 1));
    }
    Ok(fs::write(file, code)?)
}

/// Sets `COTERIE_BUILD_COMMIT` to a short hash, with `-dirty` if the sources differ from that
/// commit. It is empty if the commit is unknown.
fn record_commit() {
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

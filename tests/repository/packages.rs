//! Each package builds from its own files, because a package file holds no others.

use std::fs;
use std::path::{Path, PathBuf};

use regex_lite::Regex;

use crate::files::{MEMBERS, files, root};

/// The directory of the package that owns a file.
fn package_of(file: &Path) -> PathBuf {
    let file = file.canonicalize().unwrap();
    file.ancestors().find(|it| it.join("Cargo.toml").is_file()).unwrap().to_owned()
}

/// Describes each `#[path]` and `include!` in the sources of `packages` that names a file of another package.
fn foreign_files(root: &Path, packages: &[PathBuf]) -> Vec<String> {
    let named = Regex::new(r#"(?:#\[path\s*=|\binclude(?:_str|_bytes)?!\()\s*"([^"]+)""#).unwrap();
    let mut found = vec![];
    for file in files(root, "rs") {
        let (package, text) = (package_of(&file), fs::read_to_string(&file).unwrap());
        for name in named.captures_iter(&text).filter(|_| packages.contains(&package)) {
            // The compiler reports a file that does not exist.
            let other = file.with_file_name(&name[1]);
            if other.exists() && package_of(&other) != package {
                found.push(format!(
                    "{} reads {}",
                    file.strip_prefix(root).unwrap().display(),
                    &name[1]
                ));
            }
        }
    }
    found
}

#[test]
fn no_package_compiles_a_file_of_another() {
    let root = root().canonicalize().unwrap();
    let packages = MEMBERS.map(|member| root.join(member)).into_iter().chain([root.clone()]);
    let found = foreign_files(&root, &packages.collect::<Vec<_>>());
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_file_of_another_package_is_found_in_both_directions() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    for (file, text) in [
        ("Cargo.toml", ""),
        (
            "src/lib.rs",
            "include_str!(\n\"../tool/Cargo.toml\"); include_bytes!(\"../Cargo.toml\");",
        ),
        ("tool/Cargo.toml", ""),
        ("tool/src/lib.rs", "#[path = \"../../src/lib.rs\"] mod shared;"),
    ] {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), text).unwrap();
    }
    let expected =
        ["src/lib.rs reads ../tool/Cargo.toml", "tool/src/lib.rs reads ../../src/lib.rs"];
    assert_eq!(foreign_files(&root, &[root.clone(), root.join("tool")]), expected);
}

/// A root package that depends on a member cannot be installed from its package file.
#[test]
fn the_product_depends_on_no_member() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = toml::from_str(&manifest).unwrap();
    let members = manifest["workspace"]["members"].as_array().unwrap();
    assert_eq!(members.iter().map(|it| it.as_str().unwrap()).collect::<Vec<_>>(), MEMBERS);
    for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
        for (name, dependency) in
            manifest.get(kind).and_then(toml::Value::as_table).into_iter().flatten()
        {
            assert!(dependency.get("path").is_none(), "{name} in {kind} has a path");
        }
    }
}

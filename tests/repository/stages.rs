//! Every test belongs to a stage of `.ci/run all`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{MEMBERS, all_files, is_test_attribute, root};

const SCRIPT: &str = include_str!("../../.ci/run");

/// The script's functions that `.ci/run all` runs as stages, as one text.
fn stages_of_all() -> String {
    let list = |name: &str| {
        let line = SCRIPT.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("=("));
        line.unwrap().trim_end_matches(')').split(' ')
    };
    let stages = ["quick", "beside", "dynamic", "slow"].into_iter().flat_map(list);
    let body = |stage: &str| {
        let start = format!("\nstage_{}() {{", stage.replace('-', "_"));
        SCRIPT.split_once(&start).unwrap().1.split("\n\n").next().unwrap()
    };
    stages.map(body).collect()
}

/// The files that `cargo test --workspace` compiles into its test programs.
fn compiled(root: &Path, files: &[PathBuf]) -> BTreeSet<PathBuf> {
    let is_crate_root = |file: &&PathBuf| {
        let name = file.strip_prefix(root).unwrap().to_str().unwrap();
        let parts: Vec<_> = name.split('/').collect();
        let parts = &parts[usize::from(MEMBERS.contains(&parts[0]))..];
        matches!(parts, ["src", .., "lib.rs"] | ["tests", _] | ["tests", _, "main.rs"])
    };
    let mut pending: Vec<_> = files.iter().filter(is_crate_root).cloned().collect();
    let mut found = BTreeSet::new();
    while let Some(file) = pending.pop() {
        let Ok(text) = fs::read_to_string(&file) else { continue };
        let (directory, mut path) = (file.parent().unwrap(), None);
        let is_index = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| file.ends_with(name));
        let children = if is_index { directory.to_owned() } else { file.with_extension("") };
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            path = path.or(line.strip_prefix("#[path = \"").and_then(|it| it.strip_suffix("\"]")));
            let Some((_, name)) = line.strip_suffix(';').and_then(|it| it.split_once("mod "))
            else {
                continue;
            };
            match path.take() {
                Some(path) => pending.push(directory.join(path)),
                None => {
                    pending
                        .extend([".rs", "/mod.rs"].map(|it| children.join(name.to_owned() + it)));
                }
            }
        }
        found.insert(file.canonicalize().unwrap());
    }
    found
}

/// Describes each test below `root` that no stage runs.
fn strays(root: &Path) -> Vec<String> {
    let root = &root.canonicalize().unwrap();
    let (files, stages) = (all_files(root), stages_of_all());
    let compiled = compiled(root, &files);
    let mut found = vec![];
    for file in &files {
        let name = file.strip_prefix(root).unwrap().display().to_string();
        if file.ends_with("check") && !stages.contains(&name) {
            found.push(format!("no stage runs {name}"));
        }
        if file.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        for line in fs::read_to_string(file).unwrap().lines().map(str::trim) {
            if is_test_attribute(line) && !compiled.contains(file) {
                found.push(format!("no test program includes {name}"));
            }
            let is_ignored = line.starts_with("#[ignore")
                || (line.starts_with("#[cfg_attr(") && line.contains(", ignore"));
            let tier = line.split_once("ignore = \"").and_then(|it| it.1.split_once(": "));
            if is_ignored && tier.is_none_or(|it| !stages.contains(&format!("tier \"{}\"", it.0))) {
                found.push(format!("no stage runs the test after {line} in {name}"));
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

#[test]
fn every_test_belongs_to_a_stage() {
    let strays = strays(root());
    assert!(strays.is_empty(), "see docs/internals/testing.md:\n{}", strays.join("\n"));
}

#[test]
fn a_test_without_a_stage_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    for (file, text) in [
        ("src/lib.rs", "mod a;\n// mod forgotten;"),
        ("src/a.rs", "mod b;\n#[test]\n#[ignore = \"soak: slow\"]\n#[test]\n#[ignore]"),
        ("src/a/b.rs", "#[test]\n#[ignore = \"flaky: for now\"]"),
        ("src/forgotten.rs", "#[test]"),
        ("tests/console/check", ""),
        ("tests/new/check", ""),
    ] {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), text).unwrap();
    }
    let expected = [
        "no stage runs tests/new/check",
        "no stage runs the test after #[ignore = \"flaky: for now\"] in src/a/b.rs",
        "no stage runs the test after #[ignore] in src/a.rs",
        "no test program includes src/forgotten.rs",
    ];
    assert_eq!(strays(root), expected);
}

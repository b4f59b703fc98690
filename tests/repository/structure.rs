//! The rules for source files that the compiler cannot check.

use std::path::{Path, PathBuf};
use std::{assert_matches, fs};

use proptest::test_runner::{Config, RngSeed};

use crate::files::{MEMBERS, files, root};

const LINES_MAX: usize = 800;

fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let read = |path: &PathBuf| {
        (path.strip_prefix(root()).unwrap().to_owned(), fs::read_to_string(path).unwrap())
    };
    let is_handwritten = |path: &&PathBuf| !path.starts_with(root().join("src/proto/generated"));
    files(&root().join(folder), "rs").iter().filter(is_handwritten).map(read).collect()
}

fn without_comments(text: &str) -> String {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.collect::<Vec<_>>().join("\n")
}

#[test]
fn property_tests_have_a_fixed_seed() {
    assert_matches!(Config::default().rng_seed, RngSeed::Fixed(_), "see .cargo/config.toml");
}

/// Checks that the type `name` only composes and dispatches, and that no component names it.
fn assert_only_composes(name: &str, folder: &str) {
    let (mut fields, mut methods, mut wrong) = (0, 0, vec![]);
    for (path, text) in sources(folder) {
        let is_in = |folder| path.components().any(|part| part.as_os_str() == folder);
        let code = without_comments(&text);
        if is_in("dispatch") {
            let body = code.split(&format!("pub struct {name} {{\n")).nth(1).unwrap_or("}");
            fields += body.lines().take_while(|line| *line != "}").count();
            let is_method = |line: &&str| line.starts_with("    ") && line.contains("fn ");
            methods += code.lines().filter(is_method).count();
        } else if !is_in("tests") && !is_in("tests.rs") {
            // `Message::Control` is a variant of another type.
            let code = code.replace("Message::Control", "");
            let code = code.replace(&format!("pub use self::dispatch::{name};"), "");
            if code.split(|c: char| !c.is_alphanumeric()).any(|word| word == name) {
                wrong.push(path);
            }
        }
    }
    assert!(wrong.is_empty(), "these components name {name}: {wrong:?}");
    assert!((1..=15).contains(&fields) && methods <= 100, "{fields} fields, {methods} methods");
}

#[test]
fn control_only_composes_and_its_components_do_not_name_it() {
    assert_only_composes("Control", "src/protocol/control");
}

#[test]
fn worker_only_composes_and_its_components_do_not_name_it() {
    assert_only_composes("Worker", "src/protocol/worker");
}

#[test]
fn worker_components_import_only_what_lies_below_them() {
    const COMPONENTS: &[&str] = &[
        "coordinator",
        "hinted_handoff",
        "anti_entropy",
        "tombstone_gc",
        "replica",
        "rebuild",
        "rebalance",
        "registers",
    ];
    let may_import = |own: &str, other: &str| match (own, other) {
        ("rebuild", "anti_entropy")
        | ("rebalance", "anti_entropy" | "hinted_handoff" | "coordinator" | "registers") => true,
        (_, "services") => own != "continuation",
        _ => own == other,
    };
    let mut wrong = vec![];
    for (path, text) in sources("src/protocol/worker") {
        let own = Path::new(path.iter().nth(3).unwrap()).file_stem().unwrap().to_str().unwrap();
        if ["mod", "dispatch", "tests"].contains(&own) {
            continue;
        }
        // `self::` paths name a module's own children.
        let code = without_comments(&text);
        let imports = code.split("use ").skip(1).filter(|rest| !rest.starts_with("self::"));
        let imports = imports.map(|rest| rest.split(';').next().unwrap());
        for word in imports.flat_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_'))
        {
            let is_module = COMPONENTS.contains(&word) || ["services", "dispatch"].contains(&word);
            if is_module && !may_import(own, word) {
                wrong.push(format!("{} imports {word}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_module_of_the_node_imports_only_those_below_it() {
    // The map in the crate's documentation lists the modules from the top down.
    let library = fs::read_to_string(root().join("src/node/lib.rs")).unwrap();
    let rows = library.lines().filter_map(|line| line.strip_prefix("//!   "));
    let modules: Vec<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
    assert!(modules.contains(&"ports"), "the map was not understood: {modules:?}");

    let mut wrong = vec![];
    for (path, text) in sources("src/node") {
        let own = Path::new(path.iter().nth(2).unwrap()).file_stem().unwrap();
        let above = modules.iter().position(|module| own == *module).unwrap_or(0);
        let code = without_comments(&text);
        for module in &modules[..above] {
            if code.contains(&format!("crate::{module}")) {
                wrong.push(format!("{} imports {module}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_chaos_harness_and_the_simulator_depend_on_no_driver() {
    for (tool, allowed) in [("chaos", "base client proto"), ("sim", "base health proto protocol")] {
        let manifest = fs::read_to_string(root().join(tool).join("Cargo.toml")).unwrap();
        let crates = manifest.lines().filter_map(|line| line.strip_prefix("coterie"));
        let names: Vec<_> = crates.filter_map(|rest| rest.split(['.', ' ']).next()).collect();
        let names: Vec<_> = names.iter().map(|name| name.trim_prefix("-")).collect();
        assert_eq!(names.join(" "), allowed, "the dependencies of {tool}");
    }
}

#[test]
fn the_chaos_harness_knows_only_what_clients_know() {
    let mut wrong = vec![];
    for (path, text) in sources("chaos/src") {
        let is_checker = path.components().any(|part| part.as_os_str() == "checkers");
        // The linearizability search knows nothing of the store.
        let code = without_comments(&text).replace("coterie_base::linearizability", "");
        let forbidden = if is_checker { "coterie_" } else { "coterie_base" };
        if code.contains(forbidden) {
            wrong.push(path);
        }
    }
    assert!(wrong.is_empty(), "these files import too much: {wrong:?}");
}

#[test]
fn a_file_is_one_idea() {
    let long = |text: &str| text.lines().count() > LINES_MAX;
    let files = ["src", "tests"].into_iter().chain(MEMBERS).flat_map(sources);
    let wrong: Vec<_> = files.filter(|(_, text)| long(text)).map(|file| file.0).collect();
    assert!(wrong.is_empty(), "longer than {LINES_MAX} lines: {wrong:?}");
}

#[test]
fn nothing_is_left_for_later() {
    let marks = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("unimpl", "emented!"),
        concat!("to", "do!("),
    ];
    let mut wrong = vec![];
    for (path, text) in ["src", "tests"].into_iter().chain(MEMBERS).flat_map(sources) {
        for (number, line) in (1..).zip(text.lines()) {
            if marks.iter().any(|mark| line.contains(mark)) {
                wrong.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

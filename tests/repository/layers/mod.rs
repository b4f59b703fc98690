//! The rules of the repository: which module may import which, how long a file may be, and what
//! the pure core must never touch.

mod imports;
mod paths;
mod purity;

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use proptest::test_runner::{Config, RngSeed};

use self::imports::Imports;
use crate::files::{MEMBERS, files, root};
use crate::modules::Modules;

/// The layers, lowest first. A module imports only modules of lower layers, and its [`NEIGHBOURS`].
/// A module belongs to the longest path that it starts with.
const LAYERS: &[&[&str]] = &[
    &["base::collections"],
    &["base", "proto"],
    &["protocol"],
    &["health", "base::metrics"],
    &["security"],
    &["store", "peers", "gossip", "telemetry", "client", "config"],
    &["ports"],
    &["ports::grpc", "ports::redis", "ports::http"],
    &["node", "backup", "cli::term"],
    &["cli::harness", "fuzz"],
    &["cli::transfer"],
    &["cli"],
];

/// Modules that may be imported though they are of the same layer: (who, whom).
const NEIGHBOURS: &[(&str, &str)] = &[
    // Settings are turned into what each driver is told.
    ("config", "store"),
    ("telemetry", "config"),
    // The admin port shows what the operator services answer.
    ("ports::http", "ports::grpc"),
    // Gossip and streams share the control core's driver.
    ("gossip", "peers"),
    // A node that returns saves the writes that its cluster refuses as a backup.
    ("node", "backup"),
];

/// What the chaos harness knows of the store: what its clients know. Its checkers know nothing.
const CLIENTS_KNOW: &[&str] = &["client", "proto"];

const LINES_MAX: usize = 800;

static LIBRARY: LazyLock<Imports> = LazyLock::new(|| imports_of_crate("src"));

fn imports_of_crate(directory: &str) -> Imports {
    Imports::of_crate(&parse_crate(directory, Modules::parse))
}

fn parse_crate(directory: &str, parse: fn(&str, &Path) -> Modules) -> Modules {
    let directory = root().join(directory);
    parse(&fs::read_to_string(directory.join("lib.rs")).unwrap(), &directory)
}

fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let read = |path: &PathBuf| {
        (path.strip_prefix(root()).unwrap().to_owned(), fs::read_to_string(path).unwrap())
    };
    files(&root().join(folder), "rs").iter().map(read).collect()
}

fn without_comments(text: &str) -> String {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.collect::<Vec<_>>().join("\n")
}

/// The entry of [`LAYERS`] that a path belongs to, and its layer.
fn unit_of(path: &[String]) -> Option<(&'static str, usize)> {
    let path = format!("{}::", path.join("::"));
    let units =
        LAYERS.iter().zip(0..).flat_map(|(units, layer)| units.iter().map(move |it| (*it, layer)));
    units.filter(|(unit, _)| path.starts_with(&format!("{unit}::"))).max_by_key(|it| it.0.len())
}

/// Each module, with every other unit of its own layer or a higher one that it names.
fn imports_not_from_below(modules: &Modules) -> BTreeSet<(Vec<String>, &'static str)> {
    let mut found = BTreeSet::new();
    for (at, module) in modules.0.iter().filter(|(at, _)| !at.is_empty()) {
        let (own, layer) = unit_of(at).unwrap_or_else(|| panic!("{at:?} belongs to no layer"));
        for path in paths::named_in(at, module) {
            if path[0] == "crate"
                && let Some((other, its_layer)) = unit_of(&path[1..])
                && other != own
                && its_layer >= layer
            {
                found.insert((at.clone(), other));
            }
        }
    }
    found
}

#[test]
fn imports_point_one_way() {
    let (mut wrong, mut used) = (vec![], vec![]);
    for (at, import) in imports_not_from_below(&parse_crate("src", Modules::parse_with_tests)) {
        let pair = (unit_of(&at).unwrap().0, import);
        match NEIGHBOURS.iter().find(|neighbours| **neighbours == pair) {
            Some(neighbours) => used.push(neighbours),
            None => wrong.push(format!("{} imports {import}", at.join("::"))),
        }
    }
    let idle = NEIGHBOURS.iter().filter(|neighbours| !used.contains(neighbours));
    wrong.extend(idle.map(|(who, whom)| format!("{who} may import {whom}, and does not")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_upward_import_is_found_however_it_is_spelled() {
    for code in [
        "use crate::{base, node};",
        "use crate::{base::Key, node::{Handle, Other}};",
        "pub use super::node::Handle;",
        "use crate as root; fn f(_: root::node::Handle) {}",
        "use crate::*; fn f(_: node::Handle) {}",
        "fn f() { use crate::{base, node}; }",
        "fn f() { vec![crate::node::start()]; }",
        "#[cfg(test)] mod tests { use super::super::node; }",
    ] {
        let source = format!("mod base {{}} mod node {{}} mod protocol {{ {code} }}");
        let found = imports_not_from_below(&Modules::parse_with_tests(&source, Path::new("")));
        assert_eq!(found.iter().map(|it| it.1).collect::<Vec<_>>(), ["node"], "{code}");
    }
}

#[test]
fn no_files_import_each_other() {
    let python = root().join("clients/python/src/coterie_client");
    let members = MEMBERS.map(|member| imports_of_crate(&format!("{member}/src")));
    for imports in [&*LIBRARY, &Imports::of_python_package(&python)].into_iter().chain(&members) {
        assert!(imports.edges().next().is_some());
        let wrong = imports.on_cycles();
        assert!(wrong.is_empty(), "move what these files share below them:\n{}", wrong.join("\n"));
    }
}

#[test]
fn a_cycle_is_found_through_re_exports_and_macros_but_not_through_tests() {
    let directory = tempfile::tempdir().unwrap();
    for (file, text) in [
        ("a.rs", "pub struct A(crate::Renamed, crate::c::C);"),
        ("b.rs", "use super::a; pub struct B; fn f() { vec![a::A::new()]; }"),
        ("c.rs", "pub struct C; #[cfg(test)] mod tests { fn f(_: crate::a::A) {} }"),
    ] {
        fs::write(directory.path().join(file), text).unwrap();
    }
    let modules = Modules::parse("mod a; mod b; mod c; pub use b::B as Renamed;", directory.path());
    let expected = [r#"a imports {"Renamed"} from b"#, r#"b imports {"A"} from a"#];
    assert_eq!(Imports::of_crate(&modules).on_cycles(), expected);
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
fn the_chaos_harness_knows_what_clients_know() {
    let mut wrong = vec![];
    for (path, text) in sources("chaos/src") {
        let code = without_comments(&text);
        let judges = path.components().any(|part| part.as_os_str() == "checkers");
        for (at, _) in code.match_indices("coterie::") {
            let rest = &code[at + "coterie::".len()..];
            let name: String = rest.chars().take_while(|c| c.is_alphanumeric()).collect();
            // The linearizability search imports nothing from the store.
            let is_search = rest.starts_with("base::linearizability");
            if !is_search && (judges || !CLIENTS_KNOW.contains(&name.as_str())) {
                wrong.push(format!("{} imports {name}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_simulator_imports_no_driver() {
    let layer_of = |name: &str| unit_of(&[name.to_owned()]).unwrap().1;
    let is_allowed = |name: &str| layer_of(name) < layer_of("store");
    let mut wrong = vec![];
    for (path, text) in sources("sim/src").iter().filter(|it| !it.0.ends_with("cli.rs")) {
        for rest in without_comments(text).split("coterie::").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            if !is_allowed(name) {
                wrong.push(format!("{} imports {name}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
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

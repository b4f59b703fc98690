//! Checks that the `coterie-chaos` commands and flags in the Markdown files exist.

#[path = "../../../tests/repository/docs/commands.rs"]
mod commands;
#[path = "../../../tests/repository/docs/markdown.rs"]
mod markdown;

use std::path::Path;

use commands::Program;
use markdown::{Page, assert_no_problems, pages};

use crate::program::harness;

fn chaos() -> Program {
    Program::new("coterie-chaos", harness())
}

#[test]
fn documented_commands_and_flags_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut chaos = chaos();
    assert_no_problems(&pages(root), |page| {
        let mut problems = chaos.check_invocations(page);
        if page.path.starts_with("chaos") {
            problems.extend(chaos.check_lone_flags(page));
        }
        problems
    });
}

#[test]
fn a_misspelled_flag_is_reported() {
    let text = "Run `target/release/coterie-chaos run kill.toml --seed 7 --reprot out.html`.";
    let page = Page::parse(Path::new("README.md"), text);
    assert_eq!(chaos().check_invocations(&page), ["`coterie-chaos run` has no flag --reprot"]);
}

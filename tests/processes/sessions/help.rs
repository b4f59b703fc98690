//! `--help` of every command, found by reading the help of the one above it.

use super::session::check_verbatim;
use crate::process::coterie;

#[tokio::test]
async fn every_command_explains_itself() {
    let mut commands: Vec<Vec<String>> = vec![vec![]];
    while let Some(command) = commands.pop() {
        let words: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
        let said = coterie(&words).await;
        assert_eq!((said.code, said.err.as_str()), (Some(0), ""), "{words:?}");
        let name = [&["help".to_owned()], command.as_slice()].concat().join("-");
        check_verbatim(&name, &format!("$ coterie {}\n{}", words.join(" "), said.out));
        for sub in subcommands(&said.out) {
            commands.push([command.as_slice(), &[sub]].concat());
        }
    }
}

/// The names in the lists of commands, except clap's own `help`.
fn subcommands(help: &str) -> Vec<String> {
    let listed = help.split("\n\n").filter(|it| it.starts_with("Commands")).flat_map(str::lines);
    let names = listed.filter_map(|line| {
        let is_name = line.starts_with("  ") && !line.starts_with("   ");
        line.split_whitespace().next().filter(|name| is_name && *name != "help")
    });
    names.map(str::to_owned).collect()
}

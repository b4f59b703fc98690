//! Runs the commands of `docs/tutorial.md`, and compares their output with the page.
//!
//! A command without output on the page runs once, and must succeed. One with output is repeated
//! until it prints those lines, so it must only read. One that ends in `&` runs in the background.

use std::path::Path;
use std::process::Stdio;

use anyhow::ensure;
use tokio::process::{Child, Command};

use super::session::{Session, free_port};
use crate::cluster::directory;
use crate::common::{PATIENCE, eventually};
use crate::process::PROGRAM;
use crate::turn;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

#[tokio::test]
async fn the_tutorial_prints_what_it_shows() {
    let _turn = turn::shared().await;
    let (directory, port) = (directory(), free_port());
    let session = Session::new(directory.path(), format!("127.0.0.1:{port}"));
    assert!(PAGE.contains("--port 7400"), "the test cannot move the cluster to free ports");
    let page = PAGE.replace("--port 7400", &format!("--port {port}"));

    let mut jobs = Vec::new();
    for (command, shown) in steps(&page) {
        if let Some(command) = command.strip_suffix(" &") {
            jobs.push(spawn(directory.path(), command));
        } else if shown.is_empty() {
            let said = session.unrecorded(command).await;
            assert_eq!(said.code, Some(0), "`{command}`: {}", said.err);
        } else {
            eventually(PATIENCE, async || {
                let said = session.unrecorded(command).await;
                let is_shown = |pattern: &str| said.out.lines().any(|line| fits(pattern, line));
                ensure!(shown.lines().all(is_shown), "`{command}` must print:\n{shown}\n{said:?}");
                Ok(())
            })
            .await;
        }
    }

    assert_eq!(jobs.len(), 2, "the tutorial ends with `kill %1 %2`");
    for job in &jobs {
        session.unrecorded(&format!("kill {}", job.id().unwrap())).await.exits(0);
    }
    for job in &mut jobs {
        tokio::time::timeout(PATIENCE, job.wait()).await.expect("a job did not stop").unwrap();
    }
}

/// Each command in the page's `console` blocks, with the output below it.
fn steps(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let blocks = page.split("```").filter_map(|part| part.strip_prefix("console"));
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    steps.map(|step| step.split_once('\n').unwrap_or((step, "")))
}

/// Starts a background job. Dropping it kills it, and the nodes of `coterie local` then exit too.
fn spawn(dir: &Path, command: &str) -> Child {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(format!("exec {command}")).current_dir(dir).stdin(Stdio::null());
    shell.env_clear().env("PATH", Path::new(PROGRAM).parent().unwrap());
    shell.kill_on_drop(true).spawn().unwrap()
}

/// Compares two lines, ignoring column widths. One `...` in the pattern stands for any text.
fn fits(pattern: &str, line: &str) -> bool {
    let squeeze = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (pattern, line) = (squeeze(pattern), squeeze(line));
    match pattern.split_once("...") {
        Some((start, end)) => line.starts_with(start) && line.ends_with(end),
        None => line == pattern,
    }
}

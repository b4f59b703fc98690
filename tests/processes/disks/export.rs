//! A finished export is durable.

use std::fs;
use std::process::Command;

use super::power::{Cut, Disk};
use crate::cluster::{Cluster, directory};
use crate::load::patient;
use crate::{process, turn};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_does_not_undo_a_finished_export() {
    let cluster = Cluster::plan(Some(turn::shared().await), 1).run().await;
    cluster.client(patient()).set("key", "value").await.unwrap();
    let root = directory();
    let dir = root.path().join("exports");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("old"), "old").unwrap();
    fs::write(dir.join("linked"), "old").unwrap();
    std::os::unix::fs::symlink(dir.join("linked"), root.path().join("link")).unwrap();
    let disk = Disk::new(&dir);
    for (path, file) in [("new", "new"), ("../exports/old", "old"), ("../link", "linked")] {
        let mut export = Command::new(process::PROGRAM);
        export.args([
            "export",
            path,
            "--format",
            "tsv",
            "--overwrite",
            "--addr",
            &cluster.address(0),
        ]);
        process::run(export, |it| it.current_dir(&dir).envs(disk.environment())).await.exits(0);
        disk.cut(Cut::All);
        let text = fs::read_to_string(dir.join(file)).expect(path);
        assert_eq!(text, "key\tvalue (escaped with \\)\nkey\tvalue\n", "{path}");
    }
}

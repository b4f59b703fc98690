//! Every place that names a build shows the same version and commit.

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::{Cluster, http_get};
use crate::common::{PATIENCE, eventually};
use crate::process::coterie;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_flag_status_and_the_console_show_the_version_and_the_commit() {
    let version = env!("CARGO_PKG_VERSION");
    let commit = Some(env!("COTERIE_BUILD_COMMIT")).filter(|commit| !commit.is_empty());
    let label = commit.map_or_else(|| version.to_owned(), |it| format!("{version} ({it})"));
    assert_eq!(coterie(&["--version"]).await.out, format!("coterie {label}\n"));

    let cluster = Cluster::start(3).await;
    let status = ["status", "--exit-when-healthy", "--addr", &cluster.addresses()[0]];
    let admin = cluster.place(1).admin;
    eventually(PATIENCE, async || {
        let (_, console) = http_get(admin, "/ui/api/state").await.unwrap();
        for text in [console, coterie(&status).await.exits(0).out] {
            ensure!(text.matches(&label).count() == 3, "{text}");
        }
        Ok(())
    })
    .await;

    let (_, served) = http_get(admin, "/cluster/status").await.unwrap();
    for json in [served, coterie(&[&status[..], &["-o", "json"]].concat()).await.out] {
        let json: Value = serde_json::from_str(&json).unwrap();
        let build = &json["members"][2]["build"];
        assert_eq!((build["version"].as_str(), build["commit"].as_str()), (Some(version), commit));
    }
}

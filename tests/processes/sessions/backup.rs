//! `backup` and `restore`.

use super::session::Session;
use crate::cluster::Cluster;

const FILTERS: &[(&str, &str)] = &[
    (r"(?m)^2> +(backup|verify|restore|checking the cluster): \d.*\n", ""),
    (r"\d{4}-\d\d-\d\dT[\d:]+Z", "[date]"),
    (r"\d{8}T\d{6}Z", "[date]"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_taken_verified_and_restored() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    for line in [
        "coterie set greeting hello",
        "coterie backup monday",
        "coterie backup monday",
        "coterie backup tuesday --hints-timeout 0s -o json",
        "coterie backup --verify monday",
        "coterie backup nightly --keep 1",
        "coterie backup nightly --keep 1",
        "coterie backup --verify nightly",
        "mv nightly/2* nightly/20260101T000000Z && : > nightly/20260101T000000Z/data-000001.bin",
        "cp -r monday nightly/20250101T000000Z && cp -r monday nightly/rescue",
        "coterie backup nightly --keep 2",
        "coterie backup nightly --list",
        "coterie backup nightly --list -o json | grep -e name -e state -e '\"cluster\"'",
        "coterie backup nightly --delete-before 20260101T000000Z",
        "coterie backup nightly --delete rescue,absent",
        "coterie backup nightly --delete rescue -o json",
        "coterie backup nightly --delete-before $(ls nightly | tail -1)",
        "coterie backup nightly --list --keep 1",
        "coterie backup s3://bucket/monday",
        "coterie backup -",
        "coterie restore host:monday",
        "coterie export '~/all.ndjson'",
        "coterie salvage data --to gs://bucket/rescue",
        "coterie set greeting goodbye",
        "coterie restore monday",
        "coterie restore monday --overwrite --skip-oversized",
        "coterie get greeting",
        "coterie delete greeting",
        "coterie restore monday",
        "coterie restore monday --prefix typo --missing-only",
        "coterie restore monday --prefix greet --missing-only --dry-run",
        "coterie restore monday --prefix greet --missing-only",
        "coterie restore monday --overwrite -o json",
        ": > tuesday/data-000001.bin",
        "coterie backup --verify tuesday -o json",
        "coterie restore tuesday -o json",
        "coterie restore .",
    ] {
        session.run(line).await;
    }
    cluster.assert_running();
    cluster.kill(0);
    session.note("the node is stopped");
    session.run("coterie backup wednesday").await;
    session.run("coterie restore monday").await;
    session.filtered_is("backup", FILTERS);
}

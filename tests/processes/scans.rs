//! Scans in key order, from the command line.

use crate::cluster::Cluster;
use crate::process::{Said, coterie};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_scans_page_through_keys_and_groups_in_order() {
    let cluster = Cluster::start_with(3, "partitions = 16\n").await;
    let (client, address) = (cluster.client_of(0), cluster.address(1));
    for name in ["k/3", "k/1", "k/10", "k/2", "l"] {
        client.set(name, "v").await.unwrap();
        client.registers().set(name, "v").await.unwrap();
    }
    for (group, sort) in [("g/b", "1"), ("g/a", "1"), ("g/a", "2")] {
        client.group(group).set(sort, "v").await.unwrap();
        client.registers().group(group).set(sort, "v").await.unwrap();
    }
    for command in [&["scan"][..], &["register", "scan"]] {
        let scan = async |words: &[&str]| -> Said {
            coterie(&[command, words, &["--addr", &address]].concat()).await
        };
        assert_eq!(scan(&["k/", "--keys"]).await.exits(0).out, "k/1\nk/10\nk/2\nk/3\n");
        let page = ["k/", "--keys", "--reverse", "--gt", "k/1", "--limit", "2"];
        let first = scan(&page).await.exits(0);
        assert_eq!(first.out, "k/3\nk/2\n");
        let token = first.err.split_whitespace().last().unwrap();
        let second = scan(&[&page[..], &["--page-token", token]].concat()).await.exits(0);
        assert_eq!((&*second.out, &*second.err), ("k/10\n", ""));
        let other = scan(&["k/", "--page-token", token]).await.exits(1);
        assert!(other.err.contains("another prefix, range or order"), "{}", other.err);
        assert_eq!(scan(&["--groups"]).await.exits(0).out, "g/a\ng/b\n");
        scan(&["k/", "--gte", "k/4"]).await.exits(3);
    }
    let sorted = ["register", "scan", "g/", "--sorted", "--keys", "--addr", &address];
    assert!(coterie(&sorted).await.exits(1).err.contains("--allow-torn"));
    let torn = coterie(&[&sorted[..], &["--allow-torn"]].concat()).await.exits(0);
    assert_eq!(torn.out, "g/a{g/a}1\ng/a{g/a}2\ng/b{g/b}1\n");
}

//! A tour of the client: single keys, causality, batches, scans.
//!
//! ```text
//! coterie local                        # in another terminal
//! cargo run --example tour             # or: cargo run --example tour -- HOST:PORT …
//! ```
//!
//! For `coterie local --secure`, first set the variables that it prints.

use anyhow::Context as _;
use coterie::client::{Client, ScanOptions, SetEntry, WriteOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut addresses: Vec<String> = std::env::args().skip(1).collect();
    if addresses.is_empty() {
        addresses.push("127.0.0.1:7400".to_owned());
    }
    let mut builder = Client::builder();
    if let Some(path) = std::env::var_os("COTERIE_CA_FILE") {
        builder = builder.ca_file(path);
    }
    if let Some(path) = std::env::var_os("COTERIE_TOKEN_FILE") {
        builder = builder.token_file(path);
    }
    // One address is enough: the client learns the others.
    tour(&builder.connect(addresses)?).await
}

/// All of it, on any cluster.
///
/// # Errors
/// If a call fails, or an answer is not what it should be.
pub async fn tour(client: &Client) -> anyhow::Result<()> {
    single_keys(client).await.context("single keys")?;
    shopping_cart(client).await.context("the shopping cart")?;
    many_keys(client).await.context("many keys")
}

async fn single_keys(client: &Client) -> anyhow::Result<()> {
    let written = client.set("tour/greeting", "hello").await?;
    println!("written to {}", written.receipt.homes.join(" and "));
    let got =
        client.get("tour/greeting").await?.context("the key was not found after it was written")?;
    println!("read: {}", String::from_utf8_lossy(&got.value));
    client.delete("tour/greeting").await?;
    anyhow::ensure!(
        client.get("tour/greeting").await?.is_none(),
        "the key still exists after it was deleted"
    );
    Ok(())
}

/// Two writers change a cart at the same time. Both changes are kept as siblings, and a read reports
/// the conflict until a write merges them. The sloppy quorum keeps the cart writable without a majority.
async fn shopping_cart(client: &Client) -> anyhow::Result<()> {
    client.set("tour/cart", "apples").await?;
    let seen =
        client.get("tour/cart").await?.context("the key was not found after it was written")?;
    let after = |context| WriteOptions { context, sloppy: Some(true), ..WriteOptions::default() };
    client.set_with("tour/cart", "apples, pears", &after(seen.context.clone())).await?;
    client.set_with("tour/cart", "apples, plums", &after(seen.context)).await?;

    let error = client.get("tour/cart").await.err().context("the read hid an update")?;
    let Some(conflict) = error.conflict() else { return Err(error.into()) };
    let count = conflict.siblings.len();
    anyhow::ensure!(count == 2, "expected 2 concurrent values, found {count}");
    let mut things: Vec<String> = conflict
        .siblings
        .iter()
        .flat_map(|sibling| {
            let text = String::from_utf8_lossy(&sibling.value).into_owned();
            text.split(", ").map(str::to_owned).collect::<Vec<_>>()
        })
        .collect();
    things.sort();
    things.dedup();
    client.set_with("tour/cart", things.join(", "), &after(conflict.context.clone())).await?;

    let settled =
        client.get("tour/cart").await?.context("the key was not found after it was written")?;
    anyhow::ensure!(settled.siblings == 0, "the cart still has siblings after the merge");
    println!("merged cart: {}", String::from_utf8_lossy(&settled.value));
    Ok(())
}

/// Batches and scans. Each key of a batch succeeds or fails by itself.
async fn many_keys(client: &Client) -> anyhow::Result<()> {
    let entries =
        (0..1000).map(|i| SetEntry::set(format!("tour/user/{i:03}"), format!("user {i}")));
    for written in client.set_many(entries).await {
        written?;
    }
    let some = ["tour/user/007", "tour/user/042", "tour/nobody"];
    for (key, got) in some.iter().zip(client.get_many(some).await) {
        match got? {
            Some(got) => println!("{key}: {}", String::from_utf8_lossy(&got.value)),
            None => println!("{key}: not found"),
        }
    }
    let options = ScanOptions { prefix: "tour/user/".into(), ..ScanOptions::default() };
    let (mut scan, mut keys) = (client.scan(options), 0);
    while let Some(page) = scan.next().await? {
        keys += page.entries.len();
    }
    anyhow::ensure!(keys == 1000, "the scan returned {keys} keys");
    println!("the scan returned {keys} keys");
    Ok(())
}

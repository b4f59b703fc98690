//! Reading every acknowledged write back, from each node.

use std::time::Duration;

use coterie_client::{Client, Consistency, Options, ReadOptions};
use futures_util::StreamExt as _;

use super::mixed::WRITERS;
use super::story::Story;
use crate::harness::load::concurrently;
use crate::harness::verdict::{Checker, Histories, WriteVerdict};

/// A read of one key from one node may take this long, retries included.
const READ_WITHIN: Duration = Duration::from_secs(10);
/// How often a key is read from a single replica before it counts as not there: the background
/// repair that a read has started may still be on its way.
const LOCAL_TRIES: u32 = 5;
/// The pause between these.
const LOCAL_PAUSE: Duration = Duration::from_millis(200);

/// Reads all keys from each of `addresses` and judges the answers.
///
/// # Errors
/// If a client cannot be made.
pub async fn verify(
    histories: &Histories,
    addresses: &[String],
    story: &Story,
) -> anyhow::Result<WriteVerdict> {
    let clients = addresses.iter().map(|address| bound_to(address, Consistency::Quorum));
    let clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
    let reads = clients.iter().enumerate().map(|(node, client)| {
        let read = move |key| async move { (node, key, read(client, key).await.ok()) };
        concurrently(
            (WRITERS / addresses.len()).max(1),
            histories.keys().map(Vec::as_slice).map(read),
        )
    });
    let mut answers = futures_util::stream::select_all(reads).enumerate();
    let total = (histories.len() * addresses.len()) as u64;
    let bar = story.bar("verify through each node", Some(total), "reads");
    let mut checker = Checker::new(histories);
    while let Some((done, (node, key, values))) = answers.next().await {
        checker.answer(node, key, values.as_deref());
        if done % 64 == 0 {
            bar.set(done as u64);
        }
    }
    story.bar_done();
    Ok(checker.finish())
}

/// The hashes of all values that a node shows.
async fn read(client: &Client, key: &[u8]) -> Result<Vec<u64>, coterie_client::Error> {
    let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
    let reading = client.get_with(key.to_vec(), &all).await?;
    let hash = |value: &[u8]| xxhash_rust::xxh3::xxh3_64(value);
    let mut values: Vec<u64> = reading.all.iter().map(|sibling| hash(&sibling.value)).collect();
    if values.is_empty() {
        values.extend(reading.value.iter().map(|value| hash(value)));
    }
    Ok(values)
}

/// How many of `keys` a node answers correctly when it asks no more than one replica, itself if it
/// is a replica. This shows what hinted handoff or read repair has brought to it.
///
/// # Errors
/// If a client cannot be made.
pub async fn held_alone(
    histories: &Histories,
    keys: Vec<Vec<u8>>,
    address: &str,
    story: &Story,
) -> anyhow::Result<u64> {
    let client = bound_to(address, Consistency::One)?;
    let bar = story.bar("verify at ONE", Some(keys.len() as u64), "reads");
    let reads = keys.iter().map(|key| is_held(&client, key, histories));
    let (mut answers, mut held) = (concurrently(WRITERS, reads).enumerate(), 0);
    while let Some((done, correct)) = answers.next().await {
        held += u64::from(correct);
        bar.set(done as u64);
    }
    story.bar_done();
    Ok(held)
}

async fn is_held(client: &Client, key: &[u8], histories: &Histories) -> bool {
    for tried in 0..LOCAL_TRIES {
        if tried > 0 {
            tokio::time::sleep(LOCAL_PAUSE).await;
        }
        if let (Ok(values), Some(history)) = (read(client, key).await, histories.get(key))
            && history.judge(&values) == crate::harness::verdict::Finding::Held
        {
            return true;
        }
    }
    false
}

/// What each node says of a key, for the report of a loss.
pub async fn testimony(key: &[u8], histories: &Histories, addresses: &[String]) -> Vec<String> {
    let mut said = Vec::new();
    for (node, address) in addresses.iter().enumerate() {
        let Ok(client) = bound_to(address, Consistency::Quorum) else { continue };
        let shown = match read(&client, key).await {
            Err(error) => format!("fails: {error}"),
            Ok(values) if values.is_empty() => "returns no value".to_owned(),
            Ok(values) => {
                let name = |value: &u64| name_of(histories, key, *value);
                let names: Vec<String> = values.iter().map(name).collect();
                format!("returns {}", names.join(" and "))
            }
        };
        said.push(format!("node-{node} {shown}"));
    }
    said
}

fn name_of(histories: &Histories, key: &[u8], value: u64) -> String {
    let attempts = histories.get(key).map_or_default(crate::harness::verdict::History::attempts);
    match attempts.iter().position(|attempt| attempt.value == value) {
        Some(at) => format!("write #{at} ({:?})", attempts[at].fate).to_lowercase(),
        None => "a value that was never written".to_owned(),
    }
}

/// A client that asks one node only, again and again if need be.
fn bound_to(address: &str, consistency: Consistency) -> anyhow::Result<Client> {
    let options = Options {
        timeout: READ_WITHIN,
        attempts: 6,
        consistency,
        channels_per_node: 1,
        pinned: true,
        ..Options::default()
    };
    Ok(Client::connect([address], options)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::fake::FakeCluster;
    use crate::harness::verdict::{Attempt, Fate, History};

    #[tokio::test]
    async fn a_store_that_loses_a_key_is_caught_and_each_node_is_heard() {
        let fake = FakeCluster::start(2).await;
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let mut histories = Histories::new();
        for number in 0..50u8 {
            let (key, value) = (vec![b'k', number], vec![b'v', number]);
            client.set(key.clone(), value.clone()).await.unwrap();
            let mut history = History::default();
            let value = xxhash_rust::xxh3::xxh3_64(&value);
            let dot = String::new();
            history.push(Attempt { value, fate: Fate::Acknowledged, dot, at_ms: 0 });
            histories.insert(key, history);
        }
        let story = Story::begin(crate::support::term::Output::Text);
        let verdict = verify(&histories, &fake.addresses(), &story).await.unwrap();
        assert!(verdict.is_clean());
        assert_eq!(verdict.reads, 100);
        let keys: Vec<_> = histories.keys().cloned().collect();
        let address = &fake.addresses()[0];
        assert_eq!(held_alone(&histories, keys, address, &story).await.unwrap(), 50);

        fake.lose(&[b'k', 7]).unwrap();
        let verdict = verify(&histories, &fake.addresses(), &story).await.unwrap();
        assert_eq!(verdict.lost.keys().collect::<Vec<_>>(), [&vec![b'k', 7]]);
        assert_eq!(verdict.lost[&vec![b'k', 7]].len(), 2);
        let said = testimony(&[b'k', 7], &histories, &fake.addresses()).await;
        assert_eq!(said, ["node-0 returns no value", "node-1 returns no value"]);
    }
}

//! Sends a request to the given addresses until one node answers.

use std::any::Any;
use std::future::Future;
use std::time::Duration;

use coterie_client::{Client, Error, ErrorKind, Options};
use coterie_proto::{
    CanRestartRequest, CanRestartResponse, ClusterHealth, ClusterView, CollectRequest,
};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::args::Target;
use super::exit::{Coded, Exit};

/// A node that does not answer within this is told as not answering.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Where any node will do, the next one is asked as well after this: one that hangs costs no more.
const NEXT_AFTER: Duration = Duration::from_millis(500);

/// A client that gives up soon.
///
/// # Errors
/// If the addresses are none.
pub fn client(target: &Target) -> anyhow::Result<Client> {
    target.client(impatient())
}

/// Options for a client that gives up soon. It is pinned, so that an answer always comes from the node that was asked.
pub fn impatient() -> Options {
    Options { timeout: ANSWER_WITHIN, pinned: true, ..Options::default() }
}

/// The verdict on the cluster.
///
/// # Errors
/// If no node answers.
pub(crate) async fn health(client: &Client) -> anyhow::Result<ClusterHealth> {
    let ask = |client: Client, address: String| async move { client.health(&address).await };
    ask_any(client, ask).await
}

/// Whether a node or a zone can be stopped now.
///
/// # Errors
/// If no node answers.
pub(crate) async fn can_stop(
    client: &Client,
    request: CanRestartRequest,
) -> anyhow::Result<CanRestartResponse> {
    let ask = |client: Client, address: String| {
        let request = request.clone();
        async move {
            client
                .ask_cluster(&address, request, async |mut it, request| {
                    it.can_restart(request).await
                })
                .await
        }
    };
    ask_any(client, ask).await
}

/// The report of every node.
///
/// # Errors
/// If no node answers.
pub(crate) async fn collect(
    client: &Client,
    request: CollectRequest,
) -> anyhow::Result<ClusterView> {
    let ask = |client: Client, address: String| {
        let request = request.clone();
        async move { client.collect(&address, request).await }
    };
    ask_any(client, ask).await
}

/// The answer of the first node that gives one. They are asked in their order, each as soon as the
/// one before it has failed or is slow.
///
/// # Errors
/// If none does: the most telling error. A refusal of the request is returned as it is, and not as unavailability.
pub async fn ask_any<T, Called>(
    client: &Client,
    ask: impl Fn(Client, String) -> Called,
) -> anyhow::Result<T>
where
    T: Send + 'static,
    Called: Future<Output = Result<T, Error>> + Send + 'static,
{
    let ask = |client, address| {
        ask(client, address).map(|answer| Ok(Box::new(answer?) as Answer)).boxed()
    };
    let answer = Box::pin(first_answer(client, &ask)).await?;
    Ok(*answer.downcast().expect("it is the answer of `ask`"))
}

type Answer = Box<dyn Any + Send>;

/// The body of [`ask_any`], which compiles once for all types of answers.
async fn first_answer(
    client: &Client,
    ask: &dyn Fn(Client, String) -> BoxFuture<'static, Result<Answer, Error>>,
) -> anyhow::Result<Answer> {
    let addresses = client.addresses();
    let (mut asking, mut told) = (JoinSet::new(), None);
    let mut left = addresses.iter();
    loop {
        let next = left.next();
        if let Some(address) = next {
            asking.spawn(ask(client.clone(), address.clone()));
        }
        let answered = match next {
            Some(_) => timeout(NEXT_AFTER, asking.join_next()).await.unwrap_or_default(),
            None => asking.join_next().await,
        };
        match answered {
            Some(Ok(Ok(answer))) => return Ok(answer),
            Some(Ok(Err(error))) => told = Some(error.or_more_telling(told)),
            None if next.is_none() => break,
            // It is slow, or its task has failed.
            Some(Err(_)) | None => {}
        }
    }
    if let Some(error) = told.take_if(|error| is_refused(error)) {
        return Err(error.into());
    }
    let places = addresses.join(", ");
    let what = match &told {
        Some(error) if error.is_an_answer() => "could serve the request at",
        Some(error) if error.is_tls_failure() => "could be reached over TLS at",
        Some(_) | None => "responded at",
    };
    let message = format!("no node {what} {places}");
    Err(Coded { exit: Exit::Degraded, message, source: told.map(Into::into) }.into())
}

/// Whether it is the question that is at fault, and no node.
fn is_refused(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Refused | ErrorKind::Invalid)
}

//! Walking all keys.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::Consistency;
use coterie_proto as proto;
use coterie_proto::kv_client::KvClient;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status, Streaming};

use super::call::{waits_out, within};
use super::error::Error;
use super::follow;
use super::handle::Client;
use super::nodes::{Node, pause_before_attempt};
use super::partial::{Gaps, Partial};
use super::results::fill_value;
use super::stub::RpcClient as _;
use super::throttle::Overload as _;
use super::trace::Attempt;
use super::transport::silent;

/// What a walk shows, and where it starts.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the fields of the request")]
pub struct ScanOptions {
    /// Only keys that start with this.
    pub prefix: Bytes,
    /// Return keys in order also without a prefix, within bounds or in reverse.
    pub key_order: Option<KeyOrder>,
    /// End after this many entries, in key order; 0 means no limit. [`Scan::page_token`] then continues the scan.
    pub limit: u32,
    /// Return the keys partition by partition, which is several times faster for very many.
    pub unsorted: bool,
    /// R of each key; unset: as the client's options say.
    pub consistency: Option<Consistency>,
    /// Go on behind an earlier page of a walk with the same prefix.
    pub page_token: Bytes,
    /// Fill `all` of each entry, and report no conflict.
    pub all_siblings: bool,
    /// Return the latest value of a key in conflict, which hides the other updates.
    pub latest: bool,
    /// Leave out the writes without a context that a later one has won over, as a copy must.
    pub skip_overruled: bool,
    /// Fill `context` of each entry.
    pub contexts: bool,
    /// Leave out values.
    pub keys_only: bool,
    /// A page must come within this; unset: as the client's options say.
    pub timeout: Option<Duration>,
}

/// The bounds and the direction of a scan in key order.
pub type KeyOrder = proto::KeyOrder;

/// A key or an [item](Entry::item) that was found.
///
/// Check `conflict` first: if it is set, `value` is empty. Siblings over 1 MiB are `omitted` from it, so
/// read such a key with [`Client::get`].
pub type Entry = proto::ScanEntry;

/// Some keys, and how far the walk has come.
pub type ScanPage = proto::ScanResponse;

/// A walk under way. It holds no more than one page, and asks for the next only when it is wanted.
#[derive(Debug)]
pub struct Scan {
    client: Client,
    options: ScanOptions,
    stream: Option<(Arc<Node>, Streaming<ScanPage>)>,
    /// The version of the credentials that opened the stream.
    credentials: u64,
    /// The failures since the scan last made progress. `stalled` is when the wait for progress began.
    failures: u32,
    stalled: Option<Instant>,
    ended: bool,
    /// If set, the scan skips what too few replicas can serve, and this collects those gaps. See `allow_partial`.
    partial: Option<Partial>,
}

impl Client {
    /// Lists keys. With a prefix, a limit or a [`KeyOrder`], they come in key order, and otherwise partition by
    /// partition. A scan that loses its node continues on another.
    #[must_use]
    pub fn scan(&self, options: ScanOptions) -> Scan {
        Scan {
            client: self.clone(),
            options,
            stream: None,
            credentials: 0,
            failures: 0,
            stalled: None,
            ended: false,
            partial: None,
        }
    }
}

impl Scan {
    /// The next page; none at the end. A page may be empty and yet tell of progress.
    ///
    /// After an error the walk can be asked again: it goes on where it was.
    ///
    /// # Errors
    /// See [`Error`]; only once every attempt has failed, or the time for a page is over.
    pub async fn next(&mut self) -> Result<Option<ScanPage>, Error> {
        let Some(throttle) = self.client.throttle.clone() else { return self.next_page().await };
        loop {
            // The node sets the pace of a stream, so a scan takes only one byte of the throttle's window.
            let (permit, position) = (throttle.admit(1).await, self.options.page_token.clone());
            match self.next_page().await {
                Err(error) if error.is_overload() => permit.back_off(error).await?,
                result => {
                    permit.count_successes(usize::from(self.options.page_token != position));
                    return result;
                }
            }
        }
    }

    async fn next_page(&mut self) -> Result<Option<ScanPage>, Error> {
        if self.ended {
            return Ok(None);
        }
        let shared = self.client.shared.clone();
        let all = shared.nodes.all();
        shared.nodes.choose_cluster(&all, &shared.options, within(self.limit())).await?;
        let (mut tried, mut told) = (Vec::new(), None);
        let stalled = *self.stalled.get_or_insert_with(Instant::now);
        loop {
            let node = match &self.stream {
                Some((node, _)) => node.clone(),
                None => {
                    self.credentials = shared.nodes.dialer.version();
                    tried.push(shared.pick(&all, &tried));
                    all[tried[tried.len() - 1]].clone()
                }
            };
            let error = match self.page_from(&node).await {
                Ok(page) => {
                    follow::look_around(&shared);
                    self.advance(&page);
                    return Ok(Some(page));
                }
                Err(error) => error,
            };
            self.stream = None;
            // A node that has turned the scan away uses up no attempt, as long as other nodes have not been asked.
            let counts = tried.len() >= all.len() || !error.was_turned_away();
            self.failures += u32::from(counts);
            node.note_error(&error);
            if error.blames_the_node() {
                shared.nodes.failed(&node, &error);
                shared.follow.hurry(shared.nodes.now());
            }
            let settled = !error.worth_another_node()
                && !shared.nodes.dialer.was_outdated(self.credentials, &error);
            let error = if settled { error } else { error.or_more_telling(told.take()) };
            let is_spent =
                self.failures >= shared.options.attempts && !waits_out(&error, &shared.options);
            let given_up = is_spent || stalled.elapsed() >= self.limit();
            if given_up || settled || self.client.leaves_to_throttle(&error, tried.len()) {
                (self.failures, self.stalled) = (0, None);
                return Err(error);
            }
            told = Some(error);
            tokio::time::sleep(pause_before_attempt(all.len(), tried.len())).await;
        }
    }

    /// Where the walk is: give it to [`ScanOptions::page_token`] to go on from here.
    #[must_use]
    pub fn page_token(&self) -> &Bytes {
        &self.options.page_token
    }

    /// Makes the scan settle for the replicas that answer, and skip partitions that have none. Call
    /// it before the first page. The result grows with each page.
    pub(crate) fn allow_partial(&mut self) -> Arc<Mutex<Gaps>> {
        self.partial.get_or_insert_default().gaps.clone()
    }

    fn advance(&mut self, page: &ScanPage) {
        self.ended =
            page.page_token.is_empty() || spend(&mut self.options.limit, page.entries.len());
        if page.page_token != self.options.page_token {
            self.options.page_token = page.page_token.clone();
            (self.failures, self.stalled) = (0, None);
        }
    }

    /// The time within which a page must come. It is unrelated to `ScanOptions::limit`, which counts entries.
    fn limit(&self) -> Duration {
        self.options.timeout.unwrap_or(self.client.shared.options.timeout)
    }

    async fn page_from(&mut self, node: &Arc<Node>) -> Result<ScanPage, Error> {
        let limit = self.limit();
        let until = within(limit);
        let page = async {
            let stream = match &mut self.stream {
                Some((_, stream)) => stream,
                absent => {
                    let message = proto::ScanRequest {
                        prefix: self.options.prefix.clone(),
                        consistency: self.client.consistency(self.options.consistency),
                        page_token: self.options.page_token.clone(),
                        all_siblings: self.options.all_siblings,
                        omit_value: self.options.all_siblings,
                        latest: self.options.latest,
                        skip_overruled: self.options.skip_overruled,
                        contexts: self.options.contexts,
                        keys_only: self.options.keys_only,
                        key_order: self.options.key_order.clone(),
                        limit: self.options.limit,
                        unsorted: self.options.unsorted,
                    };
                    let mut request = Request::new(message);
                    node.expect(request.metadata_mut());
                    if self.partial.is_some() {
                        Partial::request(request.metadata_mut());
                    }
                    let attempt = Attempt::begin("coterie.v1.Kv/Scan", &node.address);
                    attempt.tell(request.metadata_mut());
                    let answer = KvClient::on(node.channel()).scan(request).await;
                    attempt.end(&answer);
                    let answer = answer?;
                    node.cluster.learn(answer.metadata());
                    if self.partial.is_some() {
                        Partial::check_response(answer.metadata())?;
                    }
                    &mut absent.insert((node.clone(), answer.into_inner())).1
                }
            };
            // The last page says that it is the last.
            let mut page = stream
                .message()
                .await?
                .ok_or_else(|| Status::unavailable("the scan ended before its last page"))?;
            // The node has wrapped the token in a list of gaps. This unwraps it, before `advance` judges by it.
            if let Some(partial) = &self.partial {
                partial.on_page(&mut page.page_token, page.partitions_total)?;
            }
            page.entries.iter_mut().for_each(|it| fill_value(&mut it.value, &it.all));
            Ok(page)
        };
        let page = timeout_at(until, page).await.unwrap_or_else(|_| Err(silent(limit)));
        if page.is_ok() {
            node.answered();
        }
        page.map_err(|status| Error::from_status(status, &node.address, false))
    }
}

/// Takes the entries of a page off a scan's limit, if it has one. Returns whether that ends the scan.
pub(super) fn spend(limit: &mut u32, entries: usize) -> bool {
    let has_limit = *limit > 0;
    *limit = limit.saturating_sub(u32::try_from(entries).unwrap_or(u32::MAX));
    has_limit && *limit == 0
}

//! Streams over keys, fields and members.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_core::Stream;
use rondache_protocol::resp::value::Value;
use tokio::time::sleep;

use crate::{
    Bytes, Client, Cmd, ToArg,
    call::reply_to_result,
    conn::{Outcome, Payload, refusal_error, request_error},
    convert::{ConvertError, FromValue},
    error::ClientError,
    policy::Backoff,
    request::bytes_of,
    topology::NodeLink,
};

/// A stream over keys, fields or members. It returns everything that exists during the whole scan, possibly more than
/// once. What is added or removed during the scan may be missing.
///
/// A page that cannot be read is requested again until the client's deadline. If that fails, the error is the last item
/// of the stream.
#[must_use = "a walk does nothing unless it is polled"]
pub struct Scan<T> {
    found: VecDeque<T>,
    state: State<T>,
}

/// A running request for a page. It returns the scan's state and the page.
type PageFuture<T> = Pin<Box<dyn Future<Output = (Box<ScanCursor>, Result<Vec<T>, ClientError>)> + Send>>;

enum State<T> {
    Idle(Box<ScanCursor>),
    Running(PageFuture<T>),
    Done,
}

/// The state of a scan.
struct ScanCursor {
    client: Client,
    name: &'static str,
    key: Option<Vec<u8>>,
    options: Vec<Vec<u8>>,
    cursor: Bytes,
    /// The nodes that are scanned.
    nodes: NodesToScan,
    ended: bool,
}

enum NodesToScan {
    /// Not decided yet, because the topology may be unknown.
    Unknown,
    /// Any node can scan everything.
    Any,
    /// Each node scans only its own keys. Contains the remaining nodes, the current one first.
    Each(VecDeque<Arc<NodeLink>>),
}

/// The wait before a page is requested again.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(500) };

impl Client {
    /// Returns the keys on all nodes that match `pattern` (`*` for all). `count` is roughly how many keys a node checks
    /// per request.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// use tokio_stream::StreamExt;
    ///
    /// client.mset([("user:1", "Ann"), ("user:2", "Ben"), ("other", "x")]).await?;
    /// let mut keys: Vec<String> = client.scan("user:*", 100).collect::<Result<_, _>>().await?;
    /// keys.sort();
    /// assert_eq!(keys, ["user:1", "user:2"]);
    /// # Ok(()) }
    /// ```
    pub fn scan<T: FromValue>(&self, pattern: impl ToArg, count: u64) -> Scan<T> {
        self.start_scan("SCAN", None, pattern, count, NodesToScan::Unknown)
    }

    /// Like [`scan`](Self::scan), but only returns keys of one type. `key_type` is one of the names that
    /// [`key_type`](Self::key_type) returns.
    pub fn scan_type<T: FromValue>(&self, key_type: &str, pattern: impl ToArg, count: u64) -> Scan<T> {
        let mut scan = self.scan(pattern, count);
        if let State::Idle(walk) = &mut scan.state {
            walk.options.extend([b"TYPE".to_vec(), key_type.into()]);
        }
        scan
    }

    /// Returns the fields of a hash that match `pattern`, with their values. `T` is a pair.
    pub fn hscan<T: FromValue>(&self, key: impl ToArg, pattern: impl ToArg, count: u64) -> Scan<T> {
        self.start_scan("HSCAN", Some(bytes_of(key)), pattern, count, NodesToScan::Any)
    }

    /// Returns the members of a set that match `pattern`.
    pub fn sscan<T: FromValue>(&self, key: impl ToArg, pattern: impl ToArg, count: u64) -> Scan<T> {
        self.start_scan("SSCAN", Some(bytes_of(key)), pattern, count, NodesToScan::Any)
    }

    /// Returns the members of a sorted set that match `pattern`, with their scores. `T` is a pair.
    pub fn zscan<T: FromValue>(&self, key: impl ToArg, pattern: impl ToArg, count: u64) -> Scan<T> {
        self.start_scan("ZSCAN", Some(bytes_of(key)), pattern, count, NodesToScan::Any)
    }

    fn start_scan<T>(
        &self,
        name: &'static str,
        key: Option<Vec<u8>>,
        pattern: impl ToArg,
        count: u64,
        nodes: NodesToScan,
    ) -> Scan<T> {
        let pattern = bytes_of(pattern);
        let mut options = Vec::new();
        if pattern != b"*" {
            options.extend([b"MATCH".to_vec(), pattern]);
        }
        options.extend([b"COUNT".to_vec(), bytes_of(count.max(1))]);

        let cursor = Bytes::from_static(b"0");
        let walk = ScanCursor { client: self.clone(), name, key, options, cursor, nodes, ended: false };
        Scan { found: VecDeque::new(), state: State::Idle(Box::new(walk)) }
    }
}

impl ScanCursor {
    async fn next_page<T: FromValue>(&mut self) -> Result<Vec<T>, ClientError> {
        let until = Instant::now() + self.client.deadline;
        let mut failures = 0;
        let reply = loop {
            match self.request_page().await {
                Ok(reply) => break reply,
                Err(error) if is_retryable(&error) && Instant::now() < until => {
                    sleep(BACKOFF.delay(failures, &mut fastrand::Rng::new())).await;
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
        };

        let Value::Array(parts) = reply else {
            return Err(ConvertError::new("page of a walk", &reply).into());
        };
        let [cursor, found] =
            <[Value; 2]>::try_from(parts).map_err(|parts| ConvertError::new("page of a walk", &Value::Array(parts)))?;

        self.cursor = Bytes::from_value(cursor)?;
        if &self.cursor[..] == b"0" {
            self.ended = match &mut self.nodes {
                NodesToScan::Unknown | NodesToScan::Any => true,
                NodesToScan::Each(nodes) => {
                    nodes.pop_front();
                    nodes.is_empty()
                }
            };
        }
        Ok(Vec::from_value(found)?)
    }

    /// Requests the page at the cursor.
    async fn request_page(&mut self) -> Result<Value, ClientError> {
        let cmd = Cmd::new(self.name).optional(self.key.as_ref()).arg(&self.cursor).args(&self.options);
        let inner = &self.client.inner;
        let limit = self.client.deadline;
        let until = Instant::now() + limit;

        if matches!(self.nodes, NodesToScan::Unknown) {
            inner.wait_until_ready(until).await?;
            let topology = inner.topology();
            // A Rondache node scans the whole cluster. Other nodes scan only their own keys.
            let own_keys_only = topology.is_cluster && !topology.entry_nodes_forward;
            self.nodes = if own_keys_only { NodesToScan::Each(topology.all_owners().into()) } else { NodesToScan::Any };
        }

        let NodesToScan::Each(nodes) = &self.nodes else {
            return self.client.cmd(cmd).await;
        };
        let Some(node) = nodes.front() else {
            // No slot has an owner, so there are no keys.
            return Ok(Value::Array(vec![Value::Bulk(Bytes::from_static(b"0")), Value::Array(Vec::new())]));
        };

        match inner.send(node, Payload::One(&cmd), until).await {
            Ok(Outcome::One(value)) => reply_to_result(value),
            Ok(Outcome::Many(_)) => Err(ClientError::Closed),
            Ok(Outcome::Failed(failure)) => Err(request_error(&node.name(), &failure, limit)),
            Err(refusal) => Err(refusal_error(&node.name(), refusal)),
        }
    }
}

/// Whether the page can be requested again. A scan only reads, so repeating is always safe.
fn is_retryable(error: &ClientError) -> bool {
    error.is_retry_safe() || error.may_have_executed() && !matches!(error, ClientError::Convert(_))
}

impl<T: FromValue + Send + 'static> Scan<T> {
    /// Returns the next key, field or member, or `None` at the end. An alternative to the [`Stream`] interface.
    pub async fn next_item(&mut self) -> Option<Result<T, ClientError>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

// The future is boxed, and the found items are never pinned.
impl<T> Unpin for Scan<T> {}

impl<T: FromValue + Send + 'static> Stream for Scan<T> {
    type Item = Result<T, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Poll::Ready(Some(Ok(found)));
            }

            match std::mem::replace(&mut self.state, State::Done) {
                State::Done => return Poll::Ready(None),
                State::Idle(walk) if walk.ended => return Poll::Ready(None),
                State::Idle(mut walk) => {
                    self.state = State::Running(Box::pin(async move {
                        let page = walk.next_page().await;
                        (walk, page)
                    }));
                }
                State::Running(mut running) => match running.as_mut().poll(cx) {
                    Poll::Pending => {
                        self.state = State::Running(running);
                        return Poll::Pending;
                    }
                    // The scan ends after an error.
                    Poll::Ready((_, Err(error))) => return Poll::Ready(Some(Err(error))),
                    Poll::Ready((walk, Ok(found))) => {
                        self.state = State::Idle(walk);
                        self.found.extend(found);
                    }
                },
            }
        }
    }
}

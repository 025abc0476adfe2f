//! Tests of the `tracing` spans.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use rondache_client::{
    Cmd,
    cache::{Cache, Table},
    cmd,
};
use tracing::{
    Dispatch, Level, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
    subscriber::DefaultGuard,
};
use tracing_subscriber::{
    Layer, Registry,
    filter::LevelFilter,
    layer::{Context, SubscriberExt as _},
    registry::LookupSpan,
};

use crate::{
    mock::node::{MockAction, MockNode, is_command, listen, single_owner_slots_reply},
    tables::wait_until,
};

/// The name and the fields of a span that has ended.
#[derive(Clone, Debug, Default)]
struct RecordedSpan {
    name: &'static str,
    fields: BTreeMap<&'static str, String>,
}

impl RecordedSpan {
    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }
}

impl Visit for RecordedSpan {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.fields.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.insert(field.name(), value.to_owned());
    }
}

/// Collects the client's spans when they end.
#[derive(Clone, Default)]
struct SpanCollector(Arc<Mutex<Vec<RecordedSpan>>>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanCollector {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut begun = RecordedSpan { name: attributes.metadata().name(), ..RecordedSpan::default() };
        attributes.record(&mut begun);
        context.span(id).expect("a new span").extensions_mut().insert(begun);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let span = context.span(id).expect("a span");
        if let Some(open) = span.extensions_mut().get_mut::<RecordedSpan>() {
            values.record(open);
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let span = context.span(&id).expect("a span");
        if span.metadata().target().starts_with("rondache_client") {
            self.0.lock().extend(span.extensions().get::<RecordedSpan>().cloned());
        }
    }
}

impl SpanCollector {
    /// Installs the collector as the `tracing` subscriber of this thread, in which the test's calls run.
    fn install(level: Level) -> (Self, DefaultGuard) {
        // While there is only one subscriber, `tracing` lets the first thread that reaches a span decide for all
        // threads whether it is enabled. That may be the thread of another test.
        static SECOND_SUBSCRIBER: OnceLock<Dispatch> = OnceLock::new();
        SECOND_SUBSCRIBER.get_or_init(|| Dispatch::new(Registry::default().with(LevelFilter::OFF)));

        let spans = Self::default();
        let filtered = spans.clone().with_filter(LevelFilter::from_level(level));
        let guard = tracing::subscriber::set_default(Registry::default().with(filtered));
        (spans, guard)
    }

    fn take(&self) -> Vec<RecordedSpan> {
        std::mem::take(&mut *self.0.lock())
    }

    /// Returns the only span that has ended.
    fn take_single_span(&self) -> RecordedSpan {
        let mut spans = self.take();
        assert_eq!(spans.len(), 1, "{spans:?}");
        spans.remove(0)
    }
}

/// Starts a node with fixed replies to SET, HSET, INCR (an error), MULTI and EXEC. It never replies to BLPOP.
async fn start_mock_node() -> MockNode {
    MockNode::start(|words| match words[0].as_str() {
        "SET" | "MULTI" => MockAction::reply("+OK\r\n"),
        "HSET" => MockAction::reply(":1\r\n"),
        "INCR" => MockAction::reply("-ERR value is not an integer or out of range\r\n"),
        "EXEC" => MockAction::reply("*1\r\n+OK\r\n"),
        _ => MockAction::Ignore,
    })
    .await
}

#[tokio::test]
async fn a_call_is_a_span_with_command_family_node_attempts_and_outcome() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    client.hset("a secret key", "field", "a secret value").await.expect("HSET");
    let span = spans.take_single_span();
    assert_eq!((span.name, span.field("command"), span.field("family")), ("call", "HSET", "hash"));
    assert_eq!((span.field("attempts"), span.field("outcome")), ("1", "ok"));
    assert_eq!(span.field("node"), node.addr.to_string());
    assert!(!format!("{span:?}").contains("secret"), "{span:?}");
}

#[tokio::test]
async fn spans_have_the_attributes_of_opentelemetry() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);

    client.incr("k").await.expect_err("no number");
    let span = spans.take_single_span();
    let fields = [
        ("otel.name", "INCR"),
        ("otel.kind", "client"),
        ("otel.status_code", "ERROR"),
        ("db.system.name", "redis"),
        ("db.namespace", "0"),
        ("db.operation.name", "INCR"),
        ("db.response.status_code", "ERR"),
        ("error.type", "ERR"),
        ("server.address", "127.0.0.1"),
        ("server.port", &node.addr.port().to_string()),
    ];
    for (name, value) in fields {
        assert_eq!(span.field(name), value, "{name}");
    }
    assert!(!span.fields.contains_key("db.operation.batch.size"), "one command is no batch");
}

#[tokio::test]
async fn a_redirection_is_an_attempt_more_at_another_node() {
    let old = listen().await;
    let new = listen().await;
    let old_addr = old.local_addr().expect("it listens");
    let new_addr = new.local_addr().expect("it listens");

    let old = MockNode::serve(old, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(single_owner_slots_reply(old_addr)),
        () => MockAction::reply(format!("-MOVED 12182 {new_addr}\r\n")),
    });
    let _new = MockNode::serve(new, move |words| match () {
        () if is_command(words, "CLUSTER") => MockAction::reply(single_owner_slots_reply(new_addr)),
        () => MockAction::reply("$1\r\nv\r\n"),
    });

    let client = old.client_builder().build().await.expect("a topology");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    assert_eq!(client.get::<String>("foo").await.expect("GET"), "v");

    let span = spans.take_single_span();
    assert_eq!((span.field("attempts"), span.field("outcome")), ("2", "ok"));
    assert_eq!(span.field("node"), format!("{old_addr},{new_addr}"));
}

#[tokio::test]
async fn the_outcome_of_a_failed_call_is_its_error() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    let error = client.incr("k").await.expect_err("no number");
    assert_eq!(spans.take_single_span().field("outcome"), error.to_string());
}

#[tokio::test]
async fn a_call_that_nobody_waits_for_any_more_is_cancelled() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    let mut call = Box::pin(client.cmd(Cmd::new("BLPOP").arg("k").arg(0)));
    assert!(poll_once(&mut call).await.is_none());
    drop(call);
    let span = spans.take_single_span();
    assert_eq!((span.field("outcome"), span.field("attempts")), ("cancelled", "1"));
}

#[tokio::test]
async fn pipelines_and_transactions_are_one_span_each() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    client.pipeline((cmd::set("k", "text"), cmd::incr("k"))).await.expect_err("no number");
    let span = spans.take_single_span();
    assert_eq!((span.name, span.field("commands"), span.field("attempts")), ("pipeline", "2", "1"));
    assert!(span.field("outcome").contains("not an integer"), "{span:?}");
    client.transaction(cmd::set("k", "text")).await.expect("EXEC");
    let span = spans.take_single_span();
    assert_eq!((span.name, span.field("commands"), span.field("outcome")), ("transaction", "1", "ok"));
}

#[tokio::test]
async fn above_the_level_debug_there_are_no_spans() {
    let node = start_mock_node().await;
    let client = node.client_builder().build().await.expect("a node");
    let (spans, _guard) = SpanCollector::install(Level::INFO);
    client.set("k", "v").await.expect("SET");
    assert!(spans.take().is_empty());
}

/// Polls a future once.
async fn poll_once<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    std::future::poll_fn(|context| {
        let polled = std::pin::Pin::new(&mut *future).poll(context);
        std::task::Poll::Ready(match polled {
            std::task::Poll::Ready(output) => Some(output),
            std::task::Poll::Pending => None,
        })
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn loader_runs_in_the_span_of_its_request_and_a_hidden_failure_is_logged_once() {
    struct Warnings(Arc<Mutex<Vec<&'static str>>>);
    impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Warnings {
        fn on_event(&self, _: &tracing::Event<'_>, context: Context<'_, S>) {
            self.0.lock().push(context.lookup_current().map_or("none", |span| span.name()));
        }
    }

    let spans = Arc::default();
    let ttl = Duration::from_secs(100);
    let _guard = tracing::subscriber::set_default(
        Registry::default().with(LevelFilter::INFO).with(Warnings(Arc::clone(&spans))),
    );

    let cache = rondache_client::cache::Cache::in_memory();
    let value = Mutex::new(Some(1));
    let rows = cache.table("row", ttl).loader(move |_: u8| std::future::ready(value.lock().take().ok_or("down")));

    for _ in 0..6 {
        assert_eq!(
            tracing::Instrument::instrument(rows.get(&7), tracing::info_span!("request")).await.ok(),
            Some(1_u8)
        );
        tokio::time::advance(ttl * 3 / 10).await;
    }
    assert_eq!(*spans.lock(), ["request"]);
}

#[tokio::test(start_paused = true)]
async fn span_of_a_table_says_hit_miss_stale_or_error() {
    let (spans, _guard) = SpanCollector::install(Level::DEBUG);
    let began = tokio::time::Instant::now();
    let rows: Table<u32, u32> =
        Cache::in_memory().table("row", Duration::from_secs(100)).loader(move |key| async move {
            if began.elapsed().is_zero() { Ok(key) } else { Err("the origin is down".into()) }
        });

    // The first stale value is returned during its refresh, and the second instead of an error.
    for (seconds, outcome) in [(0, "miss"), (0, "hit"), (100, "stale"), (50, "stale"), (100, "error")] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        let _ = rows.get(&7).await;

        let is_get = |span: &RecordedSpan| span.name == "cache_get";
        wait_until("the span has ended", async || spans.0.lock().iter().any(is_get)).await;
        let span = spans.take().into_iter().find(is_get).expect("it has ended");
        assert_eq!((span.field("table"), span.field("outcome")), ("row", outcome));
    }
}

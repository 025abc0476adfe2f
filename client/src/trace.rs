//! Creates a `tracing` span for every call, pipeline and transaction, at the level `DEBUG`.
//!
//! | field | span | contents |
//! |---|---|---|
//! | `command`, `family` | `call` | the command's name, and its family in the command table |
//! | `commands` | `pipeline`, `transaction` | the number of commands |
//! | `node` | all | the nodes that requests were sent to, each once, in order |
//! | `attempts` | all | the number of requests, with redirections, retries, hedges and parts of a split command |
//! | `outcome` | all | `ok`, the text of the error, or `cancelled` if the future was dropped |
//!
//! Each span also has the attributes of OpenTelemetry's conventions for database clients, which `tracing-opentelemetry`
//! exports unchanged: `db.system.name`, `db.operation.name`, `db.operation.batch.size`, `db.namespace` (the number of
//! the database), `server.address` and `server.port` (of the last node), `db.response.status_code` (the first word of
//! an error reply), `error.type` (the same, or the kind of [`ClientError`]), and its own `otel.name`, `otel.kind` and
//! `otel.status_code`.
//!
//! A read of a table has the span `cache_get`, with only `table` and `outcome`: `hit`, `miss`, `stale` or `error`.
//!
//! Spans never contain keys or values. Without a subscriber for this level, a call only checks twice whether there is
//! one.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use parking_lot::Mutex;
use tracing::{Instrument, Level, Span, debug_span, field::Empty};

use crate::{ClientError, Cmd, topology::NodeLink};

tokio::task_local! {
    /// The call that is running in this task.
    static CURRENT_CALL: Arc<CallAttempts>;
}

/// The attempts of a running call.
#[derive(Default)]
struct CallAttempts {
    attempts: AtomicU32,
    /// The distinct nodes that the call was sent to. There are few, so a list is faster than a set.
    nodes: Mutex<Vec<Arc<str>>>,
}

/// Whether a `tracing` subscriber wants spans of the level DEBUG.
#[inline]
pub(crate) fn is_enabled() -> bool {
    tracing::span_enabled!(Level::DEBUG)
}

/// Records that a request is about to be sent to a node.
#[inline]
pub(crate) fn record_attempt(link: &NodeLink) {
    if is_enabled() {
        add_attempt_to_current_call(link.name());
    }
}

#[cold]
fn add_attempt_to_current_call(node: Arc<str>) {
    // Ignore requests outside a traced call, such as those that refresh the topology.
    let _ = CURRENT_CALL.try_with(|call| {
        call.attempts.fetch_add(1, Ordering::Relaxed);
        let mut nodes = call.nodes.lock();
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    });
}

/// Creates the span of a table's read.
#[cfg(feature = "cache")]
#[inline]
pub(crate) fn table_span(table: &str) -> Span {
    debug_span!("cache_get", table, outcome = Empty)
}

/// Reports a hit in local memory afterwards, so that an untraced hit needs no span.
#[cfg(feature = "cache")]
#[cold]
pub(crate) fn record_local_hit(table: &str) {
    table_span(table).entered().record("outcome", "hit");
}

/// Creates a span with the fields that all calls share, preceded by the extra fields in `$field`.
macro_rules! span {
    ($name:literal, $db:expr, $operation:expr, $batch_size:expr, $($field:tt)*) => {
        debug_span!(
            $name,
            $($field)*
            node = Empty,
            attempts = Empty,
            outcome = Empty,
            otel.name = $operation,
            otel.kind = "client",
            otel.status_code = Empty,
            db.system.name = "redis",
            db.namespace = %$db,
            db.operation.name = $operation,
            db.operation.batch.size = $batch_size,
            db.response.status_code = Empty,
            error.type = Empty,
            server.address = Empty,
            server.port = Empty,
        )
    };
}

/// Runs a call in a span.
pub(crate) async fn in_call_span<T>(
    db: u32,
    cmd: &Cmd,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let command = String::from_utf8_lossy(cmd.name()).to_ascii_uppercase();
    let family = cmd.parent_spec().map_or("other", |spec| spec.group.name());
    let span = span!("call", db, command, Empty, command, family,);
    run_in_span(span, work, |result, ending| ending.record_outcome(result.as_ref().err())).await
}

/// Runs a transaction in a span.
pub(crate) async fn in_transaction_span<T>(
    db: u32,
    commands: usize,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let span = span!("transaction", db, "MULTI", batch_size(commands), commands,);
    run_in_span(span, work, |result, ending| ending.record_outcome(result.as_ref().err())).await
}

/// Runs a pipeline in a span. The outcome is that of the first failed command.
pub(crate) async fn in_pipeline_span<T>(
    db: u32,
    commands: usize,
    work: impl Future<Output = Vec<Result<T, ClientError>>>,
) -> Vec<Result<T, ClientError>> {
    let span = span!("pipeline", db, "PIPELINE", batch_size(commands), commands,);
    run_in_span(span, work, |results, ending| {
        ending.record_outcome(results.iter().find_map(|result| result.as_ref().err()))
    })
    .await
}

/// Returns the number of commands for the span's batch size, or `None` if there are fewer than two.
fn batch_size(commands: usize) -> Option<usize> {
    (commands > 1).then_some(commands)
}

async fn run_in_span<T>(span: Span, work: impl Future<Output = T>, judge: impl FnOnce(&T, &mut SpanFinisher)) -> T {
    let progress = Arc::<CallAttempts>::default();
    let mut ending = SpanFinisher { span: span.clone(), progress: progress.clone(), is_outcome_recorded: false };
    let result = CURRENT_CALL.scope(progress, work).instrument(span).await;
    judge(&result, &mut ending);
    result
}

/// Completes the span when it is dropped, even if the call was cancelled.
struct SpanFinisher {
    span: Span,
    progress: Arc<CallAttempts>,
    is_outcome_recorded: bool,
}

impl SpanFinisher {
    fn record_outcome(&mut self, error: Option<&ClientError>) {
        self.is_outcome_recorded = true;
        let Some(error) = error else {
            self.span.record("outcome", "ok");
            return;
        };
        self.span.record("outcome", tracing::field::display(error));
        self.span.record("otel.status_code", "ERROR");
        self.span.record("error.type", error.code().unwrap_or_else(|| error_kind_name(error)));
        if let Some(code) = error.code() {
            self.span.record("db.response.status_code", code);
        }
    }
}

impl Drop for SpanFinisher {
    fn drop(&mut self) {
        if !self.is_outcome_recorded {
            self.span.record("outcome", "cancelled");
        }
        self.span.record("attempts", self.progress.attempts.load(Ordering::Relaxed));
        let nodes = self.progress.nodes.lock();
        self.span.record("node", tracing::field::display(CommaSeparated(&nodes)));
        if let Some((host, port)) = nodes.last().and_then(|node| node.rsplit_once(':')) {
            self.span.record("server.address", host.trim_start_matches('[').trim_end_matches(']'));
            self.span.record("server.port", port.parse::<u16>().unwrap_or_default());
        }
    }
}

/// Returns a short name for the kind of error, for the span's field `error.type`.
fn error_kind_name(error: &ClientError) -> &'static str {
    match error {
        ClientError::Config(_) => "config",
        ClientError::Request(_) => "request",
        ClientError::NotSent { .. } => "not_sent",
        ClientError::MaybeExecuted { .. } => "maybe_executed",
        ClientError::Timeout { .. } => "timeout",
        ClientError::Busy { .. } => "busy",
        ClientError::Redirects { .. } => "redirects",
        ClientError::Convert(_) => "convert",
        ClientError::Closed => "closed",
        ClientError::Server(_) => "_OTHER",
    }
}

/// Formats names as a comma-separated list.
struct CommaSeparated<'a>(&'a [Arc<str>]);

impl fmt::Display for CommaSeparated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

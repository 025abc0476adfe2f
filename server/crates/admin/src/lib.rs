//! The admin HTTP server: the console for people, `/metrics` for Prometheus, `/livez` and `/readyz` for orchestrators
//! and load balancers, `/cluster` for operators and scripts. With `tls-admin` it accepts only HTTPS.

mod cluster_metrics;
mod console;
mod exposition;
mod host;
mod metrics;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::{Request, State},
    http::{StatusCode, header},
    middleware,
    response::{IntoResponse, Response},
    routing::get,
};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use rondache_node::Node;
use rondache_peers::bus::handshakes::HandshakeLimiter;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

pub use self::console::history::History;

/// The largest number of admin connections. Each takes about 40 KB, which count against `maxmemory`.
const CONNECTIONS_MAX: usize = 32;
/// The largest header of a request, in bytes. Bodies are not read.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// The timeout for a TLS handshake, for a request's header, and for the next request on the same connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest life of a connection, so that clients that never read their response cannot use up the connection limit.
const CONNECTION_LIFETIME_MAX: Duration = Duration::from_secs(120);
/// How long to pause after `accept` fails, for example because the process has no free file descriptor.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// The response to clients of other machines in protected mode.
const PROTECTED_MODE_RESPONSE: &[u8] =
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close\r\ncontent-length: 92\r\n\r\n\
protected mode: only from this machine, until there is a password or --protected-mode is no\n";

/// Serves requests until the node shuts down.
pub async fn serve(listener: std::net::TcpListener, node: Arc<Node>, history: Arc<History>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let places = HandshakeLimiter::with_limit(CONNECTIONS_MAX);
    let router = router(node.clone(), history);

    loop {
        let accepted = tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return Ok(()),
            accepted = listener.accept() => accepted,
        };

        match accepted {
            Ok((stream, peer)) => {
                let is_welcome =
                    peer.ip().to_canonical().is_loopback() || !node.settings.load().is_protected_mode_active();
                let router = is_welcome.then(|| router.clone());
                let node = node.clone();
                let gives_way = places.begin(peer.ip(), |_| false);
                tokio::spawn(async move {
                    tokio::select! {
                        _ = timeout(CONNECTION_LIFETIME_MAX, serve_connection(&node, stream, peer, router)) => {}
                        _ = gives_way => {}
                    }
                });

                // Yield, so that a connection that was evicted to make room can close its socket.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept an admin connection");
                tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
            }
        }
    }
}

async fn serve_connection(node: &Node, stream: TcpStream, peer: SocketAddr, router: Option<Router>) {
    if !node.settings.load().tls.is_for_admin {
        return serve_http(stream, peer, router).await;
    }
    let Some(config) = node.tls.config() else { return };
    match timeout(HEADER_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await {
        Ok(Ok(stream)) => serve_http(stream, peer, router).await,
        Ok(Err(error)) => node.incidents.log_failed_tls_handshake(peer, &error),
        Err(_) => {}
    }
}

async fn serve_http(mut stream: impl AsyncRead + AsyncWrite + Unpin, peer: SocketAddr, router: Option<Router>) {
    let Some(router) = router else {
        // Best effort: the connection is refused anyway.
        let _ = stream.write_all(PROTECTED_MODE_RESPONSE).await;
        return;
    };

    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.layer(Extension(peer))))
        .await;
    if let Err(error) = served {
        tracing::debug!(%peer, %error, "an admin connection ended");
    }
}

fn router(node: Arc<Node>, history: Arc<History>) -> Router {
    let guarded = console::router(node.clone(), history)
        .route("/cluster", get(serve_cluster_status).with_state(node.clone()))
        .route_layer(middleware::from_fn_with_state(node.clone(), host::check_host_header));
    // Yield before each request, so that one connection's pipelined requests cannot delay `/livez` on another.
    let take_turns = async |request: Request| {
        tokio::task::yield_now().await;
        request
    };
    Router::new()
        .route("/metrics", get(serve_metrics))
        .route("/livez", get(serve_livez))
        .route("/readyz", get(serve_readyz))
        .route("/healthz", get(serve_healthz))
        .with_state(node)
        .merge(guarded)
        .fallback(|| async { (StatusCode::NOT_FOUND, "try /, /metrics, /livez, /readyz, /healthz or /cluster\n") })
        .layer(middleware::map_request(take_turns))
}

async fn serve_metrics(State(node): State<Arc<Node>>) -> Response {
    match metrics::render(node) {
        Ok(text) => ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

/// "Live" means that every worker makes progress. If one does not, restarting the node helps.
async fn serve_livez(State(node): State<Arc<Node>>) -> (StatusCode, String) {
    match node.progress.stall_duration() {
        None => (StatusCode::OK, "alive\n".to_owned()),
        Some(since) => {
            let text = format!("stalled: a worker has made no progress for {} s\n", since.as_secs());
            (StatusCode::SERVICE_UNAVAILABLE, text)
        }
    }
}

/// "Ready" means that load balancers should send requests to the node. A ready node stays ready while slots move.
async fn serve_readyz(State(node): State<Arc<Node>>) -> (StatusCode, &'static str) {
    if node.is_ready() {
        (StatusCode::OK, "ready\n")
    } else if node.progress.stall_duration().is_some() {
        (StatusCode::SERVICE_UNAVAILABLE, "stalled: a worker makes no progress\n")
    } else if node.is_withdrawn() {
        (StatusCode::SERVICE_UNAVAILABLE, "withdrawn: much slower than the other members\n")
    } else if node.cluster.control.is_leaving() || node.shutdown.is_cancelled() {
        node.cluster.control.count_readyz_refusal();
        (StatusCode::SERVICE_UNAVAILABLE, "leaving\n")
    } else if node.snapshots.is_loading() {
        (StatusCode::SERVICE_UNAVAILABLE, "loading a snapshot\n")
    } else if node.snapshots.lacks_nodes() {
        (StatusCode::SERVICE_UNAVAILABLE, "waiting for former members: 'rondache doctor' says how to start alone\n")
    } else if !node.cluster.may_write() {
        (StatusCode::SERVICE_UNAVAILABLE, "no quorum: partition-policy majority allows no writes\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "joining: its share is not warm yet\n")
    }
}

/// "Healthy" describes the whole cluster, and means that it is safe to stop a node now.
async fn serve_healthz(State(node): State<Arc<Node>>) -> (StatusCode, String) {
    match node.cluster_status().unhealthy_reason() {
        None => (StatusCode::OK, "healthy\n".to_owned()),
        Some(trouble) => (StatusCode::SERVICE_UNAVAILABLE, trouble + "\n"),
    }
}

async fn serve_cluster_status(State(node): State<Arc<Node>>) -> impl IntoResponse {
    Json(node.cluster_status_with_own_stats(node.count_keys().owned))
}

#[cfg(test)]
mod tests {
    #[test]
    fn refusal_has_the_announced_length() {
        let text = String::from_utf8(super::PROTECTED_MODE_RESPONSE.to_vec()).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
    }
}

//! A site that sells courses, and a page that shows what its database has to bear.
//!
//! ```text
//! browser ─► routes (here) ─► stage ─► shop × 4 ─► nodes × 3
//!                   visitors ───┘        └───────► database
//! ```

mod database;
mod invalidator;
mod nodes;
mod shop;
mod stage;

use std::{net::Ipv4Addr, path::PathBuf, sync::Arc};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::Html,
    routing::{get, post},
};
use clap::{Parser, value_parser};
use serde::Deserialize;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

use crate::{
    database::{Database, Page},
    nodes::Nodes,
    stage::Stage,
};

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;
type SharedStage = State<Arc<Stage>>;

/// A site that sells courses, on PostgreSQL behind three nodes of Rondache.
#[derive(Parser)]
struct Options {
    /// The site's port on the loopback address
    #[arg(long, default_value_t = 3000)]
    port: u16,
    /// The first node's port. The others have the next two
    #[arg(long, default_value_t = 6401)]
    node_port: u16,
    /// Pages that visitors request each second
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// The nodes' binary (default: the one beside this binary)
    #[arg(long)]
    rondache: Option<PathBuf>,
    /// Start the invalidator. Only for a temporary PostgreSQL: this prints its password, and leaves a replication slot
    #[arg(long)]
    invalidator: bool,
    #[command(flatten)]
    database: database::PostgresOptions,
}

#[derive(Deserialize)]
struct Purchase {
    customer: i32,
    course: i32,
}

fn json_or_unavailable<T>(result: Result<T>) -> Result<Json<T>, (StatusCode, String)> {
    result.map(Json).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

fn routes() -> Router<Arc<Stage>> {
    let page = |of: fn(i32) -> Page| {
        get(move |site: SharedStage, Path(id)| async move { json_or_unavailable(site.page(of(id)).await) })
    };
    let buy = async |site: SharedStage, Json(Purchase { customer, course })| {
        json_or_unavailable(site.buy(customer, course).await)
    };
    // Spawn a task, so that killed nodes are restarted even if the browser disconnects.
    let play = async |State(stage): SharedStage, Json(incident)| {
        json_or_unavailable(tokio::spawn(stage.run_incident(incident)).await.unwrap_or_else(|error| Err(error.into())))
    };
    Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/courses", get(async |site: SharedStage| json_or_unavailable(site.page(Page::Catalogue).await)))
        .route("/courses/{id}", page(Page::Course))
        .route("/courses/{id}/recommendations", page(Page::Recommendations))
        .route("/customers/{id}/courses", page(Page::Library))
        .route("/purchases", post(buy))
        .route("/samples", get(async |site: SharedStage| Json(site.samples())))
        .route("/incidents", post(play))
}

async fn serve(options: Options) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, options.port)).await?;
    let program = options.rondache.unwrap_or(std::env::current_exe()?.with_file_name("rondache"));
    let database = Database::create(&options.database).await?;
    let mut nodes = Nodes::new(program, options.node_port)?;
    nodes.start().await?;
    let _invalidator =
        if options.invalidator { Some(invalidator::start(&options.database, options.node_port).await?) } else { None };
    let stage = Stage::start(nodes, database, options.rate).await?;
    eprintln!("Open http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, routes().with_state(stage)).await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    // Returning drops the nodes, which ends their processes.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ended = serve(Options::parse()) => ended,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

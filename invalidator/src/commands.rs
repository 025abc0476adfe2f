//! The four subcommands.

use std::{
    cell::Cell,
    convert::Infallible,
    io::{self, Write},
    time::Duration,
};

use tokio::time::sleep;

use crate::{
    Error, Result, cache::Cache, changes::ChangeStream, check, config::Config, connection::Connection, metrics, passes,
    slot, visibility::Standby,
};

const TICK: Duration = Duration::from_secs(1);
const TICKS_PER_TABLE_CHECK: usize = 5;
/// The SQLSTATEs after which the stream is stuck for good: the publication did not exist at that WAL position, or a row
/// has a byte that is invalid or cannot be converted to UTF-8.
const STUCK_STREAM_SQLSTATES: [&str; 3] = ["42704", "22021", "22P05"];

fn print(line: &str) -> Result<()> {
    writeln!(io::stdout(), "{line}").map_err(|error| Error::System("print", error))
}

async fn open_primary(config: &Config) -> Result<Connection> {
    Connection::open(&config.postgres, &config.postgres.host).await
}

pub(crate) async fn check(config: &Config) -> Result<()> {
    if let Err(Error::NotReady(script)) = check::all(&mut open_primary(config).await?, config).await?.into_result() {
        print(&script.join("\n"))?;
        return Err(Error::NotReady(vec!["-- Review the lines above, and run them in psql.".to_owned()]));
    }
    Connection::open_for_replication(&config.postgres).await?;
    for mut standby in Standby::all_configured(&config.postgres) {
        standby.poll_replay_position(&config.postgres).await?;
    }
    Cache::connect(config).await?;
    print("-- The database and the cache are ready.")
}

pub(crate) async fn drop_slot(config: &Config) -> Result<()> {
    let mut primary = open_primary(config).await?;
    if !slot::try_lock(&mut primary, &config.postgres).await? {
        return Err(Error::SlotInUse);
    }
    match &slot::remove(&mut primary, &config.postgres).await?[..] {
        [] => print("There is no slot."),
        names => print(&format!("Dropped {}.", names.join(", "))),
    }
}

pub(crate) async fn dry_run(config: &Config) -> Result<Infallible> {
    let mut primary = open_primary(config).await?;
    check::all(&mut primary, config).await?.into_result()?;
    let mut stream = Connection::open_for_replication(&config.postgres).await?;
    let create = "pg_create_logical_replication_slot('rondache_dry_run_' || pg_backend_pid(), 'pgoutput', true)";
    let [slot] = stream.query_row(&format!("SELECT slot_name FROM {create}")).await?;
    let (reader, writer) = stream.start_replication(&slot, &config.postgres.publication).await?;
    let (mut changes, done, mut has_gap) = (ChangeStream::new(config, reader).await?, Cell::new(0), false);
    tracing::info!(slot, "reading the log");
    let printing = async {
        loop {
            let batch = changes.next().await?;
            batch.keys().try_for_each(|key| print(&format!("DEL {key:?}")))?;
            batch.prefixes.iter().try_for_each(|prefix| print(&format!("INVALIDATE {prefix:?}")))?;
            done.set(done.get().max(batch.end));
        }
    };
    tokio::select! {
        error = printing => error,
        error = passes::confirm_position_periodically(writer, &done) => error,
        error = repeat_database_checks(&mut primary, config, &mut has_gap) => error,
    }
}

/// Runs the invalidator. A permanent error ends the program only during startup. After that every error is retried, so
/// that the metrics keep reporting the replication slot.
pub(crate) async fn run(config: &Config) -> Result<Infallible> {
    for mut standby in Standby::all_configured(&config.postgres) {
        standby
            .poll_replay_position(&config.postgres)
            .await
            .or_else(|error| if error.is_transient() { Ok(()) } else { Err(error) })?;
    }
    let (mut has_started, mut is_slot_broken) = (false, false);
    loop {
        let Err(error) = stream_until_error(config, &mut has_started, &mut is_slot_broken).await;
        if !has_started && !error.is_transient() {
            return Err(error);
        }
        metrics::ACTIVE.set(0);
        metrics::ERRORS.add(1);
        tracing::error!("{error}");
        sleep(TICK).await;
    }
}

/// Streams changes until an error occurs. Returning closes all connections, so PostgreSQL never waits for an instance
/// that cannot confirm positions.
async fn stream_until_error(config: &Config, has_started: &mut bool, is_slot_broken: &mut bool) -> Result<Infallible> {
    let postgres = &config.postgres;
    let mut primary = open_primary(config).await?;
    slot::update_metrics(&mut primary, postgres).await?;
    if !slot::try_lock(&mut primary, postgres).await? {
        check::all(&mut primary, config).await?.into_result()?;
        Cache::connect(config).await?;
        tracing::info!("another instance is active: standing by");
        (*has_started, *is_slot_broken) = (true, false);
        while !slot::try_lock(&mut primary, postgres).await? {
            sleep(TICK).await;
            slot::update_metrics(&mut primary, postgres).await?;
        }
    }
    let findings = check::all(&mut primary, config).await?;
    *is_slot_broken |= findings.has_gap;
    if *is_slot_broken {
        slot::remove(&mut primary, postgres).await?;
        *is_slot_broken = false;
    }
    findings.into_result()?;
    let cache = Cache::connect(config).await?;
    let slot = slot::ensure(&mut primary, config, &cache).await?;
    let stream =
        Connection::open_for_replication(postgres).await?.start_replication(&slot, &postgres.publication).await?;
    tracing::info!(slot, "reading the log");
    metrics::ACTIVE.set(1);
    *has_started = true;
    tokio::select! {
        Err(error) = passes::run(config, &cache, stream) => {
            *is_slot_broken |= matches!(&error, Error::Postgres { code, .. } if STUCK_STREAM_SQLSTATES.contains(&code.as_str()));
            Err(error)
        }
        error = repeat_database_checks(&mut primary, config, is_slot_broken) => error,
    }
}

/// Repeats the database checks until one fails. This also detects a PostgreSQL shutdown, which closes ordinary
/// connections first and then waits for replication streams to end.
async fn repeat_database_checks(primary: &mut Connection, config: &Config, has_gap: &mut bool) -> Result<Infallible> {
    // The timeout releases the advisory lock of a frozen instance, so that another instance can take over.
    primary.query::<0>("SET idle_session_timeout = '20s'").await?;
    let tables = check::all(primary, config).await?.tables;
    loop {
        for _ in 0..TICKS_PER_TABLE_CHECK {
            check::server_settings(primary, &config.postgres).await?.into_result()?;
            slot::update_metrics(primary, &config.postgres).await?;
            sleep(TICK).await;
        }
        let findings = check::all(primary, config).await?;
        let is_replaced = findings.tables.len() == tables.len() && findings.tables != tables;
        *has_gap |= findings.has_gap || is_replaced;
        findings.into_result()?;
        if is_replaced {
            return Err(Error::NotReady(vec![
                "-- A table was replaced, so all prefixes will be invalidated.".to_owned(),
            ]));
        }
    }
}

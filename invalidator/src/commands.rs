//! The four subcommands.

use std::{
    cell::Cell,
    collections::BTreeSet,
    convert::Infallible,
    io::{self, Write},
    time::Duration,
};

use tokio::time::sleep;

use crate::{
    Error, Result,
    cache::Cache,
    changes::ChangeStream,
    check,
    config::Config,
    connection::Connection,
    metrics::{self, Problems},
    passes,
    servers::Servers,
    slot, tables,
};

const TICK: Duration = Duration::from_secs(1);
/// The SQLSTATEs after which the stream is stuck for good: the publication did not exist at that WAL position, or a row
/// has a byte that is invalid or cannot be converted to UTF-8.
const STUCK_STREAM_SQLSTATES: [&str; 3] = ["42704", "22021", "22P05"];

fn print(line: &str) -> Result<()> {
    writeln!(io::stdout(), "{line}").map_err(|error| Error::System("print", error))
}

pub(crate) async fn check(config: &Config) -> Result<()> {
    let servers = Servers::find(&config.postgres).await?;
    let primary = &mut servers.open_primary().await?;

    let script = [servers.problems(), check::server_settings(primary, &config.postgres).await?.script].concat();
    script.iter().try_for_each(|line| print(line))?;
    let is_server_ready = script.is_empty();
    let check::Findings { script, shapes, .. } = check::all(primary, config).await?;
    script.iter().chain(&check::missing_guard(primary, &config.postgres).await?).try_for_each(|line| print(line))?;
    if !is_server_ready || !script.is_empty() {
        return Err(Error::NotReady(vec!["-- Review the lines above, and run them in psql.".to_owned()]));
    }

    servers.open_for_replication().await?;
    let cache = Cache::connect(config).await?;

    let mut doubts = BTreeSet::new();
    let used = cache.shapes().await?;
    for (name, shape) in shapes.iter().filter(|_| !used.is_empty()) {
        if used.get(name).is_none_or(|used| used.head != shape.head) {
            doubts.insert(format!(
                "No instance has run with the present {name:?}. If you have changed the file, restart all instances."
            ));
        }
    }

    for (_, template) in config.templates() {
        let unchecked =
            |_| vec!["The cache's keys and rules were not checked. That needs +scan +shield|get.".to_owned()];
        doubts.extend(cache.doubts_about(template).await.unwrap_or_else(unchecked));
    }

    doubts.iter().try_for_each(|doubt| print(&format!("-- {doubt}")))?;
    print(if doubts.is_empty() {
        "-- The database and the cache are ready."
    } else {
        "-- The invalidator can run, but see above."
    })
}

pub(crate) async fn drop_slot(config: &Config) -> Result<()> {
    let servers = Servers::find(&config.postgres).await?;
    let mut primary = servers.open_primary().await?;
    if !slot::try_lock(&mut primary, &config.postgres).await? {
        return Err(Error::SlotInUse);
    }

    slot::remove_from_standbys(&servers).await;
    match &slot::remove(&mut primary, &config.postgres).await?[..] {
        [] => print("There is no slot.")?,
        names => print(&format!("Dropped {}.", names.join(", ")))?,
    }

    let removed = async { Cache::connect(config).await?.remove_report().await }.await;
    removed.unwrap_or_else(|error| tracing::warn!("`rondache doctor` may miss the invalidator for a day: {error}"));
    Ok(())
}

pub(crate) async fn dry_run(config: &Config) -> Result<Infallible> {
    let servers = Servers::find(&config.postgres).await?;
    let mut primary = servers.open_primary().await?;
    check::server_settings(&mut primary, &config.postgres).await?.into_result()?;
    check::all(&mut primary, config).await?.into_result()?;

    let mut stream = servers.open_for_replication().await?;
    let create = "pg_create_logical_replication_slot('rondache_dry_run_' || pg_backend_pid(), 'pgoutput', true)";
    let [slot] = stream.query_row(&format!("SELECT slot_name FROM {create}")).await?;
    let (reader, writer) = stream.start_replication(&slot, &config.postgres.publication).await?;
    let mut changes = ChangeStream::new(config, &servers, reader).await?;
    let done = Cell::new(0);
    tracing::info!(slot, "reading the WAL");

    let printing = async {
        loop {
            let batch = changes.next().await?;
            batch.keys().try_for_each(|(key, _)| print(&format!("DEL {key:?}")))?;
            batch.prefixes.iter().try_for_each(|prefix| print(&format!("INVALIDATE {prefix:?}")))?;
            done.set(done.get().max(batch.end));
        }
    };

    tokio::select! {
        error = printing => error,
        error = passes::confirm_position_periodically(writer, &done) => error,
        error = watch_primary(&mut primary, config) => error,
    }
}

/// State that the invalidator keeps when it reconnects.
#[derive(Default)]
struct Instance<'a> {
    /// Kept, because it knows all nodes, and the file may name only one that has died.
    cache: Option<Cache<'a>>,
    has_started: bool,
    is_slot_broken: bool,
    /// The servers that deletions have not waited for.
    left_out: Vec<&'a str>,
}

/// Runs the invalidator. A permanent error ends the program only during startup. After that every error is retried, so
/// that the metrics keep reporting the replication slot.
pub(crate) async fn run(config: &Config) -> Result<Infallible> {
    let mut instance = Instance::default();
    let problems = Problems::default();
    loop {
        let Err(error) = async {
            let servers = Servers::find(&config.postgres).await?;
            tokio::select! {
                error = servers.watch(&problems) => error,
                error = instance.stream_until_error(config, &servers, &problems) => error,
            }
        }
        .await;

        if !instance.has_started && !error.is_transient() {
            return Err(error);
        }

        instance.is_slot_broken |=
            matches!(&error, Error::Postgres { code, .. } if STUCK_STREAM_SQLSTATES.contains(&code.as_str()));
        metrics::ACTIVE.set(0);
        metrics::ERRORS.inc();
        tracing::error!("{error}");
        sleep(TICK).await;
    }
}

impl<'a> Instance<'a> {
    /// Streams changes until an error occurs. Returning closes all connections, so PostgreSQL never waits for an
    /// instance that cannot confirm positions.
    async fn stream_until_error(
        &mut self,
        config: &'a Config,
        servers: &Servers<'a>,
        problems: &Problems,
    ) -> Result<Infallible> {
        let postgres = &config.postgres;
        let primary = &mut servers.open_primary().await?;

        let before = std::mem::replace(&mut self.left_out, servers.left_out().collect());
        self.is_slot_broken |= before.iter().any(|host| !self.left_out.contains(host));
        slot::update_metrics(primary, postgres).await?;

        let mut fatal = check::server_settings(primary, postgres).await?;
        if !self.has_started && !slot::exists(primary, postgres).await? {
            // Later, one table's problem must not stop the others.
            fatal.script.extend(check::all(primary, config).await?.script);
        }
        fatal.into_result()?;

        let cache = &*match &mut self.cache {
            Some(cache) => cache,
            none => none.insert(Cache::connect(config).await?),
        };

        if !slot::try_lock(primary, postgres).await? {
            tracing::info!("another instance is active: standing by");
            self.has_started = true;
            self.is_slot_broken = false;
            problems.replace("tables", Vec::new());
            while !slot::try_lock(primary, postgres).await? {
                sleep(TICK).await;
                slot::update_metrics(primary, postgres).await?;
            }
        }

        let findings = check::all(primary, config).await?;
        if self.is_slot_broken || !findings.has_publication {
            slot::remove(primary, postgres).await?;
            self.is_slot_broken = false;
        }
        if !findings.has_publication {
            return Err(Error::NotReady(findings.script));
        }

        slot::remove_from_standbys(servers).await;
        cache.forget_other_shapes().await?;
        let slot = slot::ensure(primary, config, servers, cache).await?;
        let stream = servers.open_for_replication().await?.start_replication(&slot, &postgres.publication).await?;

        tracing::info!(slot, server = servers.primary, "reading the WAL");
        problems.replace("tables", findings.script);
        metrics::ACTIVE.set(1);
        self.has_started = true;

        let reports = async {
            loop {
                cache.report(problems.report(config)).await?;
                sleep(TICK).await;
            }
        };
        tokio::select! {
            error = passes::run(config, servers, cache, stream) => error,
            error = tables::watch(config, servers, cache, &findings.shapes, problems) => error,
            error = watch_primary(primary, config) => error,
            error = reports => error,
        }
    }
}

/// Checks the server's settings until that fails. This also detects a PostgreSQL shutdown, which closes ordinary
/// connections first and then waits for replication streams to end.
async fn watch_primary(primary: &mut Connection, config: &Config) -> Result<Infallible> {
    // The timeout releases the advisory lock of a frozen instance, so that another instance can take over.
    primary.query::<0>("SET idle_session_timeout = '20s'").await?;
    loop {
        check::server_settings(primary, &config.postgres).await?.into_result()?;
        slot::update_metrics(primary, &config.postgres).await?;
        sleep(TICK).await;
    }
}

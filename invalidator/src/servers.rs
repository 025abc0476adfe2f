//! Finds out which of `hosts` is the primary, and notices when that changes.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use crate::{Error, Result, check, config::PostgresConfig, connection::Connection, metrics::Problems};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Deletions wait this long for a standby that is down, so that its restart costs no keys.
const STANDBY_PATIENCE: Duration = Duration::from_secs(60);

/// The order is that in which servers are chosen as the primary.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Down,
    /// With whether it has the settings that a primary needs.
    Standby(bool),
    /// With its timeline in hexadecimal digits, which each promotion raises.
    Primary(String),
}

pub(crate) struct Servers<'a> {
    pub(crate) config: &'a PostgresConfig,
    pub(crate) primary: &'a str,
    roles: Vec<(&'a str, Role)>,
}

async fn role_of(config: &PostgresConfig, host: &str, kept: &mut Option<Connection>) -> Result<Role> {
    let ask = async {
        let mut server = if let Some(server) = kept.take() { server } else { Connection::open(config, host).await? };
        let mut rows =
            server.query("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) WHERE NOT pg_is_in_recovery()").await?;
        let is_ready =
            format!("current_setting('wal_level') = 'logical' AND NOT ({})", check::is_log_unbounded(config));
        let standby = Role::Standby(server.query_bool(&is_ready).await?);
        *kept = Some(server);
        Ok(rows.pop().map_or(standby, |[timeline]| Role::Primary(timeline)))
    };
    timeout(REPLY_TIMEOUT, ask).await.map_err(|elapsed| Error::Unreachable(host.to_owned(), elapsed.into()))?
}

impl<'a> Servers<'a> {
    pub(crate) async fn find(config: &'a PostgresConfig) -> Result<Self> {
        let mut roles = Vec::new();
        let mut errors = Vec::new();
        for host in &config.hosts {
            let role = role_of(config, host, &mut None).await.map_err(|error| errors.push(error));
            roles.push((host.as_str(), role.unwrap_or(Role::Down)));
        }
        let Some(&(primary, Role::Primary(_))) = roles.iter().rev().max_by_key(|(_, role)| role) else {
            return Err(errors.pop().unwrap_or(Error::NoPrimary));
        };
        errors.iter().for_each(|error| tracing::warn!("{error}"));
        Ok(Self { config, primary, roles })
    }

    pub(crate) async fn open_primary(&self) -> Result<Connection> {
        Connection::open(self.config, self.primary).await
    }

    pub(crate) async fn open_for_replication(&self) -> Result<Connection> {
        Connection::open_for_replication(self.config, self.primary).await
    }

    pub(crate) fn standbys(&self) -> impl Iterator<Item = &'a str> {
        self.roles.iter().filter(|(_, role)| matches!(role, Role::Standby(_))).map(|(host, _)| *host)
    }

    /// The servers that deletions do not wait for. They may have served old rows when they are back.
    pub(crate) fn left_out(&self) -> impl Iterator<Item = &'a str> {
        self.roles
            .iter()
            .filter(|(host, role)| *host != self.primary && !matches!(role, Role::Standby(_)))
            .map(|(host, _)| *host)
    }

    /// An SQL comment for each server that is left out, or not prepared for a switchover.
    pub(crate) fn problems(&self) -> Vec<String> {
        let text = |host| {
            format!("-- {host} is down, or not a standby of {}. Fix it, or remove it from `hosts`.", self.primary)
        };
        let unprepared = self.roles.iter().filter(|(_, role)| *role == Role::Standby(false)).map(|(host, _)| {
            format!("-- For a switchover, set wal_level and max_slot_wal_keep_size on {host} as on the primary.")
        });
        self.left_out().map(text).chain(unprepared).collect()
    }

    /// Returns when a server other than the primary has another role. The stream notices changes of the primary.
    pub(crate) async fn watch(&self, problems: &Problems) -> Result<Infallible> {
        problems.replace("servers", self.problems());
        let others = self.roles.iter().filter(|(host, _)| *host != self.primary);
        let mut others = Vec::from_iter(others.map(|server| (server, None, Instant::now())));

        loop {
            sleep(POLL_INTERVAL).await;
            for ((host, known), kept, seen_at) in &mut others {
                match role_of(self.config, host, kept).await.unwrap_or(Role::Down) {
                    role if role == *known => *seen_at = Instant::now(),
                    Role::Down if seen_at.elapsed() < STANDBY_PATIENCE => {}
                    _ => return Err(Error::Changed(format!("the role of {host}"))),
                }
            }
        }
    }
}

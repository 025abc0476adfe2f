//! Two of three nodes die under `partition-policy majority`. The third one refuses at once all commands that need
//! a quorum or a dead owner, until one of the two is started again, and the other is forgotten.

use std::time::{Duration, Instant};

use rondache_test_kit::process::ClusterProcess;

use super::{find_key_owned_by, key};
use crate::wire::{Conn, WireError};

const KEYS: u64 = 200;
/// The nodes' `--request-deadline`. It is longer than the clients' `IO_TIMEOUT`, so the test fails if a command waits
/// instead of being refused.
const REQUEST_DEADLINE: &str = "60s";

/// The result.
#[derive(Debug, Default)]
pub struct Report {
    /// The replies to reads that were sent before the survivor knew of both deaths. Some may succeed: if one death was
    /// noticed first, the survivor still counted a quorum and may have taken over that node's slots.
    pub waiting_reads: Vec<String>,
    /// Pairs of a command and its reply. The commands write, or use keys of the dead nodes. They were sent to the main
    /// port and to the redirect port.
    pub refused: Vec<(String, String)>,
    /// The longest time that a command in `refused` waited for its reply.
    pub slowest: Duration,
    /// The reply to a read of one of the survivor's own keys.
    pub own_read: String,
    /// Writes through either node that failed after one of the dead nodes had returned.
    pub refused_afterwards: Vec<String>,
}

/// Runs the scenario.
///
/// # Errors
/// A node that should reply does not.
pub async fn run() -> Result<Report, WireError> {
    let arguments = ["--partition-policy", "majority", "--request-deadline", REQUEST_DEADLINE];
    let mut cluster = tokio::task::block_in_place(|| ClusterProcess::start(3, &arguments));
    let mut keys = Vec::new();
    for node in &cluster.nodes {
        keys.push(find_key_owned_by(node).await?);
    }
    let own = keys[0].as_str();
    let of_others = &keys[1..];

    let mut conn = Conn::open(cluster.nodes[0].addr()).await?;
    conn.call(&[b"SET", own.as_bytes(), b"before"]).await?;
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());

    let mut report = Report::default();
    let mut dead = Vec::new();
    for key in of_others {
        let reply = query_text(&mut conn, &format!("GET {key}")).await?;
        if reply != "Null" {
            dead.push(key.as_str());
        }
        report.waiting_reads.push(reply);
    }

    tokio::task::block_in_place(|| {
        cluster.nodes[0].wait_until("sees no majority", |node| {
            node.admin_get("/cluster").is_ok_and(|(_, status)| status.contains("\"has_majority\":false"))
        });
    });

    let Some(first) = dead.first() else { return Ok(report) };
    report.own_read = query_text(&mut conn, &format!("GET {own}")).await?;
    let of_one = dead.iter().flat_map(|key| [format!("GET {key}"), format!("SET {key} v"), format!("BLPOP {key} 0")]);
    let mut commands: Vec<String> = of_one.collect();
    commands.push(format!("SET {own} v"));

    let mut at_redirect_port = Conn::open(cluster.nodes[0].redirect_addr()).await?;
    for command in &commands {
        record_refusal(&mut at_redirect_port, command, &mut report).await?;
    }
    for key in [own, first] {
        record_transaction_refusal(&mut at_redirect_port, key, &mut report).await?;
        record_transaction_refusal(&mut conn, key, &mut report).await?;
    }

    commands.push(format!("MGET {own} {}", dead.join(" ")));
    commands.push(format!("MSET {own} v {} v", dead.join(" v ")));
    commands.push(format!("DEL {first} {own}"));
    for command in &commands {
        record_refusal(&mut conn, command, &mut report).await?;
    }

    tokio::task::block_in_place(|| {
        cluster.restart(1);
        // Forget the node that stays dead. Otherwise the slots that only the two killed nodes held would keep waiting
        // for it.
        let forget = format!("RONDACHE FORGET {}", cluster.nodes[2].addr());
        cluster.nodes[0].wait_until("forgets the other", |node| node.connect_raw().query_text(&forget) == "1");
        cluster.wait_settled(2);
    });

    for node in &cluster.nodes[..2] {
        let mut conn = Conn::open(node.addr()).await?;
        for key in (0..KEYS).map(key) {
            let reply = query_text(&mut conn, &format!("SET {key} v")).await?;
            if reply != "OK" {
                report.refused_afterwards.push(format!("{key} at {}: {reply}", node.addr()));
            }
        }
    }
    Ok(report)
}

/// Sends a command that must be refused.
async fn record_refusal(conn: &mut Conn, command: &str, report: &mut Report) -> Result<(), WireError> {
    let began = Instant::now();
    let reply = query_text(conn, command).await?;
    report.slowest = report.slowest.max(began.elapsed());
    report.refused.push((command.to_owned(), reply));
    Ok(())
}

/// Sends a transaction with one SET, and records the reply that should refuse it: EXEC's if the SET was queued,
/// otherwise the SET's.
async fn record_transaction_refusal(conn: &mut Conn, key: &str, report: &mut Report) -> Result<(), WireError> {
    query_text(conn, "MULTI").await?;
    let command = format!("SET {key} v");
    let reply = query_text(conn, &command).await?;
    if reply == "QUEUED" {
        return record_refusal(conn, "EXEC", report).await;
    }
    report.refused.push((format!("MULTI, {command}"), reply));
    query_text(conn, "DISCARD").await.map(drop)
}

/// The reply as text, also for errors.
async fn query_text(conn: &mut Conn, command: &str) -> Result<String, WireError> {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    match conn.call(&words).await {
        Ok(value) => {
            Ok(value.as_bytes().map_or_else(|| format!("{value:?}"), |text| String::from_utf8_lossy(text).into_owned()))
        }
        Err(WireError::Refused(text)) => Ok(text),
        Err(error) => Err(error),
    }
}

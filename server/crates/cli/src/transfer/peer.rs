//! A server that keys are read from or written to. A broken connection is reopened.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rondache_protocol::{resp::value::Value, time::UnixTime};
use rondache_store::rdb::{self, libraries};
use rondache_system::clock;

use super::{Result, TransferError, pieces};
use crate::{
    Target,
    client::{Client, ClientError, Requests, is_transient},
};

const LARGE_REQUESTS_BYTES: usize = 4 << 20;

/// How long requests are retried while a server is unavailable.
const RETRY_FOR_MAX: Duration = Duration::from_secs(30);
/// How long to wait for a server's reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two attempts.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a node may need to show a change of its members or slots in INFO.
const STATUS_LAG_MAX: Duration = Duration::from_millis(500);
/// The COUNT argument of SCAN.
const SCAN_COUNT: &[u8] = b"256";

/// A key with its serialized value and its deadline.
#[derive(Clone, Debug)]
pub(super) struct DumpedKey {
    pub(super) key: Bytes,
    /// The key's DUMP payload. `None`: the key does not exist.
    pub(super) payload: Option<Bytes>,
    /// When the key expires. 0: never.
    pub(super) deadline: UnixTime,
}

pub(super) struct ServerConnection {
    pub(super) target: Target,
    /// The connection, and the database that it has selected.
    client: Option<(Client, usize)>,
    /// Whether the server knows PEXPIRETIME, which came with Redis 7.
    has_pexpiretime: bool,
    is_cluster: bool,
    /// If the server is a Rondache: the addresses of all members, the next one to try first.
    members: VecDeque<String>,
    cluster_id: String,
    is_rondache: bool,
}

impl ServerConnection {
    /// Connects, without retrying if the server is unreachable.
    pub(super) fn connect(target: &Target) -> Result<Self> {
        let mut client = Client::connect(target).map_err(with_tls_hint)?;
        // If this first request breaks the connection, add a hint about TLS: only one side may be using it.
        let (members, cluster_id) = match client.status() {
            Err(error) if error.is_unreachable() => return Err(with_tls_hint(error)),
            status => status.map(|status| (status.members, status.cluster_id)).unwrap_or_default(),
        };

        let addrs = members.iter().filter_map(|it| Some(it.named(it.addrs.for_clients(target.tls.is_some())?.main)));
        let members = addrs.filter(|_| members.len() > 1).map(|addr| addr.to_string()).collect();
        let client = Some((client.with_timeout(REPLY_TIMEOUT), 0));
        let mut peer = Self {
            target: target.clone(),
            client,
            has_pexpiretime: true,
            is_cluster: false,
            members,
            cluster_id,
            is_rondache: false,
        };

        let version = peer.info_field("server", "redis_version")?;
        peer.has_pexpiretime =
            version.and_then(|it| it.split('.').next()?.parse().ok()).is_none_or(|major: u32| major >= 7);
        peer.is_cluster = peer.info_field("cluster", "cluster_enabled")?.is_some_and(|enabled| enabled == "1");
        peer.is_rondache = peer.info_field("server", "rondache_version")?.is_some();

        if peer.is_cluster && peer.is_rondache {
            return Err(TransferError::Other(format!(
                "{} redirects clients, and shows only some keys: use the main port",
                target.node
            )));
        }
        Ok(peer)
    }

    /// Whether the server follows the rules of Redis Cluster.
    pub(super) fn is_cluster(&self) -> bool {
        self.is_cluster
    }

    pub(super) fn is_rondache(&self) -> bool {
        self.is_rondache
    }

    /// Whether both are the same server, or members of the same Rondache cluster.
    pub(super) fn has_same_keys_as(&mut self, other: &mut Self) -> Result<bool> {
        let run_id = self.info_field("server", "run_id")?;
        let is_same_process = run_id.is_some() && run_id == other.info_field("server", "run_id").ok().flatten();
        Ok(is_same_process || !self.members.is_empty() && self.cluster_id == other.cluster_id)
    }

    /// The longest request that the server accepts, in bytes. A limit that this user may not read does not count.
    pub(super) fn request_len_max(&mut self) -> usize {
        let limit = |name: &str| match self.query(&[b"CONFIG", b"GET", name.as_bytes()]).ok()? {
            Value::Array(pair) => str::from_utf8(pair.get(1)?.as_bytes()?).ok()?.parse().ok(),
            _ => None,
        };
        ["proto-max-bulk-len", "client-query-buffer-limit"].into_iter().filter_map(limit).min().unwrap_or(usize::MAX)
    }

    /// By how many ms a deadline read from this server may be off. Without PEXPIRETIME it is estimated from the TTL.
    pub(super) fn deadline_slack_ms(&self) -> u64 {
        if self.has_pexpiretime { 0 } else { 1000 }
    }

    pub(super) fn refusal_error(&self, text: &[u8]) -> TransferError {
        let advice = if text.starts_with(b"MOVED") || text.starts_with(b"ASK") {
            "; slots must not move during a copy"
        } else {
            ""
        };
        ClientError::Refused {
            node: self.target.node.clone(),
            refusal: format!("{}{advice}", String::from_utf8_lossy(text)),
        }
        .into()
    }

    /// Reconnects. If a Rondache node is unreachable, tries another member of its cluster.
    fn reconnect(&mut self) -> std::result::Result<Client, ClientError> {
        Client::connect(&self.target).or_else(|error| {
            self.members.rotate_left(self.members.len().min(1));
            let Some(node) = self.members.front().cloned() else { return Err(error) };
            let mut client = Client::connect(&Target { node, ..self.target.clone() })?;
            // The address may belong to another cluster by now.
            if client.status()?.cluster_id == self.cluster_id { Ok(client) } else { Err(error) }
        })
    }

    /// Sends the requests once. After an error it is unknown which of them have run.
    pub(super) fn send_once(&mut self, db: usize, requests: &Requests) -> std::result::Result<Vec<Value>, ClientError> {
        let (mut client, selected) = match self.client.take() {
            Some(connected) => connected,
            None => (self.reconnect()?.with_timeout(REPLY_TIMEOUT), 0),
        };
        if selected != db {
            client.query(&["SELECT", &db.to_string()])?;
        }

        if self.is_rondache && requests.byte_len() > LARGE_REQUESTS_BYTES {
            // The node admits a large key by its free memory, so `maxmemory-clients` need not close this connection.
            // A user who may not say so can still try.
            client.send(&Requests::single(&[b"CLIENT", b"NO-EVICT", b"ON"]))?;
            client.receive()?;
        }

        client.send(requests)?;
        let replies = (0..requests.len()).map(|_| client.receive()).collect::<std::result::Result<_, _>>()?;
        self.client = Some((client, db));
        Ok(replies)
    }

    /// Sends requests, and retries them after transient errors. The requests must be safe to run twice.
    pub(super) fn send_with_retries(&mut self, db: usize, requests: &Requests) -> Result<Vec<Value>> {
        let began = Instant::now();
        let mut is_told = false;
        loop {
            let failure = match self.send_once(db, requests) {
                Ok(replies) => match replies.iter().filter_map(Value::as_error).find(|error| is_transient(error)) {
                    None => return Ok(replies),
                    Some(error) => self.refusal_error(error),
                },
                Err(error) if error.is_transient() => error.into(),
                Err(error) => return Err(error.into()),
            };

            if began.elapsed() > RETRY_FOR_MAX {
                // Return `Other`, so that callers do not treat the failure as transient and retry again.
                return Err(TransferError::Other(failure.to_string()));
            }

            if !std::mem::replace(&mut is_told, true) {
                // If the output is closed, the copy goes on.
                let _ = writeln!(io::stderr(), "Trying again for {RETRY_FOR_MAX:?}: {failure}");
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Sends one request, retrying transient errors. Turns an error reply into `Err`.
    pub(super) fn query_in_db(&mut self, db: usize, words: &[&[u8]]) -> Result<Value> {
        let reply = self.send_with_retries(db, &Requests::single(words))?.pop().unwrap_or(Value::Null);
        reply.as_error().map(|error| self.refusal_error(error)).map_or(Ok(reply), Err)
    }

    pub(super) fn query(&mut self, words: &[&[u8]]) -> Result<Value> {
        self.query_in_db(self.client.as_ref().map_or(0, |(_, db)| *db), words)
    }

    fn info_fields(&mut self, section: &str) -> Result<Vec<(String, String)>> {
        let reply = self.query(&[b"INFO", section.as_bytes()])?;
        let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }

    /// A field of INFO.
    pub(super) fn info_field(&mut self, section: &str, field: &str) -> Result<Option<String>> {
        Ok(self.info_fields(section)?.into_iter().find(|(name, _)| name == field).map(|(_, value)| value))
    }

    /// A numeric field of INFO. 0 if it is missing.
    pub(super) fn info_number(&mut self, section: &str, field: &str) -> Result<u64> {
        Ok(self.info_field(section, field)?.and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    /// Fails if the server is a Rondache on the smaller side of a partition, and some slots have no holder there. Such a
    /// node serves these slots empty, although the other side still has their keys.
    fn check_no_slot_is_cut_off(&mut self) -> Result<()> {
        if self.is_rondache && self.info_field("cluster", "cluster_may_lack_keys")?.is_some_and(|field| field == "1") {
            return Err(TransferError::Other(format!(
                "{} has no quorum, and the missing members may have keys that it lacks. Use another node, or 'rondache \
                 forget' the members that have ended for good",
                self.target.node
            )));
        }
        Ok(())
    }

    /// Repeats `check_no_slot_is_cut_off` after a pause. Call it after the last read. The pause is needed because INFO
    /// lags: a cut-off node may already reply as if a slot had no keys. A quick copy could then miss these keys and
    /// still report success.
    pub(super) fn confirm_no_slot_was_cut_off(&mut self) -> Result<()> {
        if self.is_rondache {
            thread::sleep(STATUS_LAG_MAX);
        }
        self.check_no_slot_is_cut_off()
    }

    /// The databases that have keys, each with its number of keys.
    pub(super) fn key_counts_by_db(&mut self) -> Result<Vec<(usize, u64)>> {
        self.check_no_slot_is_cut_off()?;
        let parse = |(name, value): (String, String)| {
            Some((
                name.strip_prefix("db")?.parse().ok()?,
                value.strip_prefix("keys=")?.split(',').next()?.parse().ok()?,
            ))
        };
        let mut counts: BTreeMap<usize, u64> = self.info_fields("keyspace")?.into_iter().filter_map(parse).collect();
        // On Rondache, use DBSIZE too: INFO omits the keys of a member that does not reply, whereas DBSIZE waits for
        // that member's failover. DBSIZE also fails at a node that is still looking for its cluster.
        for db in 0..if self.is_rondache { rondache_store::DATABASES } else { 0 } {
            match self.query_in_db(db, &[b"DBSIZE"]) {
                Ok(Value::Integer(keys)) => _ = counts.insert(db, keys.unsigned_abs()),
                Err(TransferError::Client(ClientError::Refused { refusal, .. })) if refusal.starts_with("NOPERM") => {}
                other => _ = other?,
            }
        }
        Ok(counts.into_iter().filter(|(_, keys)| *keys > 0).collect())
    }

    /// The number of keys in all databases.
    pub(super) fn key_count(&mut self) -> Result<u64> {
        Ok(self.key_counts_by_db()?.iter().map(|(_, keys)| keys).sum())
    }

    /// Runs one SCAN. Returns key names and the next cursor, which is `None` at the end. The first cursor is 0.
    pub(super) fn scan(&mut self, db: usize, cursor: &[u8]) -> Result<(Vec<Bytes>, Option<Bytes>)> {
        let Value::Array(reply) = self.query_in_db(db, &[b"SCAN", cursor, b"COUNT", SCAN_COUNT])? else {
            return Err(self.refusal_error(b"an unknown reply to SCAN"));
        };
        let [Value::Bulk(next), Value::Array(keys)] = &reply[..] else {
            return Err(self.refusal_error(b"an unknown reply to SCAN"));
        };
        let keys = keys.iter().filter_map(|key| if let Value::Bulk(key) = key { Some(key.clone()) } else { None });
        Ok((keys.collect(), Some(next.clone()).filter(|next| next != "0")))
    }

    /// Returns the keys that do not exist.
    pub(super) fn missing_keys(&mut self, db: usize, keys: Vec<Bytes>) -> Result<Vec<Bytes>> {
        let mut requests = Requests::default();
        keys.iter().for_each(|key| requests.push(&[b"EXISTS", key]));
        let replies = self.send_with_retries(db, &requests)?;
        if let Some(error) = replies.iter().find_map(Value::as_error) {
            return Err(self.refusal_error(error));
        }
        Ok(keys.into_iter().zip(replies).filter(|(_, reply)| *reply == Value::Integer(0)).map(|(key, _)| key).collect())
    }

    /// Reads the DUMP payload and the deadline of each key, in one pipeline.
    pub(super) fn dump(&mut self, db: usize, keys: &[Bytes]) -> Result<Vec<DumpedKey>> {
        let mut requests = Requests::default();
        keys.iter().for_each(|key| self.push_dump(&mut requests, key));
        let mut replies = self.send_with_retries(db, &requests)?;
        let is_too_large = |error| String::from_utf8_lossy(error).contains(pieces::REPLY_TOO_LARGE);
        let large = Vec::from_iter((0..keys.len()).filter(|at| replies[2 * at].as_error().is_some_and(is_too_large)));
        for at in large {
            replies[2 * at] = pieces::dump(self, db, &keys[at])?;
        }
        self.check_no_slot_is_cut_off()?;
        keys.iter().zip(replies.chunks(2)).map(|(key, replies)| self.parse_dump_replies(key, replies)).collect()
    }

    /// Reads keys, each with the offset of the replication stream at that moment.
    pub(super) fn dump_with_offsets(&mut self, db: usize, keys: &[Bytes]) -> Result<Vec<(DumpedKey, u64)>> {
        let mut requests = Requests::default();
        for key in keys {
            requests.push(&[b"MULTI"]);
            self.push_dump(&mut requests, key);
            requests.push(&[b"ROLE"]);
            requests.push(&[b"EXEC"]);
        }
        let replies = self.send_with_retries(db, &requests)?;

        let read = |(key, replies): (&Bytes, &[Value])| match replies {
            [.., Value::Array(replies)] if replies.len() == 3 => {
                Ok((self.parse_dump_replies(key, &replies[..2])?, offset_from_role_reply(&replies[2])))
            }
            _ => {
                Err(self.refusal_error(replies.iter().find_map(Value::as_error).unwrap_or(b"an unknown reply to EXEC")))
            }
        };
        keys.iter().zip(replies.chunks(5)).map(read).collect()
    }

    /// The offset of the replication stream.
    pub(super) fn replication_offset(&mut self) -> Result<u64> {
        self.query(&[b"ROLE"]).map(|role| offset_from_role_reply(&role))
    }

    fn push_dump(&self, requests: &mut Requests, key: &[u8]) {
        requests.push(&[b"DUMP", key]);
        requests.push(&[if self.has_pexpiretime { b"PEXPIRETIME" } else { b"PTTL" }, key]);
    }

    fn parse_dump_replies(&self, key: &Bytes, replies: &[Value]) -> Result<DumpedKey> {
        let (payload, deadline) = match replies {
            // Treat an empty collection as a missing key: Valkey dumps one for a hash whose fields have all expired.
            // The pattern is a non-string type, length 0, and the 10-byte footer.
            [Value::Bulk(payload), _] if matches!(payload[..], [1..=255, 0, _, _, _, _, _, _, _, _, _, _]) => {
                (None, UnixTime::ZERO)
            }
            [Value::Bulk(payload), Value::Integer(-1)] => (Some(payload.clone()), UnixTime::ZERO),
            [Value::Bulk(payload), Value::Integer(ms @ 0..)] => {
                let counted_from = if self.has_pexpiretime { UnixTime::ZERO } else { clock::unix_time() };
                (Some(payload.clone()), counted_from + ms.unsigned_abs())
            }
            _ => match replies.iter().find_map(Value::as_error) {
                Some(error) => return Err(self.refusal_error(error)),
                None => (None, UnixTime::ZERO),
            },
        };
        Ok(DumpedKey { key: key.clone(), payload: payload.map(with_known_rdb_version), deadline })
    }

    /// The source code of the server's function libraries. If the server refuses FUNCTION DUMP, that is an error only
    /// if INFO shows libraries.
    pub(super) fn libraries(&mut self) -> Result<Vec<Vec<u8>>> {
        match self.send_with_retries(0, &Requests::single(&[b"FUNCTION", b"DUMP"]))?.pop() {
            Some(Value::Bulk(payload)) => libraries::restore(&with_known_rdb_version(payload))
                .map_err(|error| self.refusal_error(error.to_string().as_bytes())),
            _ if self.info_field("memory", "number_of_libraries")?.is_some_and(|count| count != "0") => {
                Err(TransferError::Other(format!("{} has functions, but refuses FUNCTION DUMP", self.target.node)))
            }
            _ => Ok(Vec::new()),
        }
    }
}

/// Gives a DUMP payload a known RDB version. RESTORE would refuse the version of a later Redis or Valkey, even for a
/// type that it can read.
fn with_known_rdb_version(payload: Bytes) -> Bytes {
    rdb::relabel_unknown_version(&payload).map_or(payload, Bytes::from)
}

/// In the reply to ROLE, the offset is the second element for a master, and the last for a replica.
fn offset_from_role_reply(role: &Value) -> u64 {
    match role {
        Value::Array(role) => match &role[..] {
            [_, Value::Integer(offset), ..] | [.., Value::Integer(offset)] => u64::try_from(*offset).unwrap_or(0),
            _ => 0,
        },
        _ => 0,
    }
}

fn with_tls_hint(error: ClientError) -> TransferError {
    let text = error.to_string();
    let remedy = match () {
        () if text.contains("openssl") => return error.into(),
        () if text.contains("certificate") => "see --server-cacert, --server-sni and --server-cert",
        () if error.is_unreachable() && !text.contains("refused") => {
            "is the server frozen, or does only one side use TLS? A URL needs rediss:// for TLS, and --node needs --cacert"
        }
        () => return error.into(),
    };
    TransferError::Other(format!("{text}; {remedy}"))
}

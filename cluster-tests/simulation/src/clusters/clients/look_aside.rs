//! An application in front of an origin, under a rule of the shield with fixed times.
//!
//! Readers GET a key; after nil they read the origin, and SET the value some time later. Writers change the origin, and then
//! DEL or SET the key. Each reply is checked:
//!
//! - It is no error, and a GET takes no longer than its bound.
//! - While loads are shorter than `WAIT`, a key has one load at a time, and one more when its owner changes.
//! - Three `LEASE`s after a key's last write, its value is the origin's. If a failover delays the SET of a load beyond
//!   `LEASE`, the time counts from that SET.

use std::collections::BTreeMap;

use rondache_protocol::{resp::value::Value, time::ComponentTime};

use super::{
    Application, Now, Options,
    ask::{Call, CheckedKey, ClientRequest, Role, number_of, parse_replies},
};

pub(in crate::clusters) const WAIT_MS: u64 = 500;
pub(in crate::clusters) const CONVERGENCE_TIME_MS: u64 = 3 * LEASE_MS;
const LEASE_MS: u64 = 3000;
/// The application uses one key in each of these slots.
const SLOTS: [u16; 6] = [0, 5, 10, 15, 19, 22];
/// The number of clients that write. Each writer has its own keys.
const WRITERS: usize = 2;

/// A row of the origin.
#[derive(Default)]
struct OriginRow {
    version: i64,
    /// When the cache acknowledged the DEL or SET for the row's last change. `None`: it is under way, or there was
    /// none.
    written_at: Option<ComponentTime>,
    loads: usize,
    /// When a reader last stored an outdated version of the row in the cache.
    outdated_at: ComponentTime,
}

/// The origin, and the state of the application's clients.
#[derive(Default)]
pub(in crate::clusters) struct LookAside {
    pub(in crate::clusters) is_writing: bool,
    /// Whether loads may take longer than `WAIT`, and writers may SET. In both cases several clients may load a key at
    /// once.
    pub(in crate::clusters) allows_concurrent_loads: bool,
    /// The longest time that a GET may take.
    pub(in crate::clusters) read_ms_max: u64,
    /// The number of values that were compared with the origin.
    pub(in crate::clusters) compared: u64,
    rows: BTreeMap<u16, OriginRow>,
    /// For each client that is reading the origin: when it finishes, and the SET that it then sends.
    loading: BTreeMap<usize, (ComponentTime, ClientRequest)>,
}

impl Application for LookAside {
    fn next(&mut self, role: Role, random: &mut fastrand::Rng, _: &Options, host: usize, now: Now) -> Option<Call> {
        let Role::Plain(client) = role else { return None };
        let ask = match self.loading.get(&client) {
            Some((done_at, _)) if now.time < *done_at => return None,
            Some(_) => {
                // Count the load as finished now, because the SET may release the lease long before its reply arrives.
                let (_, set) = self.loading.remove(&client)?;
                self.rows.entry(set.slots()[0]).or_default().loads -= 1;
                set
            }
            None if client >= WRITERS => ClientRequest::Get(CheckedKey::hot(random.choice(SLOTS)?)),
            None if self.is_writing && random.u8(..12) == 0 => {
                let slot = random.choice(SLOTS.into_iter().skip(client).step_by(WRITERS))?;
                let row = self.rows.entry(slot).or_default();
                row.version += 1;
                row.written_at = None;
                if self.allows_concurrent_loads && random.bool() {
                    ClientRequest::Set(CheckedKey::hot(slot), row.version)
                } else {
                    ClientRequest::Delete(CheckedKey::hot(slot))
                }
            }
            None => return None,
        };

        Some(Call { client, role, asks: vec![ask], host, called_at: now.time })
    }

    fn take_replies(&mut self, call: &Call, replies: &[u8], now: Now) {
        let ask = &call.asks[0];
        let reply = &parse_replies(replies)[0];
        let slot = ask.slots()[0];
        let row = self.rows.entry(slot).or_default();

        let told = || format!("{ask:?} at host {}, from {} to {} ms: {reply:?}", call.host, call.called_at, now.time);
        assert!(reply.as_error().is_none(), "{}", told());
        assert!(ask.is_write() || now.time - call.called_at <= self.read_ms_max, "too late: {}", told());

        match reply {
            Value::Null => {
                row.loads += 1;
                assert!(self.allows_concurrent_loads || row.loads <= 2, "a third load at a time: {}", told());
                let load_ms = fastrand::u64(20..if self.allows_concurrent_loads { 3 * WAIT_MS } else { WAIT_MS / 4 });
                self.loading
                    .insert(call.client, (now.time + load_ms, ClientRequest::Set(CheckedKey::hot(slot), row.version)));
            }
            Value::Bulk(text) => {
                if row.written_at.is_some_and(|written_at| {
                    call.called_at > (written_at + LEASE_MS).max(row.outdated_at) + 2 * LEASE_MS
                }) {
                    assert_eq!(number_of(text), row.version, "written at {:?}: {}", row.written_at, told());
                    self.compared += 1;
                }
            }
            _ if call.client < WRITERS => row.written_at = Some(now.time),
            _ => {
                if *ask != ClientRequest::Set(CheckedKey::hot(slot), row.version) {
                    row.outdated_at = now.time;
                }
            }
        }
    }
}

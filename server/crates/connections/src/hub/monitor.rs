//! MONITOR: clients that see every command.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use super::HubContext;
use crate::client::Client;

/// The clients that use MONITOR.
#[derive(Debug)]
pub struct Monitors {
    /// The number of monitors. Read without the lock before each command.
    len: AtomicUsize,
    /// One lock, so that all monitors see the commands in the same order.
    list: Mutex<Vec<Arc<Client>>>,
    live: Arc<HubContext>,
}

impl Monitors {
    pub(super) fn new(live: Arc<HubContext>) -> Self {
        Self { len: AtomicUsize::new(0), list: Mutex::default(), live }
    }

    /// The number of clients.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// Makes a client a monitor, unless it is one already.
    pub fn add(&self, client: &Arc<Client>) {
        let mut list = self.list.lock();
        if list.iter().all(|other| other.id != client.id) {
            list.push(client.clone());
            client.facts().is_monitor = true;
        }
        self.len.store(list.len(), Ordering::Relaxed);
    }

    /// Ends a client's MONITOR, if it has one.
    pub fn remove(&self, client: &Client) {
        if !std::mem::take(&mut client.facts().is_monitor) {
            return;
        }
        let mut list = self.list.lock();
        list.retain(|other| other.id != client.id);
        self.len.store(list.len(), Ordering::Relaxed);
    }

    /// Shows a command to all monitors, with the address that it came from.
    pub fn feed_command<'a>(&self, now_us: u64, db: usize, source: &dyn Display, args: impl Iterator<Item = &'a [u8]>) {
        let line = self.live.charge_message(format_monitor_line(now_us, db, source, args));
        let limit = self.live.pubsub_output_limit();
        for client in self.list.lock().iter() {
            client.mailbox.push(line.clone(), &limit);
        }
    }
}

/// A line of MONITOR: time, database, client, and the quoted words of the command.
fn format_monitor_line<'a>(
    now_us: u64,
    db: usize,
    source: &dyn Display,
    args: impl Iterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let mut line = format!("+{}.{:06} [{db} {source}]", now_us / 1_000_000, now_us % 1_000_000).into_bytes();
    for arg in args {
        line.extend_from_slice(b" \"");
        for &byte in arg {
            push_escaped_byte(&mut line, byte);
        }
        line.push(b'"');
    }
    line.extend_from_slice(b"\r\n");
    line
}

fn push_escaped_byte(line: &mut Vec<u8>, byte: u8) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    match byte {
        b'\\' | b'"' => line.extend_from_slice(&[b'\\', byte]),
        b'\n' => line.extend_from_slice(b"\\n"),
        b'\r' => line.extend_from_slice(b"\\r"),
        b'\t' => line.extend_from_slice(b"\\t"),
        7 => line.extend_from_slice(b"\\a"),
        8 => line.extend_from_slice(b"\\b"),
        b' '..=b'~' => line.push(byte),
        _ => line.extend_from_slice(&[b'\\', b'x', HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn line_contains_time_database_client_and_quoted_words() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 5000));
        let args: [&[u8]; 3] = [b"set", b"a\"\\", b"\x00\n\xff "];
        let line = format_monitor_line(1_700_000_000_000_042, 3, &addr, args.into_iter());
        let expected = r#"+1700000000.000042 [3 127.0.0.1:5000] "set" "a\"\\" "\x00\n\xff ""#;
        assert_eq!(String::from_utf8(line).unwrap(), format!("{expected}\r\n"));
    }
}

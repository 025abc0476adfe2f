//! An application with two instances, and what must hold for it whatever happens to the cluster.

use super::{
    cluster::Cluster,
    driver::{Client, Library, Mode, eventually, names},
};

const KEYS: usize = 24;
const CHANNELS: usize = 4;
const LOCKS: usize = 5;

pub(super) struct Application {
    pub(super) name: String,
    /// Keeps local copies, listens, and holds the locks.
    reader: Client,
    /// Changes the keys, publishes, and tries to take the locks.
    writer: Client,
    /// These are cached before the cluster changes, and written only afterwards.
    quiet_keys: Vec<String>,
    /// These are written and read while the cluster changes.
    busy_keys: Vec<String>,
    channels: Vec<String>,
    locks: Vec<String>,
    /// Makes each value, message and lock's name a new one.
    serial: usize,
}

impl Application {
    pub(super) fn open(library: Library, mode: Mode, cluster: &Cluster) -> Self {
        let name = format!("{library:?}:{mode:?}");
        let mut application = Self {
            reader: Client::open(library, mode, &cluster.addrs(mode)),
            writer: Client::open(library, mode, &cluster.addrs(mode)),
            quiet_keys: names(&format!("{name}:quiet"), KEYS),
            busy_keys: names(&format!("{name}:busy"), KEYS),
            channels: names(&format!("{name}:channel"), CHANNELS),
            locks: Vec::new(),
            serial: 0,
            name,
        };

        for key in application.quiet_keys.iter().chain(&application.busy_keys) {
            application.writer.retry(&["set", key, "0"]);
        }
        for channel in &application.channels {
            application.reader.retry(&["subscribe", channel]);
        }
        application
    }

    /// Only for Redisson: its next locks get a long TTL, and need no renewal.
    pub(super) fn disable_watchdog(&mut self) {
        self.reader.call(&["disable-watchdog"]);
    }

    /// A cache that is switched off would pass every other check. No other client may read meanwhile.
    pub(super) fn assert_reads_are_local(&mut self, cluster: &Cluster) {
        eventually(|| {
            let hits_before = cluster.hits();
            for key in &self.quiet_keys {
                self.reader.try_call(&["get-cached", key])?;
            }

            let were_local = cluster.hits() == hits_before;
            were_local.then_some(()).ok_or_else(|| format!("{} keeps no local copies", self.name))
        });
    }

    /// Does one step of work. It may fail while the cluster changes, but no lock may get a second holder.
    pub(super) fn work(&mut self) -> Result<(), String> {
        let value = self.next_value();
        let key = &self.busy_keys[self.serial % KEYS];
        self.writer.try_call(&["set", key, &value])?;
        self.reader.try_call(&["get-cached", key])?;

        self.contest_lock(self.serial % LOCKS)
    }

    pub(super) fn assert_no_busy_key_stays_stale(&mut self) {
        // A write that failed may have taken effect, so only the server knows these values.
        for key in &self.busy_keys {
            eventually(|| self.reader.check(&["get-cached", key], &self.writer.try_call(&["get", key])?));
        }
    }

    pub(super) fn assert_no_quiet_key_stays_stale(&mut self) {
        let value = self.next_value();
        for key in &self.quiet_keys {
            self.writer.retry(&["set", key, &value]);
        }
        for key in &self.quiet_keys {
            self.reader.wait_for(&["get-cached", key], &value);
        }
    }

    pub(super) fn assert_no_listener_stays_deaf(&mut self) {
        let message = self.next_value();
        for channel in &self.channels {
            // A message is lost if its listener is just reconnecting.
            eventually(|| {
                self.writer.try_call(&["publish", channel, &message])?;
                self.reader.check(&["last-message", channel], &message)
            });
        }
    }

    /// Also takes the locks, and replaces those that the library has given up.
    pub(super) fn assert_no_lock_has_two_holders(&mut self) {
        self.locks.retain(|lock| self.reader.call(&["has-lost-lock", lock]) == "false");
        while self.locks.len() < LOCKS {
            let lock = eventually(|| self.take_new_lock());
            self.locks.push(lock);
        }

        for at in 0..LOCKS {
            eventually(|| self.contest_lock(at));
        }
    }

    fn take_new_lock(&mut self) -> Result<String, String> {
        let number = self.next_value();
        let lock = format!("{}:lock:{number}", self.name);
        self.reader.check(&["try-lock", &lock], "true")?;
        Ok(lock)
    }

    fn contest_lock(&mut self, at: usize) -> Result<(), String> {
        let lock = &self.locks[at];
        let mut is_held = || self.reader.call(&["has-lost-lock", lock]) == "false";

        if is_held() && self.writer.try_call(&["try-lock", lock])? == "true" {
            assert!(!is_held(), "{lock} has a second holder");
        }
        Ok(())
    }

    fn next_value(&mut self) -> String {
        self.serial += 1;
        self.serial.to_string()
    }
}

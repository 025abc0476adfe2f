//! The audit log (`audit-log`): one JSON line for each event that concerns security.
//!
//! ```text
//! workers, cluster thread ── lines, never waiting ──► queue ──► a task that writes them ──► file or standard output
//! ```
//! Lines that the queue has no room for are lost. The next line says how many.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rondache_config::settings::{Settings, SettingsCell};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

/// The value of `audit-log` for standard output.
const STDOUT: &str = "stdout";

/// The largest number of lines that wait to be written.
const QUEUED_LINES_MAX: usize = 4096;

/// Lines that are written at once.
const LINES_PER_WRITE_MAX: usize = 256;

/// Texts in audit events are truncated to this many bytes. Together with `QUEUED_LINES_MAX` this bounds the queue's
/// memory.
const TEXT_LEN_MAX: usize = 1024;

/// Only the node's own user may read the file.
const LOG_FILE_MODE: u32 = 0o600;

/// An event. `user` is the user of the client that caused it.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event<'a> {
    /// A client has logged in.
    Login {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
    },
    /// A login has failed.
    LoginFailed {
        /// The name that the client has given.
        user: &'a str,
        /// The client's address.
        client: String,
    },
    /// A command was denied.
    Denied {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
        /// The command.
        command: &'a str,
        /// The kind of thing that the user may not use: see [`Reason`](rondache_acl::log::Reason).
        reason: &'static str,
        /// The key, channel or database. Only with `audit-log-keys`.
        #[serde(skip_serializing_if = "Option::is_none")]
        object: Option<String>,
    },
    /// A command for operators was called.
    Command {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
        /// The command.
        command: &'a str,
    },
    /// A user was created or changed.
    UserChanged {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
        /// The name of the changed user.
        changed: &'a str,
        /// The changed user's permissions.
        rules: &'a str,
    },
    /// A user was deleted.
    UserDeleted {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
        /// The name of the deleted user.
        deleted: &'a str,
    },
    /// A setting was changed.
    SettingChanged {
        /// The client's user.
        user: &'a str,
        /// The client's address.
        client: String,
        /// The parameter.
        setting: &'a str,
        /// The setting's new value, unless that is a secret.
        value: &'a str,
    },
    /// The cluster's secrets were read again.
    SecretsChanged {
        /// The path in `cluster-secret-file`.
        file: &'a str,
    },
    /// A node has joined the cluster.
    MemberJoined {
        /// The member's name.
        member: &'a str,
        /// The address of its bus port.
        address: String,
    },
    /// A node has left the cluster, or counts as dead.
    MemberLeft {
        /// The member's name.
        member: &'a str,
        /// The address of its bus port.
        address: String,
    },
    /// A connection to the bus port was refused.
    MemberRefused {
        /// The connection's source address.
        address: String,
        /// The reason for the refusal.
        reason: &'a str,
    },
    /// Audit lines were lost at this point of the log.
    LinesLost {
        /// The number of lost lines.
        count: u64,
    },
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    #[serde(flatten)]
    event: &'a Event<'a>,
}

/// The audit log. Any thread can add events.
#[derive(Debug)]
pub struct Audit {
    is_on: AtomicBool,
    shows_keys: AtomicBool,
    /// The destination, from the setting `audit-log`.
    path: Mutex<String>,
    lines: mpsc::Sender<String>,
    /// Taken by [`Audit::run`].
    queue: Mutex<Option<mpsc::Receiver<String>>>,
    lost: AtomicU64,
}

impl Audit {
    /// A log that follows changes of the settings.
    pub(crate) fn new(settings: &SettingsCell) -> Arc<Self> {
        let (lines, queue) = mpsc::channel(QUEUED_LINES_MAX);
        let audit = Arc::new(Self {
            is_on: AtomicBool::new(false),
            shows_keys: AtomicBool::new(false),
            path: Mutex::default(),
            lines,
            queue: Mutex::new(Some(queue)),
            lost: AtomicU64::new(0),
        });
        let adopted = audit.clone();
        settings.on_change(move |settings| adopted.apply_settings(settings));
        audit
    }

    fn apply_settings(&self, settings: &Settings) {
        self.path.lock().clone_from(&settings.audit_log);
        self.shows_keys.store(settings.audits_keys, Relaxed);
        self.is_on.store(!settings.audit_log.is_empty(), Relaxed);
    }

    /// Whether there is an audit log.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns the name of a denied key, channel or database, truncated for [`Event::Denied`]. `None` if
    /// `audit-log-keys` is off.
    pub(crate) fn denied_object_if_enabled(&self, object: &str) -> Option<String> {
        self.shows_keys.load(Relaxed).then(|| truncate_for_audit(object).to_owned())
    }

    /// Queues an event, if the log is on. Never waits: if the queue is full, the event is counted as lost.
    pub fn add(&self, event: &Event<'_>) {
        if self.is_on() && self.lines.try_send(to_json_line(event)).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
    }

    /// Writes the lines until the node shuts down. Only the first call does anything.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let Some(mut queue) = self.queue.lock().take() else { return };
        let mut lines = Vec::new();
        let mut has_failed = false;
        loop {
            let count = tokio::select! {
                biased;
                count = queue.recv_many(&mut lines, LINES_PER_WRITE_MAX) => count,
                () = shutdown.cancelled(), if !queue.is_closed() => {
                    // Accept no new lines. Those already queued are still written.
                    queue.close();
                    continue;
                }
            };
            if count == 0 {
                return;
            }

            let lost = self.lost.swap(0, Relaxed);
            if lost > 0 {
                lines.push(to_json_line(&Event::LinesLost { count: lost }));
            }
            let path = self.path.lock().clone();
            let text = lines.concat();
            lines.clear();

            // Write on another thread, so that a slow disk does not keep this one from accepting connections.
            let written = tokio::task::spawn_blocking(move || write(&path, &text)).await;
            let error = match written {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(error) => Some(error.to_string()),
            };

            if let Some(error) = &error {
                self.lost.fetch_add(count as u64 + lost, Relaxed);
                if !has_failed {
                    tracing::error!(error, "the audit log cannot be written; its lines are lost");
                }
            }
            has_failed = error.is_some();
        }
    }
}

fn to_json_line(event: &Event<'_>) -> String {
    let mut time = String::new();
    // Writing to a String cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    // Encoding as JSON cannot fail, because all keys are strings.
    serde_json::to_string(&Line { time, event }).unwrap_or_default() + "\n"
}

/// Truncates a text to `TEXT_LEN_MAX` bytes.
pub fn truncate_for_audit(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_LEN_MAX)]
}

/// Appends to the file. It is opened each time, so that log rotation can rename it.
fn write(path: &str, text: &str) -> io::Result<()> {
    if path == STDOUT {
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        return out.flush();
    }
    OpenOptions::new().append(true).create(true).mode(LOG_FILE_MODE).open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_to(path: &str) -> (SettingsCell, Arc<Audit>) {
        let settings = SettingsCell::new(Settings { audit_log: path.to_owned(), ..Settings::default() });
        let audit = Audit::new(&settings);
        (settings, audit)
    }

    fn command(name: &str) -> Event<'_> {
        Event::Command { user: "u", client: "1.2.3.4:5".to_owned(), command: name }
    }

    /// Writes all lines of the queue, and returns the file without the times.
    async fn flush_and_read_lines(audit: &Arc<Audit>, path: &str) -> Vec<String> {
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        audit.clone().run(shutdown).await;
        let text = std::fs::read_to_string(path).unwrap();
        text.lines().map(|line| line.split_once("Z\",").expect("a time").1.to_owned()).collect()
    }

    #[tokio::test]
    async fn events_are_lines_of_json() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let path = path.to_str().unwrap();
        let (settings, audit) = log_to(path);
        let denied = |audit: &Audit| Event::Denied {
            user: "a\"b",
            client: "x".to_owned(),
            command: "get",
            reason: "key",
            object: audit.denied_object_if_enabled("secret"),
        };

        audit.add(&command("config|set"));
        audit.add(&denied(&audit));
        settings
            .update(|settings| {
                settings.audits_keys = true;
                Ok::<(), ()>(())
            })
            .unwrap();
        audit.add(&denied(&audit));

        assert_eq!(
            flush_and_read_lines(&audit, path).await,
            [
                r#""event":"command","user":"u","client":"1.2.3.4:5","command":"config|set"}"#,
                r#""event":"denied","user":"a\"b","client":"x","command":"get","reason":"key"}"#,
                r#""event":"denied","user":"a\"b","client":"x","command":"get","reason":"key","object":"secret"}"#,
            ]
        );
    }

    #[tokio::test]
    async fn lines_beyond_the_queue_are_lost_and_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let path = path.to_str().unwrap();
        let (_settings, audit) = log_to(path);
        (0..QUEUED_LINES_MAX + 7).for_each(|_| audit.add(&command("x")));
        let lines = flush_and_read_lines(&audit, path).await;
        assert_eq!(lines.len(), QUEUED_LINES_MAX + 1);
        assert_eq!(lines[LINES_PER_WRITE_MAX], r#""event":"lines-lost","count":7}"#);
    }

    #[test]
    fn nothing_is_queued_without_a_log() {
        let (_settings, audit) = log_to("");
        audit.add(&command("x"));
        assert_eq!(audit.lines.capacity(), QUEUED_LINES_MAX);
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(truncate_for_audit("short"), "short");
        assert_eq!(truncate_for_audit(&"é".repeat(TEXT_LEN_MAX)).len(), TEXT_LEN_MAX);
        assert_eq!(truncate_for_audit(&format!("x{}", "é".repeat(TEXT_LEN_MAX))).len(), TEXT_LEN_MAX - 1);
    }
}

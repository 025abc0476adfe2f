//! A scripted node. Its replies to each command are part of the test, so that it can misbehave.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use rondache_client::ClientBuilder;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use crate::client::support::patient_builder;

/// The reaction to a command.
pub(crate) enum MockAction {
    /// Send this reply.
    Reply(String),
    /// Send this reply, and close the connection.
    ReplyAndClose(String),
    /// Close the connection.
    Close,
    /// Send no reply.
    Ignore,
}

impl MockAction {
    pub(crate) fn reply(text: impl Into<String>) -> Self {
        Self::Reply(text.into())
    }
}

/// A listening node. Dropping it closes the listener and all connections.
pub(crate) struct MockNode {
    pub(crate) addr: SocketAddr,
    task: JoinHandle<()>,
    asked: Arc<AtomicUsize>,
    greetings: Arc<Mutex<Vec<String>>>,
}

type CommandHandler = Arc<dyn Fn(&[String]) -> MockAction + Send + Sync>;

impl MockNode {
    /// Starts a node that accepts the handshake. `script` chooses the reaction to all other commands. If it returns
    /// `Ignore` for CLUSTER SLOTS, the node replies that it is not part of a cluster.
    pub(crate) async fn start(script: impl Fn(&[String]) -> MockAction + Send + Sync + 'static) -> Self {
        Self::serve(listen().await, script)
    }

    /// Like [`MockNode::start`], but with an existing listener, so that scripts can contain its address.
    pub(crate) fn serve(
        listener: TcpListener,
        script: impl Fn(&[String]) -> MockAction + Send + Sync + 'static,
    ) -> Self {
        let addr = listener.local_addr().expect("it listens");
        let asked = Arc::new(AtomicUsize::new(0));
        let greetings = Arc::<Mutex<Vec<String>>>::default();
        let script: CommandHandler = Arc::new(script);

        let count = asked.clone();
        let heard = greetings.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve_connection(stream, script.clone(), count.clone(), heard.clone()));
            }
        });
        Self { addr, task, asked, greetings }
    }

    /// Returns the number of received commands, without those of the handshake and CLUSTER.
    pub(crate) fn command_count(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }

    /// Returns how many handshakes contained this command.
    pub(crate) fn handshakes_with_command(&self, name: &str) -> usize {
        self.greetings.lock().iter().filter(|known| *known == name).count()
    }

    pub(crate) fn client_builder(&self) -> ClientBuilder {
        patient_builder().seed(self.addr.to_string())
    }
}

impl Drop for MockNode {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.expect("a free port")
}

/// Returns a reply to CLUSTER SLOTS in which one node owns all slots.
pub(crate) fn single_owner_slots_reply(addr: SocketAddr) -> String {
    format!("*1\r\n*3\r\n:0\r\n:16383\r\n*3\r\n$9\r\n127.0.0.1\r\n:{}\r\n$2\r\nid\r\n", addr.port())
}

/// Whether a request is this command.
pub(crate) fn is_command(words: &[String], name: &str) -> bool {
    words.first().is_some_and(|word| word.eq_ignore_ascii_case(name))
}

async fn serve_connection(
    mut stream: TcpStream,
    script: CommandHandler,
    asked: Arc<AtomicUsize>,
    greetings: Arc<Mutex<Vec<String>>>,
) {
    let mut buf = Vec::new();
    loop {
        while let Some((words, len)) = parse_request(&buf) {
            buf.drain(..len);
            let act = match words.first().map(|word| word.to_ascii_uppercase()).as_deref() {
                Some("HELLO") => MockAction::reply("%1\r\n+proto\r\n:3\r\n"),
                Some("CLIENT") => MockAction::reply("+OK\r\n"),
                Some("READONLY") => {
                    greetings.lock().push("READONLY".to_owned());
                    MockAction::reply("+OK\r\n")
                }
                Some("RONDACHE") => MockAction::reply("-ERR unknown command 'RONDACHE'\r\n"),
                Some("CLUSTER") => match script(&words) {
                    MockAction::Ignore => MockAction::reply("-ERR This instance has cluster support disabled\r\n"),
                    act => act,
                },
                _ => {
                    asked.fetch_add(1, Ordering::SeqCst);
                    script(&words)
                }
            };

            let (text, ends) = match act {
                MockAction::Reply(text) => (text, false),
                MockAction::ReplyAndClose(text) => (text, true),
                MockAction::Close => (String::new(), true),
                MockAction::Ignore => continue,
            };
            if stream.write_all(text.as_bytes()).await.is_err() || ends {
                return;
            }
        }

        let mut chunk = [0; 4096];
        match stream.read(&mut chunk).await {
            Ok(len @ 1..) => buf.extend_from_slice(&chunk[..len]),
            _ => return,
        }
    }
}

/// Returns the first command of a buffer and its length, if the command is complete.
fn parse_request(buf: &[u8]) -> Option<(Vec<String>, usize)> {
    let mut at = 0;
    let number = |at: &mut usize| -> Option<usize> {
        let rest = &buf[*at..];
        let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
        let number = std::str::from_utf8(&rest[1..end]).ok()?.parse().ok()?;
        *at += end + 2;
        Some(number)
    };

    let count = number(&mut at)?;
    let mut words = Vec::new();
    for _ in 0..count {
        let len = number(&mut at)?;
        let word = buf.get(at..at + len)?;
        words.push(String::from_utf8_lossy(word).into_owned());
        at += len + 2;
    }
    (at <= buf.len()).then_some((words, at))
}

//! Accepts connections at the bus port and passes them on by their purpose.

use std::{
    fmt,
    mem::Discriminant,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use rondache_cluster::member::View;
use rondache_protocol::{
    bus::{
        codec::{self, MESSAGE_LEN_MAX},
        frame,
        hello::{Accepter, HelloError, Peer, PendingAdmission, Purpose, Refusal},
        identity::Identity,
        record::RecordCipher,
    },
    time::{ComponentClock, ComponentTime},
};
use rondache_system::log_limit::LogRateLimiter;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, yield_now},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    control::{Answer, CONTROL_FRAME_KIND, Control, QUESTION_FRAME_KIND, Question, to_frame},
    credentials::Credentials,
    dial::{
        DialError, HANDSHAKE_TIMEOUT, check_advertised_addr, handle_handshake_frame, send_refusal_and_close,
        set_socket_options,
    },
    handshakes::HandshakeLimiter,
    stream::{BusStream, DetachedStream},
};
use crate::meter::{InFlightCharge, Meter};

/// The time limit for reading another node's one-off request (a `Question`), and for answering it.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed `accept`, for example when no file descriptor is left.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// Takes accepted connections of [`Purpose::Forward`], [`Purpose::Replicate`] and [`Purpose::Relay`], and this node's
/// credentials. It is called on the cluster's thread and passes the connection to a worker.
pub type OnStream = Arc<dyn Fn(Peer, DetachedStream, &Arc<Credentials>) + Send + Sync>;

/// A callback for refused connections, with their address and the reason. It is rate-limited like their log lines.
pub type OnRefusal = Arc<dyn Fn(SocketAddr, &str) + Send + Sync>;

/// A message from the bus port that the cluster thread handles itself.
#[derive(Debug)]
pub(crate) enum Inbound {
    /// A control message with its sender. The `InFlightCharge` counts the decoded message as in-flight memory, so that
    /// no key is evicted for it.
    Control(Identity, Control, InFlightCharge),
    /// A one-off request of another node, for example to join, with its sender and the channel for the answer.
    Question(Peer, Question, oneshot::Sender<Answer>),
}

/// Serves the bus port.
pub(crate) struct BusListener {
    /// This node's credentials for every handshake.
    pub(crate) credentials: Arc<Credentials>,
    /// The running handshakes.
    pub(crate) handshakes: HandshakeLimiter,
    /// The members.
    pub view: watch::Receiver<Arc<View>>,
    /// Receives accepted connections for remote requests, replication and relaying.
    pub(crate) on_stream: OnStream,
    /// Reports refused connections to the audit log.
    pub(crate) on_refusal: OnRefusal,
    /// Receives control messages and questions. While the channel is full, their connections are not read.
    pub(crate) inbound: mpsc::Sender<Inbound>,
    /// Counts the control messages that wait for the coordinator.
    pub(crate) memory: Arc<dyn Meter>,
    /// Limits log lines about rejected connections.
    pub(crate) refusal_log_limiter: Mutex<LogRateLimiter<Option<Discriminant<Refusal>>, ComponentClock>>,
    /// When the listener started. The log rate limiter's clock counts from here.
    pub started: Instant,
}

impl fmt::Debug for BusListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusListener").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}

impl BusListener {
    /// Accepts connections until this future is dropped, which also ends the connections that are served here.
    pub(crate) async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut tasks = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = tasks.join_next() => continue,
            };

            match accepted {
                Ok((stream, from)) => {
                    let gives_way = self.handshakes.begin(from.ip(), |addr| self.is_member(addr));
                    let this = self.clone();
                    tasks.spawn(async move {
                        let shaken = tokio::select! {
                            shaken = this.handshake_or_log_refusal(stream, from) => shaken,
                            _ = gives_way => None,
                        };
                        if let Some((stream, peer)) = shaken {
                            this.serve(stream, peer).await;
                        }
                    });

                    // `handshakes.begin` may have aborted an older handshake to make room. Yield, so that it closes its
                    // socket.
                    yield_now().await;
                }
                Err(error) => {
                    if self.may_log(Ipv4Addr::UNSPECIFIED.into(), None) {
                        tracing::warn!(%error, "could not accept a connection on the bus port");
                    }
                    sleep(ACCEPT_ERROR_BACKOFF).await;
                }
            }
        }
    }

    fn is_member(&self, addr: IpAddr) -> bool {
        self.view.borrow().live().any(|member| member.info.addrs.bus.ip() == addr)
    }

    async fn handshake_or_log_refusal(&self, stream: TcpStream, from: SocketAddr) -> Option<(BusStream, Peer)> {
        match accept(stream, &self.credentials, |peer| self.authorize_peer(peer)).await {
            Ok(shaken) => Some(shaken),
            Err(error) if error.is_caused_by_joining() => {
                tracing::debug!(%from, "refused a connection on the bus port: {error}");
                None
            }
            Err(error) => {
                if self.may_log(from.ip(), error.refusal_kind()) {
                    tracing::warn!(%from, "refused a connection on the bus port: {error}");
                    (self.on_refusal)(from, &error.to_string());
                }
                None
            }
        }
    }

    /// Checks that an authenticated peer may connect for its purpose. Questions and control messages are also accepted
    /// from unknown and dead nodes, so that they can join or learn that they count as dead. An outdated generation of a
    /// member is always refused.
    fn authorize_peer(&self, peer: &Peer) -> Result<(), Refusal> {
        let view = self.view.borrow();
        let known = view.members.get(&peer.identity.id);
        if known.is_some_and(|member| member.info.identity.generation > peer.identity.generation) {
            return Err(Refusal::DeadIdentity);
        }
        match (peer.purpose, known) {
            (Purpose::Ask | Purpose::Control, _) => Ok(()),
            (_, Some(member)) if member.info.identity == peer.identity => {
                if member.may_serve() {
                    Ok(())
                } else {
                    Err(Refusal::DeadIdentity)
                }
            }
            _ => Err(Refusal::UnknownIdentity),
        }
    }

    async fn serve(&self, stream: BusStream, peer: Peer) {
        match peer.purpose {
            Purpose::Ask => self.answer_question(stream, peer).await,
            Purpose::Control => self.receive_control_messages(stream, peer.identity).await,
            Purpose::Forward | Purpose::Replicate { .. } | Purpose::Relay { .. } => match stream.detach() {
                Ok(stream) => (self.on_stream)(peer, stream, &self.credentials),
                Err(error) => tracing::debug!(%error, "an accepted connection is gone"),
            },
        }
    }

    async fn answer_question(&self, mut stream: BusStream, peer: Peer) {
        let answered = timeout(QUESTION_TIMEOUT, async {
            let mut reader = MessageReader::new(QUESTION_FRAME_KIND);
            let question: Question = reader.next(&mut stream).await.ok()???;
            let answer = match self.check_joiner(&question).await {
                Ok(()) => {
                    let (sender, answer) = oneshot::channel();
                    self.inbound.send(Inbound::Question(peer, question, sender)).await.ok()?;
                    answer.await.ok()?
                }
                Err(reason) => Answer::Refused(reason),
            };
            stream.send(&to_frame(QUESTION_FRAME_KIND, &answer).ok()?).await.ok()
        });

        if !matches!(answered.await, Ok(Some(()))) {
            tracing::debug!("a node closed its connection before the answer");
        }
    }

    /// Refuses a joining node if its address is not allowed or not reachable, or if its version is incompatible.
    async fn check_joiner(&self, question: &Question) -> Result<(), String> {
        let Question::Join(_, info) = question else { return Ok(()) };
        self.credentials.check_peer_allowed(info.addrs.bus.ip()).map_err(|refusal| refusal.to_string())?;
        self.credentials.check_version(info.protocol).await?;
        if self.view.borrow().get(&info.identity).is_some() {
            // Skip the check of the address: the node is already a member, and rejoins after a partition.
            return Ok(());
        }

        let checked = check_advertised_addr(info, &self.credentials).await;
        if let Err(reason) = &checked
            && self.may_log(info.addrs.bus.ip(), None)
        {
            tracing::warn!("refused a node that wants to join: {reason}");
        }
        checked
    }

    fn may_log(&self, from: IpAddr, kind: Option<Discriminant<Refusal>>) -> bool {
        let now = ComponentTime::from_duration(self.started.elapsed());
        self.refusal_log_limiter.lock().unwrap_or_else(PoisonError::into_inner).may_log(from, kind, now)
    }

    async fn receive_control_messages(&self, mut stream: BusStream, from: Identity) {
        let mut reader = MessageReader::new(CONTROL_FRAME_KIND);
        let decode = |payload: &[u8]| {
            let mut message = None;
            let charge = self.memory.charge_allocations(&mut || message = codec::decode(payload).ok());
            Some(Inbound::Control(from, message?, charge))
        };

        loop {
            match reader.next_decoded_by(&mut stream, decode).await {
                Ok(Some(Some(message))) => {
                    if self.inbound.send(message).await.is_err() {
                        return;
                    }
                    // A link that recovers delivers megabytes at once. If they delayed this thread's heartbeat, the node
                    // would count as frozen just while another one is faulty.
                    tokio::task::yield_now().await;
                }
                Ok(Some(None)) => {
                    tracing::warn!(peer = ?from, "dropped a control message that this binary does not know")
                }
                Ok(None) => return,
                Err(error) => {
                    tracing::debug!(peer = ?from, %error, "a control link ended");
                    return;
                }
            }
        }
    }
}

/// Reads messages from a connection.
#[derive(Debug)]
pub(crate) struct MessageReader {
    kind: u8,
    buf: Vec<u8>,
}

impl MessageReader {
    /// A reader that decodes only frames of `kind`.
    pub(crate) fn new(kind: u8) -> Self {
        Self { kind, buf: Vec::new() }
    }

    /// Reads the next frame. `None`: the connection has ended. `Some(None)`: the frame is of another kind, or this
    /// version cannot decode it.
    ///
    /// # Errors
    /// The connection broke, or the bytes are not a frame.
    pub(crate) async fn next<T: DeserializeOwned>(
        &mut self,
        stream: &mut BusStream,
    ) -> std::io::Result<Option<Option<T>>> {
        self.next_decoded_by(stream, |payload| codec::decode(payload).ok()).await
    }

    async fn next_decoded_by<T>(
        &mut self,
        stream: &mut BusStream,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> std::io::Result<Option<Option<T>>> {
        loop {
            let found = match frame::decode(&self.buf, MESSAGE_LEN_MAX) {
                Ok(found) => found,
                Err(error) => return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, error)),
            };
            if let Some((frame, used)) = found {
                let message = if frame.kind == self.kind { decode(frame.payload) } else { None };
                self.buf.drain(..used);
                return Ok(Some(message));
            }

            self.buf.reserve(16 * 1024);
            if stream.read_buf(&mut self.buf).await? == 0 {
                return Ok(None);
            }
        }
    }
}

/// Runs the handshake with a node that has connected. Its address must be admitted. `gate` decides whether the
/// authenticated peer is accepted.
///
/// # Errors
/// The peer does not speak the protocol, is too slow, or one side rejects the other.
pub(crate) async fn accept(
    mut stream: TcpStream,
    credentials: &Credentials,
    gate: impl FnOnce(&Peer) -> Result<(), Refusal>,
) -> Result<(BusStream, Peer), DialError> {
    set_socket_options(&stream);
    let shaken =
        timeout(credentials.extend_timeout(HANDSHAKE_TIMEOUT), accept_handshake(&mut stream, credentials, gate));
    let (peer, records, revocation) = shaken.await.map_err(|_| DialError::Timeout)??;
    Ok((
        BusStream::new(stream, records)
            .with_revocation(revocation)
            .with_sent_bytes_counter(credentials.traffic.new_counter(peer.identity)),
        peer,
    ))
}

async fn accept_handshake(
    stream: &mut TcpStream,
    credentials: &Credentials,
    gate: impl FnOnce(&Peer) -> Result<(), Refusal>,
) -> Result<(Peer, Option<RecordCipher>, CancellationToken), DialError> {
    let proven = authenticate_peer(stream, credentials).await;
    if let Err(DialError::Hello(HelloError::Refusing(refusal))) = &proven {
        send_refusal_and_close(stream, refusal).await;
    }
    let accepted = proven?;

    if let Err(refusal) = accepted.check_same_cluster().and_then(|()| gate(accepted.peer())) {
        stream.write_all(&accepted.refuse(refusal.clone())?).await?;
        let _ = stream.shutdown().await;
        return Err(HelloError::Refusing(refusal).into());
    }

    let revocation = credentials.revocation_token(accepted.key()).map_err(HelloError::Refusing)?;
    let (peer, answer, records) = accepted.admit()?;
    stream.write_all(&answer).await?;
    Ok((peer, records, revocation))
}

/// Lets the peer prove that it knows the secret.
async fn authenticate_peer(stream: &mut TcpStream, credentials: &Credentials) -> Result<PendingAdmission, DialError> {
    credentials.check_peer_allowed(stream.peer_addr()?.ip()).map_err(HelloError::Refusing)?;
    let local = credentials.handshake_params();
    let second_key = credentials.key_other_than(&local.key);
    let (accepter, greeting) = Accepter::start(local)?;
    stream.write_all(&greeting).await?;
    handle_handshake_frame(stream, |frame| accepter.with_second_key(second_key).on_frame(frame)).await
}

//! The handshake over real sockets: unwelcome peers get an error message, and do not affect others.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use rondache_cluster::{
    member::{Health, Member, MemberInfo, View},
    membership::exchange::Exchange,
    simulation::info,
};
use rondache_protocol::{
    bus::{
        frame,
        hello::{HELLO_LEN_MAX, HelloError, Peer, Purpose, Refusal},
        identity::{ClusterId, Identity},
    },
    slot::WholeDatabases,
};
use rondache_system::{limits, log_limit::LogRateLimiter};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    control::{Answer, CONTROL_FRAME_KIND, Control, Question, to_frame},
    credentials::{AddressCheck, ClusterFacts, Credentials},
    dial::{DialError, HANDSHAKE_TIMEOUT, ask, dial},
    handshakes::{HANDSHAKES_MAX, HandshakeLimiter},
    listener::{BusListener, Inbound, OnStream},
    relay::{self, dial_member},
    stream::{BusStream, DetachedStream},
};

/// A time limit that only a test that hangs exceeds.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

const FACTS: ClusterFacts =
    ClusterFacts { id: ClusterId(7), hash_seed: 3, whole_databases: WholeDatabases::ALL_BUT_DB_0 };

fn node(id: u128) -> Identity {
    info(id, 1).identity
}

fn allow_any_address() -> AddressCheck {
    Arc::new(|_| Ok(()))
}

fn credentials(id: u128, secret: &str) -> Arc<Credentials> {
    credentials_with_address_check(id, secret, allow_any_address())
}

fn credentials_with_address_check(id: u128, secret: &str, admits: AddressCheck) -> Arc<Credentials> {
    let credentials = Credentials::new(node(id), "shop", secret, admits);
    credentials.set_cluster_once(FACTS);
    Arc::new(credentials)
}

/// A node that only listens.
struct ListeningNode {
    addr: SocketAddr,
    view: watch::Sender<Arc<View>>,
    inbound: mpsc::Receiver<Inbound>,
    streams: Arc<Mutex<Vec<(Peer, DetachedStream)>>>,
    _task: AbortOnDropHandle<()>,
}

impl ListeningNode {
    /// The next connection that the node hands over.
    async fn take_stream(&self) -> (Peer, BusStream) {
        let taken = timeout(TEST_TIMEOUT, async {
            loop {
                if let Some(taken) = self.streams.lock().expect("no panic").pop() {
                    return taken;
                }
                tokio::task::yield_now().await;
            }
        });
        let (peer, stream) = taken.await.expect("a connection is handed over");
        (peer, stream.attach().expect("a socket"))
    }
}

fn view(members: &[(MemberInfo, Health)]) -> Arc<View> {
    let member =
        |(info, health): &(MemberInfo, Health)| (info.identity.id, Member { info: info.clone(), health: *health });
    Arc::new(View { version: 1, members: members.iter().map(member).collect() })
}

async fn listening_node() -> ListeningNode {
    listening_node_with_address_check(allow_any_address()).await
}

async fn listening_node_with_address_check(admits: AddressCheck) -> ListeningNode {
    let streams: Arc<Mutex<Vec<_>>> = Arc::default();
    let taken = streams.clone();
    let on_stream: OnStream = Arc::new(move |peer, stream, _| taken.lock().expect("no panic").push((peer, stream)));
    listen(credentials_with_address_check(1, "s", admits), streams, on_stream).await
}

/// Starts a member that relays each accepted connection to the address `to`.
async fn relay_to(to: SocketAddr) -> ListeningNode {
    let on_stream: OnStream = Arc::new(move |_, stream, credentials| {
        let credentials = credentials.clone();
        let asker = stream.attach_as_raw_tcp().expect("a socket");
        tokio::spawn(async move { relay::relay_connection(asker, to, &credentials).await });
    });
    listen(credentials(4, "s"), Arc::default(), on_stream).await
}

async fn listen(
    credentials: Arc<Credentials>,
    streams: Arc<Mutex<Vec<(Peer, DetachedStream)>>>,
    on_stream: OnStream,
) -> ListeningNode {
    // Some tests open hundreds of connections.
    limits::raise_open_files_limit();

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let addr = listener.local_addr().expect("a bound socket");
    let (view_sender, view_receiver) = watch::channel(view(&[(info(2, 1), Health::Alive), (info(3, 1), Health::Dead)]));
    let (inbound_sender, inbound) = mpsc::channel(16);

    let bus = Arc::new(BusListener {
        credentials,
        handshakes: HandshakeLimiter::default(),
        view: view_receiver,
        on_stream,
        on_refusal: Arc::new(|_, _| {}),
        inbound: inbound_sender,
        memory: Arc::new(()),
        refusal_log_limiter: Mutex::new(LogRateLimiter::default()),
        started: Instant::now(),
    });

    let task = AbortOnDropHandle::new(tokio::spawn(bus.run(listener)));
    ListeningNode { addr, view: view_sender, inbound, streams, _task: task }
}

async fn dial_expecting_refusal(target: &ListeningNode, credentials: &Credentials, purpose: Purpose) -> HelloError {
    match dial(target.addr, credentials, purpose, None).await {
        Err(DialError::Hello(error)) => error,
        other => panic!("not refused in words: {other:?}"),
    }
}

/// Sends these bytes and returns what the target sends after its greeting until it closes.
async fn answer_to(target: &ListeningNode, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(target.addr).await.expect("it listens");
    stream.write_all(bytes).await.expect("it reads");
    let mut answer = Vec::new();
    // Ignore a read error: the node may close the connection with a TCP reset.
    let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut answer)).await.expect("it closes in time");
    let (_, greeting_len) = frame::decode(&answer, HELLO_LEN_MAX).expect("undamaged").expect("a greeting");
    answer.split_off(greeting_len)
}

/// Asserts that a question of `asker` reaches `target`, and that the answer comes back.
async fn assert_answers(target: &mut ListeningNode, asker: &Credentials) {
    let question = Question::Introduce { is_seed: false };
    let answering = async {
        while let Some(inbound) = target.inbound.recv().await {
            if let Inbound::Question(_, _, sender) = inbound {
                sender.send(Answer::NoCluster).expect("the listener waits");
            }
        }
    };

    tokio::select! {
        asked = ask(target.addr, asker, Some(node(1)), &question) => {
            assert_eq!(asked.expect("it is answered").1, Answer::NoCluster);
        }
        () = answering => panic!("the listener has ended"),
    }
}

#[tokio::test]
async fn invalid_bytes_are_rejected_and_other_peers_are_served() {
    let mut target = listening_node().await;
    let refused = Refusal::NotRondache.to_frame();
    assert_eq!(answer_to(&target, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await, refused);
    assert_eq!(answer_to(&target, b"*1\r\n$4\r\nPING\r\n").await, refused);
    let mut long = (HELLO_LEN_MAX as u32 + 1).to_le_bytes().to_vec();
    long.resize(64, 0);
    assert_eq!(answer_to(&target, &long).await, refused);
    assert_answers(&mut target, &credentials(2, "s")).await;
}

#[tokio::test]
async fn wrong_secret_is_rejected() {
    let mut target = listening_node().await;
    let refused = dial_expecting_refusal(&target, &credentials(2, "wrong"), Purpose::Control).await;
    assert_eq!(refused, HelloError::Refused(Refusal::WrongSecret { mine: Some(FACTS.id) }));
    assert_answers(&mut target, &credentials(2, "s")).await;
}

#[tokio::test]
async fn member_of_another_cluster_is_rejected() {
    let target = listening_node().await;
    let stranger = Credentials::new(node(2), "shop", "s", allow_any_address());
    stranger.set_cluster_once(ClusterFacts {
        id: ClusterId(8),
        hash_seed: 3,
        whole_databases: WholeDatabases::ALL_BUT_DB_0,
    });
    let refused = dial_expecting_refusal(&target, &stranger, Purpose::Control).await;
    assert_eq!(refused, HelloError::Refused(Refusal::OtherClusterId { mine: ClusterId(7) }));
}

#[tokio::test]
async fn dead_or_unknown_nodes_may_ask_but_not_forward_or_replicate() {
    let mut target = listening_node().await;
    let refused = dial_expecting_refusal(&target, &credentials(3, "s"), Purpose::Forward).await;
    assert_eq!(refused, HelloError::Refused(Refusal::DeadIdentity));
    let refused = dial_expecting_refusal(&target, &credentials(4, "s"), Purpose::Forward).await;
    assert_eq!(refused, HelloError::Refused(Refusal::UnknownIdentity));
    assert_answers(&mut target, &credentials(3, "s")).await;
}

#[tokio::test]
async fn node_of_an_earlier_generation_is_rejected() {
    let target = listening_node().await;
    target.view.send_replace(view(&[(info(2, 5), Health::Alive)]));
    let refused = dial_expecting_refusal(&target, &credentials(2, "s"), Purpose::Control).await;
    assert_eq!(refused, HelloError::Refused(Refusal::DeadIdentity));
}

#[tokio::test]
async fn silent_connections_are_closed_and_delay_no_others() {
    let mut target = listening_node().await;
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(TcpStream::connect(target.addr).await.expect("it listens"));
    }
    assert_answers(&mut target, &credentials(2, "s")).await;
    let mut slow = silent.pop().expect("there are fifty");
    slow.write_all(&[1]).await.expect("it is still open");
    // Ignore a read error: a TCP reset also shows that the node has closed the connection.
    let _ = timeout(TEST_TIMEOUT, slow.read_to_end(&mut Vec::new())).await.expect("it is cut off in time");
}

#[tokio::test]
async fn unfinished_handshakes_do_not_keep_members_out() {
    let mut target = listening_node().await;
    let mut silent = Vec::new();
    for _ in 0..HANDSHAKES_MAX + 50 {
        silent.push(TcpStream::connect(target.addr).await.expect("it listens"));
    }
    assert_answers(&mut target, &credentials(2, "s")).await;
}

#[tokio::test]
async fn accepted_stream_is_passed_on_without_losing_bytes() {
    let target = listening_node().await;
    let purpose = Purpose::Replicate { stream: 1, streams: 2, session: 9, first: 4 };
    let (mut stream, peer) =
        dial(target.addr, &credentials(2, "s"), purpose, Some(node(1))).await.expect("members may replicate");
    assert_eq!(peer.identity, node(1));
    stream.send(b"first effects").await.expect("it is open");
    let (peer, mut taken) = target.take_stream().await;
    assert_eq!((peer.identity, peer.purpose), (node(2), purpose));
    let mut read = [0; 13];
    taken.read_exact(&mut read).await.expect("they arrive");
    assert_eq!(&read, b"first effects");
}

#[tokio::test]
async fn member_out_of_reach_is_reached_through_another_member() {
    let target = listening_node().await;
    let relay = relay_to(target.addr).await;
    // The kernel accepts the connection, but there is no handshake. So the direct connection neither works nor fails,
    // as during a partition.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let silent = silent.local_addr().expect("a bound socket");

    let dialled = dial_member(silent, &credentials(2, "s"), Purpose::Forward, node(1), vec![relay.addr]).await;
    let (mut stream, peer) = dialled.expect("there is a way through the other member");
    assert_eq!(peer.identity, node(1));

    stream.send(b"a request").await.expect("it is open");
    let (peer, mut taken) = target.take_stream().await;
    assert_eq!((peer.identity, peer.purpose), (node(2), Purpose::Forward));
    let mut read = [0; 9];
    taken.read_exact(&mut read).await.expect("it arrives");
    assert_eq!(&read, b"a request");

    taken.send(b"a reply").await.expect("it is open");
    let mut read = [0; 7];
    stream.read_exact(&mut read).await.expect("it comes back");
    assert_eq!(&read, b"a reply");
}

#[tokio::test]
async fn frozen_relay_does_not_hide_one_that_works() {
    let target = listening_node().await;
    let relay = relay_to(target.addr).await;
    let frozen = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let silent = frozen.local_addr().expect("a bound socket");

    let mut attempts = JoinSet::new();
    for _ in 0..30 {
        let others = vec![silent, relay.addr];
        attempts.spawn(async move {
            let credentials = credentials(2, "s");
            let dialling = dial_member(silent, &credentials, Purpose::Ask, node(1), others);
            // Ends before the frozen relay's handshake does, as the attempt of a link for requests.
            timeout(HANDSHAKE_TIMEOUT, dialling).await.is_ok_and(|dialled| dialled.is_ok())
        });
    }

    assert!(attempts.join_all().await.contains(&true));
}

#[tokio::test]
async fn control_messages_arrive_in_order_and_unknown_ones_are_skipped() {
    let mut target = listening_node().await;
    let (mut stream, _) =
        dial(target.addr, &credentials(2, "s"), Purpose::Control, Some(node(1))).await.expect("a member");
    let message = |digest| to_frame(CONTROL_FRAME_KIND, &Control::Members(Exchange::Digest(digest))).expect("short");
    let unknown = to_frame(CONTROL_FRAME_KIND, &(1_000_000_u64, 5_u8)).expect("short");
    stream.send(&[message(1), unknown, message(2)].concat()).await.expect("it is open");
    for digest in [1, 2] {
        let Some(Inbound::Control(from, message, _)) = target.inbound.recv().await else { panic!("no message") };
        assert_eq!((from, message), (node(2), Control::Members(Exchange::Digest(digest))));
    }
}

#[tokio::test]
async fn only_a_refused_connection_or_another_node_proves_absence() {
    let target = listening_node().await;
    let other = dial(target.addr, &credentials(2, "s"), Purpose::Control, Some(node(9))).await;
    assert!(other.is_err_and(|error| error.proves_peer_is_gone()));

    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let refused = dial(addr, &credentials(2, "s"), Purpose::Control, None).await;
    assert!(refused.is_err_and(|error| error.proves_peer_is_gone()));

    let deaf = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let addr = deaf.local_addr().expect("a bound socket");
    let closer = tokio::spawn(async move { drop(deaf.accept().await) });
    let reset = dial(addr, &credentials(2, "s"), Purpose::Control, None).await;
    assert!(reset.is_err_and(|error| !error.proves_peer_is_gone()), "a reset alone is not");
    closer.await.expect("no panic");
}

#[tokio::test]
async fn node_that_admits_no_peer_names_the_missing_setting() {
    let nobody: AddressCheck = Arc::new(|_| Err(Refusal::PasswordWithoutSecret));
    let target = listening_node_with_address_check(nobody.clone()).await;
    for secret in ["s", "", "other"] {
        let refused = dial_expecting_refusal(&target, &credentials(2, secret), Purpose::Ask).await;
        assert_eq!(refused, HelloError::Refused(Refusal::PasswordWithoutSecret));
    }
    assert!(Refusal::PasswordWithoutSecret.to_string().contains("--cluster-secret"));
    let open = self::listening_node().await;
    let refused = dial_expecting_refusal(&open, &credentials_with_address_check(2, "s", nobody), Purpose::Ask).await;
    assert_eq!(refused, HelloError::Refusing(Refusal::PasswordWithoutSecret));
}

//! Tests of TLS connections to a real node.

mod authority;

use authority::Authority;
use rondache_client::{Bytes, Client, ClientBuilder, ClientError, ConfigError, LinkError, cache::Cache};
use rondache_connections::mailbox::CloseReason;
use rondache_server::{Node, RunningNode, Settings, TlsSettings};
use rondache_test_kit::programs;
use tempfile::TempDir;
use tokio::{io::AsyncReadExt, net::TcpListener, time::timeout};

use crate::client::support::{ANY_PORT, TEST_TIMEOUT, patient_builder};

/// A node in this process with TLS, and the CA that has signed its certificate.
struct TlsNode {
    node: RunningNode,
    authority: Authority,
    _files: TempDir,
}

impl TlsNode {
    fn start() -> Self {
        Self::start_with(&["127.0.0.1"], |_| {})
    }

    /// Starts a node with a certificate for these names.
    fn start_with(names: &[&str], change: impl FnOnce(&mut Settings)) -> Self {
        let authority = Authority::new();
        let files = tempfile::tempdir().expect("a directory");
        let tls = TlsSettings { listen: vec![ANY_PORT], ..authority.issue_node_certificate(names, files.path()) };
        let mut settings = Settings { listen: vec![ANY_PORT], tls, threads: 1, ..Settings::default() };
        change(&mut settings);
        Self { node: Node::start(settings).expect("a free port"), authority, _files: files }
    }

    fn seed_url(&self) -> String {
        format!("rediss://{}", self.node.tls_ports().main[0])
    }

    /// Closes all present connections.
    fn close_client_connections(&self) {
        self.node.node().clients.all().iter().for_each(|client| client.mailbox.close(CloseReason::Killed));
    }

    fn builder(&self) -> ClientBuilder {
        patient_builder().seed(self.seed_url()).tls_authorities(self.authority.pem())
    }

    async fn client(&self) -> Client {
        self.builder().build().await.expect("the node is trusted")
    }
}

impl Drop for TlsNode {
    fn drop(&mut self) {
        self.node.shutdown();
    }
}

/// Returns the reason why the client cannot connect.
async fn connect_error(builder: ClientBuilder) -> LinkError {
    match builder.build().await {
        Err(ClientError::NotSent { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn commands_travel_over_tls_alone_and_together() {
    let secured = TlsNode::start();
    let client = secured.client().await;
    client.set("k", "v").await.expect("SET");
    assert_eq!(client.get::<String>("k").await.expect("GET"), "v");

    let calls: Vec<_> = (0..64)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                for number in 0..50 {
                    assert_eq!(client.incr(format!("n:{task}")).await.expect("INCR"), number + 1);
                }
            })
        })
        .collect();
    for call in calls {
        call.await.expect("all replies came to who asked");
    }
}

#[tokio::test]
async fn values_longer_than_many_tls_records_arrive_whole() {
    let secured = TlsNode::start();
    let client = secured.client().await;
    let value: Vec<u8> = (0..3_000_001u32).map(|at| (at % 251) as u8).collect();
    client.set("long", value.as_slice()).await.expect("SET");
    assert!(client.get::<Bytes>("long").await.expect("GET") == value);
}

#[tokio::test]
async fn messages_and_blocking_commands_have_tls_too() {
    let secured = TlsNode::start();
    let client = secured.client().await;
    let mut news = client.subscribe(["news"]).await.expect("SUBSCRIBE");
    assert_eq!(client.publish("news", "one").await.expect("PUBLISH"), 1);
    assert_eq!(&news.next_message().await.expect("open").payload[..], b"one");
    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.blpop::<String>(["queue"], TEST_TIMEOUT).await });
    client.rpush("queue", ["work"]).await.expect("RPUSH");
    let popped = waiting.await.expect("no panic").expect("BLPOP");
    assert_eq!(popped.map(|(_, value)| value).as_deref(), Some("work"));
}

#[tokio::test]
async fn local_memory_gets_reports_over_tls() {
    let secured = TlsNode::start();
    let cache = Cache::builder().read_timeout(TEST_TIMEOUT).build(secured.client().await);
    let users = crate::tables::with_counting_loader(cache.table("user", 100 * TEST_TIMEOUT).local(10));
    crate::tables::wait_for_local_hit(&users, 1).await;
    secured.client().await.del("user:7").await.expect("DEL");
    crate::tables::wait_for_local_hit(&users, 2).await;
}

#[tokio::test]
async fn a_connection_that_breaks_is_made_again_by_tls() {
    let secured = TlsNode::start();
    let client = secured.client().await;
    for round in 0..3 {
        client.set("k", round).await.expect("SET");
        secured.close_client_connections();
        assert_eq!(client.get::<u32>("k").await.expect("an idempotent call outlives its connection"), round);
    }
}

#[tokio::test]
async fn a_certificate_of_an_unknown_authority_is_refused_by_name() {
    let secured = TlsNode::start();
    let stranger = Authority::new();
    let reason = connect_error(patient_builder().seed(secured.seed_url()).tls_authorities(stranger.pem())).await;
    assert!(matches!(reason, LinkError::Certificate(_)), "{reason:?}");
    assert!(!reason.may_pass() && reason.to_string().contains("CA certificates"), "{reason}");
}

#[tokio::test]
async fn a_certificate_for_another_name_is_refused_by_name() {
    let secured = TlsNode::start_with(&["cache.example"], |_| {});
    let reason = connect_error(secured.builder()).await;
    assert!(matches!(reason, LinkError::Certificate(_)), "{reason:?}");
}

#[tokio::test]
async fn a_port_without_tls_is_never_spoken_to_in_the_clear() {
    /// The type of a TLS record that contains a handshake message (RFC 8446, section 5.1).
    const TLS_HANDSHAKE_RECORD: u8 = 22;
    const ADVERTISED_HOST: &str = "127.0.0.2";

    if programs::skip_outside_linux(ADVERTISED_HOST) {
        return;
    }

    let secured = TlsNode::start_with(&[ADVERTISED_HOST], |settings| {
        settings.tls.listen = vec![format!("{ADVERTISED_HOST}:0").parse().expect("an address")];
        settings.tls.redirect_listen = vec![ANY_PORT];
        settings.cluster.advertise = ADVERTISED_HOST.to_owned();
    });

    // At the address that the node announces for its redirect port, a listener without TLS is waiting.
    let announced = (ADVERTISED_HOST, secured.node.tls_ports().redirect[0].port());
    let plain = TcpListener::bind(announced).await.expect("a free port");

    let client = secured.client().await;
    let setting = client.set("k", "v");
    let hearing = async move {
        let (mut stream, _) = plain.accept().await.expect("the client comes");
        stream.read_u8().await.expect("the client speaks first")
    };
    let (set, first) =
        timeout(TEST_TIMEOUT, async { tokio::join!(setting, hearing) }).await.expect("a client that speaks");

    assert_eq!(first, TLS_HANDSHAKE_RECORD);
    set.expect("the main port answers for every key");
}

#[tokio::test]
async fn a_port_without_tls_is_told_as_such() {
    let secured = TlsNode::start();
    let plain = format!("rediss://{}", secured.node.addr());
    let reason = connect_error(patient_builder().seed(plain).tls_authorities(secured.authority.pem())).await;
    assert!(matches!(reason, LinkError::Tls(_)), "{reason:?}");
}

#[tokio::test]
async fn asking_for_tls_is_not_undone_by_the_form_of_a_seed() {
    let secured = TlsNode::start();
    for seed in [format!("redis://{}", secured.node.addr()), secured.node.addr().to_string()] {
        let reason = connect_error(patient_builder().tls_authorities(secured.authority.pem()).seed(&seed)).await;
        assert!(matches!(reason, LinkError::Tls(_)), "spoke without TLS to {seed}: {reason:?}");
    }
}

#[tokio::test]
async fn without_anybody_to_trust_no_client_is_built() {
    let config_error = |outcome: Result<Client, ClientError>| match outcome {
        Err(ClientError::Config(error)) => error,
        other => panic!("{other:?}"),
    };
    // The system's CA certificates are the default.
    assert!(patient_builder().seed("rediss://127.0.0.1:1").build_lazy().is_ok());
    for pem in ["", "no PEM", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let builder = patient_builder().seed("rediss://127.0.0.1:1").tls_authorities(pem);
        let error = config_error(builder.build().await);
        assert!(matches!(error, ConfigError::Tls(_)), "{pem:?}: {error}");
    }
}

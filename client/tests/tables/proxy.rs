//! A proxy in front of a node, which delays and drops traffic.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rondache_client::ClientBuilder;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};

use crate::client::support::patient_builder;

/// What the proxy does with the bytes of one read, in either direction.
#[derive(Clone, Copy)]
pub(super) enum ProxyAction {
    Pass,
    Delay(Duration),
    /// The connection stands still until the traffic rule decides otherwise for these bytes.
    Hold,
    Cut,
    /// The sender's connection is closed at once, and the bytes are delivered after this time.
    Late(Duration),
}

type TrafficRule = Arc<Mutex<Box<dyn FnMut(&str) -> ProxyAction + Send>>>;

pub(super) struct Proxy {
    address: String,
    pub(super) target: Arc<Mutex<String>>,
    judge: TrafficRule,
}

impl Proxy {
    pub(super) async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it listens").to_string();
        let proxy = Self {
            address,
            target: Arc::new(target.into()),
            judge: Arc::new(Mutex::new(Box::new(|_| ProxyAction::Pass))),
        };

        let target = proxy.target.clone();
        let judge = proxy.judge.clone();
        let mut connections = JoinSet::new();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, target.lock().clone(), judge.clone()));
            }
        });
        proxy
    }

    pub(super) fn set_traffic_rule(&self, judge: impl FnMut(&str) -> ProxyAction + Send + 'static) {
        *self.judge.lock() = Box::new(judge);
    }

    /// A client builder whose user may not read the slot table, so that the client cannot bypass the proxy.
    pub(super) fn builder(&self) -> ClientBuilder {
        patient_builder().seed(&self.address).username("app").password("secret")
    }
}

async fn relay(mut client: TcpStream, target: String, judge: TrafficRule) -> std::io::Result<()> {
    let mut node = TcpStream::connect(target).await?;
    let mut request = [0; 4096];
    let mut reply = [0; 4096];
    client.set_nodelay(true).and(node.set_nodelay(true))?;
    loop {
        let (bytes, from, to) = tokio::select! {
            len = client.read(&mut request) => (&request[..len?], &mut client, &mut node),
            len = node.read(&mut reply) => (&reply[..len?], &mut node, &mut client),
        };
        if bytes.is_empty() {
            return Ok(());
        }

        let decide = || judge.lock()(&String::from_utf8_lossy(bytes));
        let mut fate = decide();
        while matches!(fate, ProxyAction::Hold) {
            sleep(Duration::from_millis(2)).await;
            fate = decide();
        }

        match fate {
            ProxyAction::Pass | ProxyAction::Hold => {}
            ProxyAction::Delay(delay) => sleep(delay).await,
            ProxyAction::Cut => return Ok(()),
            ProxyAction::Late(delay) => {
                from.shutdown().await?;
                sleep(delay).await;
            }
        }
        to.write_all(bytes).await?;
    }
}

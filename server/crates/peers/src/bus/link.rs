//! One control link to a member: connects, sends what is queued, detects the end of the connection, and connects again.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rondache_cluster::member::View;
use rondache_protocol::bus::{hello::Purpose, identity::Identity};
use tokio::{
    io::AsyncReadExt,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{credentials::Credentials, paths::ConnectOutcome, relay::dial_member, stream::BusStream};
/// The initial backoff between two attempts to connect. It doubles with every failure.
const RECONNECT_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff between two attempts to connect.
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a write may take before the link counts as broken.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Queued messages are sent together up to this many bytes.
const WRITE_BATCH_BYTES: usize = 64 * 1024;
/// How long a link waits for its target to appear in this node's member list.
const UNKNOWN_MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Link {
    pub(super) to: Identity,
    pub(super) frames: mpsc::Receiver<Vec<u8>>,
    pub(super) queued_bytes: Arc<AtomicUsize>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) view: watch::Receiver<Arc<View>>,
    pub(super) absent: mpsc::Sender<Identity>,
}

/// Runs the link until the member is dead, or no sender is left.
pub(super) async fn run(mut link: Link) {
    let mut pause = RECONNECT_BACKOFF_MIN;
    let mut is_reported = false;
    while let Some(addr) = link.wait_for_member_addr().await {
        let others = link.view.borrow().bus_addrs_except(&[link.to, link.credentials.identity()]);
        match dial_member(addr, &link.credentials, Purpose::Control, link.to, others).await {
            Ok((stream, _)) => {
                pause = RECONNECT_BACKOFF_MIN;
                is_reported = false;
                match link.send_queued_frames(stream).await {
                    Ok(()) => return,
                    Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                        link.credentials.paths.push(link.to, ConnectOutcome::Silent)
                    }
                    Err(error) => tracing::debug!(peer = ?link.to, %error, "a control link broke"),
                }
                continue;
            }
            Err(error) => {
                if error.proves_peer_is_gone() {
                    // If the channel is full, the next failed attempt repeats the report.
                    let _ = link.absent.try_send(link.to);
                }
                if !error.is_caused_by_joining() && !std::mem::replace(&mut is_reported, true) {
                    tracing::info!(peer = ?link.to, %addr, %error, "no control link; trying again");
                }
            }
        }

        // Add jitter, so that nodes do not all reconnect at the same time.
        let share = 0.5 + fastrand::f64() / 2.0;
        sleep(pause.mul_f64(share)).await;
        pause = (pause * 2).min(RECONNECT_BACKOFF_MAX);
    }
}

impl Link {
    /// Waits until the view has the member, and returns its bus address. `None`: it is dead, or has not appeared in
    /// time.
    async fn wait_for_member_addr(&mut self) -> Option<SocketAddr> {
        let to = self.to;
        let known = |view: &Arc<View>| view.members.get(&to.id).is_some_and(|member| member.info.identity >= to);
        let found = timeout(UNKNOWN_MEMBER_TIMEOUT, self.view.wait_for(known)).await.ok()?.ok()?;
        found.get(&to).filter(|member| member.may_serve()).map(|member| member.info.addrs.bus)
    }

    /// Sends until the connection breaks (an error), or is no longer needed.
    async fn send_queued_frames(&mut self, mut stream: BusStream) -> io::Result<()> {
        let mut out = Vec::new();
        let mut unexpected = [0; 64];
        loop {
            let frame = tokio::select! {
                frame = self.frames.recv() => frame,
                // The member sends nothing on this connection, so a read only reports its end.
                read = stream.read(&mut unexpected) => match read? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    _ => continue,
                },
                changed = self.view.changed() => {
                    if changed.is_err() || !self.view.borrow_and_update().is_alive(&self.to) {
                        return Ok(());
                    }
                    continue;
                }
            };
            let Some(frame) = frame else { return Ok(()) };

            out.clear();
            self.append_to_batch(&mut out, frame);
            while out.len() < WRITE_BATCH_BYTES {
                let Ok(frame) = self.frames.try_recv() else { break };
                self.append_to_batch(&mut out, frame);
            }

            match timeout(WRITE_TIMEOUT, stream.send(&out)).await {
                Ok(written) => written?,
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            }
            if !self.frames.is_empty() {
                // Encrypting a long queue must not delay this thread's gossip and heartbeat.
                tokio::task::yield_now().await;
            }
        }
    }

    fn append_to_batch(&self, out: &mut Vec<u8>, frame: Vec<u8>) {
        self.queued_bytes.fetch_sub(frame.len(), Ordering::Relaxed);
        if out.is_empty() { *out = frame } else { out.extend_from_slice(&frame) }
    }
}

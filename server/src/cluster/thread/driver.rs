//! Drives the membership's state machine: passes in what happens, and carries out its outputs.

use std::{
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rondache_cluster::{
    member::{MemberInfo, View},
    membership::{
        Membership, Output, Tuning,
        seal::{DATAGRAM_LEN_MAX, DatagramKey, SealError, Sealer},
    },
};
use rondache_protocol::{
    bus::{hello::Purpose, identity::Identity},
    slot::WholeDatabases,
};
use tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, yield_now},
    time::{Instant, sleep_until},
};

use super::{
    joining::{Welcome, begin_again, found, join, look_again, places},
    net::{Command, Joined},
    seeds::Seed,
};
use crate::{
    cluster::{
        bus::{
            control::{Answer, Control},
            credentials::Credentials,
            dial::dial,
            links::ControlLinks,
            listener::Inbound,
        },
        saved::SavedCluster,
        status::GossipStats,
    },
    report::logging::Quiet,
};

/// In clusters of up to this many members all links are always open, so that the death of a process is detected at
/// once.
const EAGER_LINKS_MAX: usize = 32;
/// Datagrams that are read before other events are handled.
const DATAGRAMS_AT_ONCE: usize = 64;
/// Messages and questions that are handled before other events.
const INBOUND_AT_ONCE: usize = 64;
/// How often a node asks its seeds for members that it no longer knows, after a partition that lasted longer than
/// `forget-after`.
const LOOK_AGAIN_PERIOD: Duration = Duration::from_secs(30);

/// How many members that the node knew before its start are asked as well.
const LOOKED_FOR_AT_ONCE: usize = 3;

/// The driver's ends of sockets and channels.
pub(super) struct Ends {
    pub(super) udp: UdpSocket,
    pub(super) inbound: mpsc::Receiver<Inbound>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) absent: mpsc::Receiver<Identity>,
    pub(super) absent_sender: mpsc::Sender<Identity>,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) joined: watch::Sender<Option<Joined>>,
    pub(super) control: mpsc::Sender<(Identity, Control)>,
    pub(super) links: ControlLinks,
    pub(super) stats: Arc<GossipStats>,
}

pub(super) struct Driver {
    ends: Ends,
    credentials: Arc<Credentials>,
    membership: Membership,
    seeds: Vec<Seed>,
    /// The cluster that the node was in before its start.
    saved: Option<SavedCluster>,
    /// Those of a cluster that this node starts.
    whole_databases: WholeDatabases,
    /// Set once the node is in a cluster.
    sealer: Option<Sealer>,
    /// Limits log lines. `None`: datagrams from an address that is not admitted.
    quiet: Quiet<Option<SealError>>,
    /// The zero of the driver's clock.
    started: Instant,
    look_again_at: Instant,
    /// While the node leaves: the channel to notify when the departure has been sent, and the time for that.
    departure: Option<(oneshot::Sender<()>, Instant)>,
    probes: JoinSet<()>,
    lookouts: JoinSet<Option<Welcome>>,
}

impl Driver {
    pub(super) fn new(
        ends: Ends,
        credentials: Arc<Credentials>,
        me: MemberInfo,
        seeds: Vec<Seed>,
        saved: Option<SavedCluster>,
        whole_databases: WholeDatabases,
        tuning: Tuning,
    ) -> Self {
        let mut this = Self {
            ends,
            membership: Membership::new(me, tuning, fastrand::u64(..), 0),
            credentials,
            seeds,
            saved,
            whole_databases,
            sealer: None,
            quiet: Quiet::default(),
            started: Instant::now(),
            look_again_at: Instant::now() + LOOK_AGAIN_PERIOD,
            departure: None,
            probes: JoinSet::new(),
            lookouts: JoinSet::new(),
        };
        if places(&this.seeds, this.saved.as_ref(), 1).is_empty() {
            // The node was alone before, or is new.
            this.enter_cluster(this.saved.as_ref().map_or_else(|| found(whole_databases), begin_again));
        }
        this.publish();
        this
    }

    pub(super) async fn run(mut self) {
        let mut keys = self.credentials.keys();
        // The secrets may have changed since the sealer was made.
        keys.mark_changed();
        if self.sealer.is_none() {
            let search = join(
                self.seeds.clone(),
                self.saved.clone(),
                self.credentials.clone(),
                self.membership.me().clone(),
                self.whole_databases,
            );
            let mut search = pin!(search);
            loop {
                tokio::select! {
                    welcome = &mut search => {
                        self.enter_cluster(welcome);
                        break;
                    }
                    Some(inbound) = self.ends.inbound.recv() => self.on_inbound(inbound),
                    Some(command) = self.ends.commands.recv() => self.on_command(command),
                }
            }
        }
        loop {
            self.act();
            let due = self.started + Duration::from_millis(self.membership.next_due_ms());
            tokio::select! {
                readable = self.ends.udp.readable() => match readable {
                    // A flood of datagrams must not delay the connections of this thread.
                    Ok(()) if self.read_datagrams() => yield_now().await,
                    Ok(()) => {}
                    Err(error) => tracing::debug!(%error, "the gossip socket failed"),
                },
                Some(inbound) = self.ends.inbound.recv() => {
                    self.on_inbound(inbound);
                    for _ in 1..INBOUND_AT_ONCE {
                        let Ok(inbound) = self.ends.inbound.try_recv() else { break };
                        self.on_inbound(inbound);
                    }
                }
                Some(absent) = self.ends.absent.recv() => self.membership.on_absent(self.now_ms(), absent),
                Some(command) = self.ends.commands.recv() => self.on_command(command),
                Ok(()) = keys.changed() => self.adopt_secrets(),
                Some(_) = self.probes.join_next() => {}
                Some(Ok(Some(welcome))) = self.lookouts.join_next() => {
                    self.learn_keys(&[&[welcome.datagram_key], &welcome.other_keys[..]].concat());
                    self.membership.on_welcome(self.now_ms(), welcome.members);
                }
                () = sleep_until(due) => {}
            }
            // Checked after every event, so that timers also run in time during a flood of datagrams. Datagrams that
            // have already arrived are read first. Otherwise members on a busy machine would suspect each other.
            if self.now_ms() >= self.membership.next_due_ms() {
                self.read_datagrams();
                self.on_tick();
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn enter_cluster(&mut self, welcome: Welcome) {
        let Welcome { facts, datagram_key, other_keys, members, role } = welcome;
        if !self.credentials.join(facts) {
            return;
        }
        tracing::info!(cluster = %facts.id, members = members.len().max(1), "this node is in a cluster");
        self.sealer = Some(Sealer::new(&datagram_key, self.credentials.identity()));
        self.adopt_secrets();
        self.learn_keys(&other_keys);
        self.membership.on_welcome(self.now_ms(), members);
        // The view is published first, because the threads that wait for the node to join read it next.
        self.publish();
        self.ends.joined.send_replace(Some(Joined { facts, role }));
    }

    fn adopt_secrets(&mut self) {
        if let Some(sealer) = &mut self.sealer {
            sealer.set_secrets(self.credentials.keys().borrow().all());
        }
    }

    fn on_tick(&mut self) {
        self.membership.tick(self.now_ms());
        let now = Instant::now();
        if self.departure.as_ref().is_some_and(|(_, at)| now >= *at)
            && let Some((told, _)) = self.departure.take()
        {
            let _ = told.send(());
        }
        if now >= self.look_again_at {
            self.look_again_at = now + LOOK_AGAIN_PERIOD;
            let places = places(&self.seeds, self.saved.as_ref(), LOOKED_FOR_AT_ONCE);
            if !places.is_empty() {
                let me = self.membership.me().clone();
                self.lookouts.spawn(look_again(places, self.credentials.clone(), me));
            }
        }
    }

    /// Reads datagrams. Returns whether there may be more.
    fn read_datagrams(&mut self) -> bool {
        // One byte more, so that a datagram that is too long is recognised.
        let mut buf = [0; DATAGRAM_LEN_MAX + 1];
        for _ in 0..DATAGRAMS_AT_ONCE {
            match self.ends.udp.try_recv_from(&mut buf) {
                Ok((len, from)) => self.on_datagram(&buf[..len], from),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                // An earlier datagram could not be delivered. That is not an error of this socket.
                Err(error) => tracing::trace!(%error, "a datagram could not be delivered"),
            }
        }
        true
    }

    fn on_datagram(&mut self, datagram: &[u8], from: SocketAddr) {
        let Some(sealer) = &mut self.sealer else { return };
        if let Err(refusal) = self.credentials.admits(from.ip()) {
            return self.refuse_datagram(from, None, &refusal);
        }
        match sealer.open(datagram) {
            Ok(payload) => {
                self.ends.stats.datagrams_received.fetch_add(1, Relaxed);
                if let Err(error) = self.membership.on_payload(self.now_ms(), &payload) {
                    self.ends.stats.datagrams_senseless.fetch_add(1, Relaxed);
                    tracing::debug!(%from, %error, "dropped a datagram");
                }
            }
            Err(SealError::Repeated) => {
                // Networks repeat datagrams too, so this is not logged.
                self.ends.stats.datagrams_refused.fetch_add(1, Relaxed);
            }
            Err(error) => self.refuse_datagram(from, Some(error), &error),
        }
    }

    fn keys(&self) -> Option<Control> {
        self.sealer.as_ref().map(|sealer| Control::DatagramKeys(sealer.keys().collect()))
    }

    /// Adds the keys of members that started the same cluster again separately, and passes on the new ones.
    fn learn_keys(&mut self, keys: &[DatagramKey]) {
        let Some(sealer) = &mut self.sealer else { return };
        let new_count = keys.iter().filter(|key| sealer.learn(key)).count();
        if new_count > 0
            && let Some(keys) = self.keys()
        {
            let (me, view) = (self.credentials.identity(), self.ends.view.borrow().clone());
            let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
            // Further members get them with the next push-pull.
            self.ends.links.send_all(others.take(EAGER_LINKS_MAX), &keys);
        }
    }

    fn refuse_datagram(&mut self, from: SocketAddr, kind: Option<SealError>, reason: &dyn std::fmt::Display) {
        self.ends.stats.datagrams_refused.fetch_add(1, Relaxed);
        let now_ms = self.now_ms();
        if self.quiet.may_mention(from.ip(), kind, now_ms) {
            tracing::warn!(%from, "dropped a datagram on the bus port: {reason}");
        }
    }

    fn on_inbound(&mut self, inbound: Inbound) {
        match inbound {
            Inbound::Control(from, Control::Members(message)) => {
                self.membership.on_exchange(self.now_ms(), from, message);
            }
            Inbound::Control(_, Control::DatagramKeys(keys)) => self.learn_keys(&keys),
            Inbound::Control(from, message) => {
                if self.ends.control.try_send((from, message)).is_err() {
                    self.ends.stats.control_dropped.fetch_add(1, Relaxed);
                }
            }
            Inbound::Join { info, answer } => {
                let datagram_key = self.sealer.as_ref().and_then(|sealer| sealer.keys().next());
                let welcome = match (self.credentials.facts(), datagram_key) {
                    (Some(facts), Some(datagram_key)) => {
                        self.membership.on_joiner(self.now_ms(), info);
                        Answer::Welcome { facts, datagram_key, members: self.membership.entries() }
                    }
                    _ => Answer::NoCluster,
                };
                let _ = answer.send(welcome);
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        let now_ms = self.now_ms();
        match command {
            Command::Change(change) => self.membership.change(now_ms, change),
            // No other node knows a node that is not in a cluster.
            Command::Depart(told) if self.sealer.is_none() => drop(told.send(())),
            Command::Depart(told) => {
                self.membership.depart(now_ms);
                self.departure = Some((told, Instant::now() + Duration::from_millis(500)));
            }
        }
    }

    /// Carries out the membership's outputs and publishes the view.
    fn act(&mut self) {
        for output in self.membership.take_outputs() {
            match output {
                Output::Datagram { to, payload } => self.send(to, &payload),
                Output::Control { to, message } => {
                    // The keys are sent first, because members that the message names may use another key than the
                    // receiver's.
                    if let Some(keys) = self.keys() {
                        self.ends.links.send(to, &keys);
                    }
                    self.ends.links.send(to, &Control::Members(message));
                }
                Output::Probe(of) => self.probe(of),
            }
        }
        self.publish();
    }

    fn send(&mut self, to: SocketAddr, payload: &[u8]) {
        let Some(sealer) = &mut self.sealer else { return };
        if self.credentials.admits(to.ip()).is_err() {
            return;
        }
        let Some(datagram) = sealer.seal(payload) else { return };
        // A datagram that the system does not take is lost, as it may be in the network.
        if self.ends.udp.try_send_to(&datagram, to).is_ok() {
            self.ends.stats.datagrams_sent.fetch_add(1, Relaxed);
            self.ends.stats.bytes_sent.fetch_add(datagram.len() as u64, Relaxed);
        }
    }

    fn probe(&mut self, of: Identity) {
        let view = self.ends.view.borrow().clone();
        let Some(addr) = view.get(&of).map(|member| member.info.addrs.bus) else { return };
        let (credentials, absent) = (self.credentials.clone(), self.ends.absent_sender.clone());
        self.probes.spawn(async move {
            if dial(addr, &credentials, Purpose::Ask, Some(of)).await.is_err_and(|error| error.proves_absence()) {
                let _ = absent.send(of).await;
            }
        });
    }

    fn publish(&mut self) {
        self.ends.stats.refuted_deaths.store(self.membership.refuted_deaths(), Relaxed);
        let view = self.membership.view();
        let has_changed = self.ends.view.send_if_modified(|shown| {
            let is_new = !Arc::ptr_eq(shown, &view);
            if is_new {
                *shown = view.clone();
            }
            is_new
        });
        if has_changed && view.live().count() <= EAGER_LINKS_MAX {
            let me = self.credentials.identity();
            let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
            others.for_each(|identity| self.ends.links.open(identity));
        }
    }
}

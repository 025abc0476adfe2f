//! Drives the membership's state machine: passes in events, and carries out its outputs.

use std::{collections::HashMap, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use rondache_cluster::{
    absence::AddressSurvey,
    member::{MemberInfo, View},
    membership::{
        GossipSettings, Membership, Output,
        exchange::MemberRecord,
        seal::{DATAGRAM_LEN_MAX, DatagramKey, SealError, Sealer},
    },
};
use rondache_protocol::{
    bus::{
        hello::{Peer, Purpose},
        identity::{ClusterId, Identity},
    },
    time::{ComponentClock, ComponentTime},
};
use rondache_status::problems::Problem;
use rondache_system::log_limit::LogRateLimiter;
use tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, yield_now},
    time::{Instant, sleep_until},
};

use super::{
    QueuedControl,
    joining::{ClusterSearch, JoinResult, SEED_RETRY_BACKOFF_MAX, SeedPoll},
    net::{ClusterMergeStep, DriverCommand, JoinedCluster},
    reach::Reachability,
};
use crate::{
    bus::{
        control::{Answer, CONTROL_FRAME_KIND, ClusterDescription, Control, Question, to_frame},
        credentials::Credentials,
        dial::{dial, send_one_way},
        links::ControlLinks,
        listener::Inbound,
        paths::ConnectOutcome,
    },
    catalog::Kind,
    meter::InFlightCharge,
    problems::Problems,
    status::{GossipCount, GossipStats},
    version,
};

/// In clusters of up to this many members all links are always open, so that the death of a process is detected at
/// once.
const EAGER_LINKS_MAX: usize = 32;
/// The most datagrams that are read in a row before other events get their turn.
const DATAGRAM_BATCH_MAX: usize = 64;
/// The most messages from the bus port that are handled in a row before other events get their turn.
const INBOUND_BATCH_MAX: usize = 64;
/// Bounds of the interval at which a member polls its seeds for unknown nodes: another cluster, or a forgotten part of
/// its own. The interval is 1/8 of the node's uptime, because such splits mostly arise at startup.
const SEED_POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const SEED_POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Another cluster is reported as a problem if it has not merged after this time. The report ends when that cluster has
/// not been seen for the same time.
const MERGE_WARNING_DELAY: Duration = Duration::from_secs(15);
/// Without a control link to a node, the TCP copy of a datagram needs a short-lived connection. While this many such
/// connections are open, datagrams to those nodes travel only by UDP. The connections of `probe` count too, but the
/// limit never prevents them.
const ONE_OFF_CONNECTIONS_MAX: usize = 32;

/// The driver's ends of sockets and channels.
pub(super) struct DriverChannels {
    pub(super) udp: UdpSocket,
    pub(super) inbound: mpsc::Receiver<Inbound>,
    pub(super) commands: mpsc::Receiver<DriverCommand>,
    pub(super) absent: mpsc::Receiver<Identity>,
    pub(super) absent_sender: mpsc::Sender<Identity>,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) joined: watch::Sender<Option<JoinedCluster>>,
    pub(super) addresses: watch::Sender<AddressSurvey>,
    pub(super) control: mpsc::Sender<QueuedControl>,
    pub(super) scripts: mpsc::Sender<QueuedControl>,
    pub(super) links: ControlLinks,
    pub(super) merges: mpsc::Sender<ClusterMergeStep>,
    pub(super) stats: Arc<GossipStats>,
    pub(super) problems: Arc<Problems>,
}

pub(super) struct Driver {
    ends: DriverChannels,
    credentials: Arc<Credentials>,
    membership: Membership,
    reach: Reachability,
    search: ClusterSearch,
    /// The other clusters that the last poll of the seeds found.
    at_seeds: Vec<ClusterId>,
    /// When each other cluster was first and last seen. Bound: those of the last [`MERGE_WARNING_DELAY`].
    other_clusters: HashMap<ClusterId, (Instant, Instant)>,
    /// Encrypts and decrypts datagrams. Set once the node is in a cluster.
    sealer: Option<Sealer>,
    /// Limits log lines about dropped datagrams, by error. The kind `None` stands for an address that is not admitted.
    refusal_log_limiter: LogRateLimiter<Option<SealError>, ComponentClock>,
    /// The instant from which the driver's clock counts.
    started: Instant,
    next_seed_poll_at: Instant,
    /// While the node leaves: the channel of the waiting caller, and when to notify it. The delay lets the departure
    /// reach the other members.
    departure: Option<(oneshot::Sender<()>, Instant)>,
    probes: JoinSet<()>,
    seed_polls: JoinSet<SeedPoll>,
}

impl Driver {
    pub(super) fn new(
        ends: DriverChannels,
        credentials: Arc<Credentials>,
        me: MemberInfo,
        search: ClusterSearch,
        tuning: GossipSettings,
    ) -> Self {
        let mut this = Self {
            ends,
            membership: Membership::new(me, tuning, fastrand::u64(..), ComponentTime::ZERO),
            reach: Reachability::new(credentials.clone()),
            credentials,
            search,
            at_seeds: Vec::new(),
            other_clusters: HashMap::new(),
            sealer: None,
            refusal_log_limiter: LogRateLimiter::default(),
            started: Instant::now(),
            next_seed_poll_at: Instant::now() + SEED_POLL_INTERVAL_MIN,
            departure: None,
            probes: JoinSet::new(),
            seed_polls: JoinSet::new(),
        };
        if !this.search.has_addresses() {
            // There is no seed and no former member to ask, so start the cluster at once.
            this.enter_cluster(this.search.start_or_restart_cluster());
        }
        this.publish_view();
        this
    }

    pub(super) async fn run(mut self) {
        let mut keys = self.credentials.subscribe_to_keyring();
        // Force one update of the secrets that encrypt datagrams: they may have changed before this subscription.
        keys.mark_changed();

        if self.sealer.is_none() {
            let mut search =
                pin!(self.search.clone().join_or_start_cluster(self.credentials.clone(), self.membership.me().clone()));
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
            self.process_membership_outputs();
            let due = self.started + self.membership.next_due().as_duration();
            tokio::select! {
                readable = self.ends.udp.readable() => match readable {
                    // A flood of datagrams must not delay the connections of this thread.
                    Ok(()) if self.read_datagrams() => yield_now().await,
                    Ok(()) => {}
                    Err(error) => tracing::debug!(%error, "the gossip socket failed"),
                },
                Some(inbound) = self.ends.inbound.recv() => {
                    self.on_inbound(inbound);
                    for _ in 1..INBOUND_BATCH_MAX {
                        let Ok(inbound) = self.ends.inbound.try_recv() else { break };
                        self.on_inbound(inbound);
                    }
                }
                Some(absent) = self.ends.absent.recv() => self.membership.on_connection_refused(self.now(), absent),
                Some(command) = self.ends.commands.recv() => self.on_command(command),
                Ok(()) = keys.changed() => self.update_datagram_secrets(),
                Some(_) = self.probes.join_next() => {}
                Some(Ok(lookout)) = self.seed_polls.join_next() => self.on_seed_poll(lookout),
                paths = self.credentials.paths.take() => paths.into_iter().for_each(|(to, path)| self.on_connect_outcome(to, path)),
                Some(payloads) = self.reach.next_released_payloads() => payloads.iter().for_each(|held| self.on_gossip_payload(held)),
                () = sleep_until(due) => {}
            }

            // Check the timers after every event, so that they also run in time during a flood of datagrams. Read the
            // waiting datagrams first. Otherwise, on a busy machine, a timer would suspect a member whose reply is
            // already waiting in the socket.
            if self.now() >= self.membership.next_due() {
                self.read_datagrams();
                self.on_tick();
            }
        }
    }

    fn now(&self) -> ComponentTime {
        ComponentTime::from_duration(self.started.elapsed())
    }

    fn enter_cluster(&mut self, welcome: JoinResult) {
        let JoinResult { facts, datagram_key, other_keys, members, role } = welcome;
        if !self.credentials.set_cluster_once(facts) {
            return;
        }
        tracing::info!(cluster = %facts.id, "this node is in a cluster");
        self.sealer = Some(Sealer::new(&datagram_key, self.credentials.identity()));
        self.update_datagram_secrets();
        self.add_datagram_keys(&other_keys);
        self.membership.on_seed_member_list(self.now(), members);
        // The view is published first, because the threads that wait for the node to join read it next.
        self.publish_view();
        self.ends.joined.send_replace(Some(JoinedCluster { facts, role }));
    }

    fn update_datagram_secrets(&mut self) {
        if let Some(sealer) = &mut self.sealer {
            sealer.set_secrets(self.credentials.subscribe_to_keyring().borrow().all());
        }
    }

    fn on_tick(&mut self) {
        self.membership.tick(self.now());
        let now = Instant::now();
        if self.departure.as_ref().is_some_and(|(_, at)| now >= *at)
            && let Some((told, _)) = self.departure.take()
        {
            let _ = told.send(());
        }

        if now >= self.next_seed_poll_at && self.search.has_addresses() && self.seed_polls.is_empty() {
            self.next_seed_poll_at =
                now + (self.started.elapsed() / 8).clamp(SEED_POLL_INTERVAL_MIN, SEED_POLL_INTERVAL_MAX);
            let me = self.membership.me().clone();
            let view = self.membership.view();
            let addresses = self.ends.addresses.borrow().clone();
            self.seed_polls.spawn(self.search.clone().poll_seeds(self.credentials.clone(), me, view, addresses));
        }

        self.reach.report_problems(&self.ends.problems);
        self.count_traffic();
    }

    fn count_traffic(&mut self) {
        let view = self.membership.view();
        let stats = &self.ends.stats;
        let zone = &self.membership.me().zone;
        self.credentials.traffic.drain_sent_bytes(|peer, bytes| {
            let is_away = || view.get(peer).is_some_and(|member| member.info.zone != *zone);
            if bytes > 0 {
                stats.add(if is_away() { GossipCount::BytesToOtherZones } else { GossipCount::BytesInZone }, bytes);
            }
        });
    }

    /// Handles the result of polling the seeds. Two clusters merge if each finds the other among its own seeds.
    fn on_seed_poll(&mut self, poll: SeedPoll) {
        let SeedPoll { welcome, addresses, others, left_behind, successor, version_refusals } = poll;
        self.ends.addresses.send_replace(addresses);

        for refusal in version_refusals {
            let remedy = "if that node is of this cluster, the two sides may serve different data: restart the older \
                          binary's nodes with the newer release";
            self.ends.problems.raise(2 * SEED_POLL_INTERVAL_MAX, refusal, remedy);
        }

        if let Some(welcome) = welcome {
            self.add_datagram_keys(&[&[welcome.datagram_key], &welcome.other_keys[..]].concat());
            self.send_datagram_keys_to(&welcome.members);
            self.membership.on_seed_member_list(self.now(), welcome.members);
        }

        self.at_seeds = others.iter().map(|other| other.facts.id).collect();
        let Some(own) = self.describe_cluster(false) else { return };
        for addr in left_behind {
            let credentials = self.credentials.clone();
            let question = Question::Yield(Box::new(own.clone()));
            self.probes.spawn(async move { _ = send_one_way(addr, &credentials, &question).await });
        }

        let is_mutual = |other: &ClusterDescription| other.at_seeds.contains(&own.facts.id);
        others.iter().for_each(|other| self.report_foreign_cluster(other.facts.id, "is among this node's seeds"));
        // Merge only into the cluster with the highest priority (largest, then oldest). Otherwise two smaller clusters
        // could merge first, and together outrank the largest one.
        let winner = others.into_iter().max_by_key(ClusterDescription::merge_priority).filter(is_mutual);

        // Merge only if all our members support the other cluster's version. That cluster's own check would come too
        // late, because our members drop their cached keys before they ask to join.
        let view = self.membership.view();
        let suits_all =
            |version| view.live().all(|member| version::check_compatible(version, member.info.protocol).is_ok());
        let winner = winner.filter(|winner| winner.version.is_some_and(suits_all));

        if let Some(winner) = successor.or(winner.filter(|winner| winner.merge_priority() > own.merge_priority())) {
            // If the channel is full, the next poll of the seeds tries again.
            let _ = self.ends.merges.try_send(ClusterMergeStep::Yield(winner));
        }
    }

    fn report_foreign_cluster(&mut self, id: ClusterId, relation: &str) {
        let now = Instant::now();
        self.other_clusters.retain(|_, (_, last)| now - *last < MERGE_WARNING_DELAY);
        let (first, last) = self.other_clusters.entry(id).or_insert_with(|| {
            tracing::info!("another cluster, {id}, {relation}");
            (now, now)
        });
        *last = now;

        if now - *first < MERGE_WARNING_DELAY {
            return;
        }
        self.ends.problems.raise(
            MERGE_WARNING_DELAY,
            format!("another cluster with the same name and secret ({id}) {relation}"),
            "the two merge if each has the other in its --join, and all nodes speak the larger one's cluster version; \
             give clusters that are to stay apart their own --cluster-name",
        );
    }

    fn describe_cluster(&mut self, with_members: bool) -> Option<ClusterDescription> {
        let facts = self.credentials.facts()?;
        let view = self.membership.view();
        let me = self.membership.me();
        let others = view.live().map(|member| &member.info).filter(|info| with_members && info.identity != me.identity);
        Some(ClusterDescription {
            facts,
            members: std::iter::once(me).chain(others).cloned().collect(),
            counted: if view.has_quorum() || !self.writes_need_quorum() { view.quorum_population() } else { 0 },
            oldest: view.oldest()?.info.identity,
            missed_stop: self.search.catalog.missed_stop(),
            at_seeds: self.at_seeds.clone(),
            version: self.credentials.version(),
        })
    }

    fn on_connect_outcome(&mut self, doubted: Identity, path: ConnectOutcome) {
        if self.reach.on_connect_outcome(doubted, path) {
            let me = self.credentials.identity();
            let view = self.membership.view();
            let others = view.live().map(|member| member.info.identity).filter(|to| ![me, doubted].contains(to));
            self.ends.links.send_all(others, &Control::Doubt(doubted));
        }
    }

    /// Reads datagrams. Returns whether there may be more.
    fn read_datagrams(&mut self) -> bool {
        // One byte more, so that a datagram that is too long is recognised.
        let mut buf = [0; DATAGRAM_LEN_MAX + 1];
        for _ in 0..DATAGRAM_BATCH_MAX {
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
        if let Err(refusal) = self.credentials.check_peer_allowed(from.ip()) {
            return self.refuse_datagram(from, None, &refusal);
        }

        let opened = sealer.open(datagram);
        let counter = match &opened {
            Ok(_) => GossipCount::DatagramsReceived,
            // Do not log a repeated datagram: it need not be a replay attack, because networks duplicate datagrams.
            Err(SealError::Repeated) => GossipCount::DatagramsRefused,
            Err(error) => return self.refuse_datagram(from, Some(*error), error),
        };
        self.ends.stats.add(counter, 1);
        self.on_decrypted_datagram(datagram, opened.ok(), false);
    }

    /// Handles the copy of a datagram that has come over TCP.
    fn on_tcp_datagram(&mut self, datagram: &[u8]) {
        // Read the UDP socket first, where the original datagram usually waits. Otherwise the datagram would count as
        // received only by TCP.
        self.read_datagrams();
        if let Some(Ok(payload)) = self.sealer.as_mut().map(|sealer| sealer.open(datagram)) {
            self.on_decrypted_datagram(datagram, Some(payload), true);
        }
    }

    /// Handles a decrypted datagram. `payload` is `None` for a duplicate.
    fn on_decrypted_datagram(&mut self, datagram: &[u8], payload: Option<Vec<u8>>, is_via_tcp: bool) {
        let Some(from) = Sealer::claimed_sender(datagram) else { return };
        self.reach.note_datagram(from, is_via_tcp);
        if let Some(payload) = payload.and_then(|payload| self.reach.accept_or_hold_gossip(from, payload)) {
            self.on_gossip_payload(&payload);
        }
    }

    fn on_gossip_payload(&mut self, payload: &[u8]) {
        if let Err(error) = self.membership.on_gossip_payload(self.now(), payload) {
            self.ends.stats.add(GossipCount::DatagramsMalformed, 1);
            tracing::debug!(%error, "dropped a datagram");
        }
    }

    fn datagram_keys_message(&self) -> Option<Control> {
        self.sealer.as_ref().map(|sealer| Control::DatagramKeys(sealer.keys().collect()))
    }

    /// Adds keys for decrypting gossip datagrams. There can be several, because members that restarted the cluster
    /// independently have each chosen one. If any key is new, sends all known keys to up to `EAGER_LINKS_MAX` live
    /// members.
    fn add_datagram_keys(&mut self, keys: &[DatagramKey]) {
        let Some(sealer) = &mut self.sealer else { return };
        let new_count = keys.iter().filter(|key| sealer.add_decryption_key(key)).count();
        if new_count > 0
            && let Some(keys) = self.datagram_keys_message()
        {
            let me = self.credentials.identity();
            let view = self.ends.view.borrow().clone();
            let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
            // Members beyond this limit get the keys with the next exchange of member lists.
            self.ends.links.send_all(others.take(EAGER_LINKS_MAX), &keys);
        }
    }

    /// Sends this node's datagram encryption keys to the members that are alive according to a seed, but not in this
    /// node's view. Without the keys they may be unable to decrypt this node's gossip, and never learn that it is
    /// alive. There is no control link to them, so each gets a short-lived connection.
    fn send_datagram_keys_to(&mut self, members: &[MemberRecord]) {
        let Some(Ok(frame)) = self.datagram_keys_message().map(|keys| to_frame(CONTROL_FRAME_KIND, &keys)) else {
            return;
        };

        let view = self.membership.view();
        let lost = members.iter().filter(|it| it.dead_for_ms.is_none() && !view.is_alive(&it.info.identity));
        for MemberRecord { info, .. } in lost.take(ONE_OFF_CONNECTIONS_MAX) {
            let addr = info.addrs.bus;
            let to = info.identity;
            let credentials = self.credentials.clone();
            let frame = frame.clone();
            self.probes.spawn(async move {
                if let Ok((mut stream, _)) = dial(addr, &credentials, Purpose::Control, Some(to)).await {
                    let _ = stream.send(&frame).await;
                }
            });
        }
    }

    fn refuse_datagram(&mut self, from: SocketAddr, kind: Option<SealError>, reason: &dyn std::fmt::Display) {
        self.ends.stats.add(GossipCount::DatagramsRefused, 1);
        let now = self.now();
        if self.refusal_log_limiter.may_log(from.ip(), kind, now) {
            tracing::warn!(%from, "dropped a datagram on the bus port: {reason}");
        }
    }

    fn on_inbound(&mut self, inbound: Inbound) {
        match inbound {
            Inbound::Control(from, message, charge) => self.on_control_message(from, message, charge),
            Inbound::Question(peer, question, answer) => self.on_question(peer, question, answer),
        }
    }

    fn on_control_message(&mut self, from: Identity, message: Control, charge: InFlightCharge) {
        match message {
            Control::Members(message) => {
                if self.reach.accepts_gossip_of(from.id) {
                    self.membership.on_exchange(self.now(), from, message);
                }
            }
            Control::Datagram(datagram) => self.on_tcp_datagram(&datagram),
            Control::Doubt(doubted) => self.reach.start_check(doubted.id),
            Control::Yield(winner) => _ = self.ends.merges.try_send(ClusterMergeStep::Yield(*winner)),
            Control::DatagramKeys(keys) => self.add_datagram_keys(&keys),
            message => {
                let is_about_scripts = matches!(message, Control::Kill(_) | Control::Busy);
                let queue = if is_about_scripts { &self.ends.scripts } else { &self.ends.control };
                if queue.try_send((from, message, charge)).is_err() {
                    self.ends.stats.add(GossipCount::ControlDropped, 1);
                }
            }
        }
    }

    fn writes_need_quorum(&self) -> bool {
        let policy = (Kind::Setting, "partition-policy".to_owned());
        self.search.catalog.read(|catalog| catalog.get(&policy) == Some("majority"))
    }

    /// Whether writes need a quorum, and a new member could give this side of a partition one beside that of the other.
    fn could_make_second_quorum(&mut self, joiner: &MemberInfo) -> bool {
        self.writes_need_quorum() && self.membership.view().could_make_second_quorum(joiner)
    }

    /// Why a second node would break this node's clients. Also raises that as a problem, until the node asks again.
    fn reason_to_stay_alone(&mut self) -> Option<String> {
        let problems = Some(&self.ends.problems).filter(|_| self.membership.view().quorum_population() == 1)?;
        let Problem { what, remedy, .. } = problems.obstacles.reason_to_wait(self.membership.me().addrs.client)?;
        problems.raise(SEED_RETRY_BACKOFF_MAX * 3 / 2, what.clone(), &remedy);
        Some(format!("{what}; {remedy}"))
    }

    /// Handles another node's one-off request, for example to join. It may be left unanswered: the sender retries.
    fn on_question(&mut self, peer: Peer, question: Question, answer: oneshot::Sender<Answer>) {
        let datagram_key = self.sealer.as_ref().and_then(|sealer| sealer.keys().next());
        let (Some(facts), Some(datagram_key)) = (self.credentials.facts(), datagram_key) else {
            return drop(answer.send(if self.search.saved.is_some() { Answer::Returning } else { Answer::NoCluster }));
        };

        let reply = match question {
            Question::Introduce { is_seed } => {
                let other = peer.cluster.filter(|id| is_seed && *id != facts.id);
                if let Some(other) = other.filter(|id| !self.at_seeds.contains(id)) {
                    self.report_foreign_cluster(other, "has this node among its seeds");
                    self.next_seed_poll_at = self.next_seed_poll_at.min(Instant::now() + SEED_POLL_INTERVAL_MIN / 4);
                }
                let with_members = is_seed && peer.cluster != Some(facts.id);
                self.describe_cluster(with_members).map_or(Answer::NoCluster, Answer::Introduction)
            }
            Question::Join(id, info)
                if id == facts.id && peer.cluster.is_none() && self.could_make_second_quorum(&info) =>
            {
                Answer::Refused(
                    "it has no quorum; if its missing members are gone for good, use 'rondache forget'".to_owned(),
                )
            }
            Question::Join(id, _)
                if id == facts.id
                    && peer.cluster.is_none()
                    && let Some(reason) = self.reason_to_stay_alone() =>
            {
                Answer::Refused(reason)
            }
            Question::Join(id, info) if id == facts.id => match self.membership.on_joiner(self.now(), *info) {
                true => Answer::Welcome { facts, datagram_key, members: self.membership.member_records() },
                false => Answer::Returning,
            },
            Question::Join(..) => Answer::NoCluster,
            Question::Outdate(outdated) => {
                return drop(self.ends.merges.try_send(ClusterMergeStep::Outdate(outdated, answer)));
            }
            Question::Datagram(datagram) => return self.on_tcp_datagram(&datagram),
            Question::Yield(winner) => return drop(self.ends.merges.try_send(ClusterMergeStep::Yield(*winner))),
        };
        let _ = answer.send(reply);
    }

    fn on_command(&mut self, command: DriverCommand) {
        let now = self.now();
        match command {
            DriverCommand::Change(change) => self.membership.update_own_info(now, change),
            DriverCommand::Forget(member) => _ = self.membership.forget(now, member),
            // The node has not joined a cluster, so there is no member to notify.
            DriverCommand::Depart(told) if self.sealer.is_none() => drop(told.send(())),
            DriverCommand::Depart(told) => {
                self.membership.depart(now);
                self.departure = Some((told, Instant::now() + Duration::from_millis(500)));
            }
        }
    }

    /// Performs the actions that the membership state machine has queued, such as sending gossip, and publishes the
    /// view.
    fn process_membership_outputs(&mut self) {
        for output in self.membership.take_outputs() {
            match output {
                Output::Datagram { to, payload } => self.send_datagram(to, &payload),
                Output::Control { to, message } => {
                    // Send the datagram encryption keys first: the message may name members whose key the receiver
                    // lacks.
                    if let Some(keys) = self.datagram_keys_message() {
                        self.ends.links.send(to, &keys);
                    }
                    self.ends.links.send(to, &Control::Members(message));
                }
                Output::Probe(of) => self.probe(of),
            }
        }
        self.publish_view();
    }

    fn send_datagram(&mut self, to: SocketAddr, payload: &[u8]) {
        let Some(sealer) = &mut self.sealer else { return };
        if self.credentials.check_peer_allowed(to.ip()).is_err() {
            return;
        }

        // Do not send to this node's own address: the member there is an earlier run of this node.
        let Some(datagram) = sealer.seal(payload).filter(|_| to != self.membership.me().addrs.bus) else { return };
        // Ignore a failed send. Gossip tolerates lost datagrams.
        if self.ends.udp.try_send_to(&datagram, to).is_ok() {
            self.ends.stats.add(GossipCount::DatagramsSent, 1);
            self.ends.stats.add(GossipCount::BytesSent, datagram.len() as u64);
        }

        if let Some(member) = self.membership.view().live().find(|member| member.info.addrs.bus == to) {
            self.ends.links.send(member.info.identity, &Control::Datagram(datagram));
        } else if self.probes.len() < ONE_OFF_CONNECTIONS_MAX {
            let credentials = self.credentials.clone();
            self.probes.spawn(async move { _ = send_one_way(to, &credentials, &Question::Datagram(datagram)).await });
        }
    }

    fn probe(&mut self, of: Identity) {
        let view = self.ends.view.borrow().clone();
        let Some(addr) = view.get(&of).map(|member| member.info.addrs.bus) else { return };
        let credentials = self.credentials.clone();
        let absent = self.ends.absent_sender.clone();
        self.probes.spawn(async move {
            if dial(addr, &credentials, Purpose::Ask, Some(of)).await.is_err_and(|error| error.proves_peer_is_gone()) {
                let _ = absent.send(of).await;
            }
        });
    }

    fn publish_view(&mut self) {
        self.ends.stats.publish_refuted_deaths(self.membership.refuted_deaths());
        let view = self.membership.view();
        let has_changed = self.ends.view.send_if_modified(|shown| {
            let is_new = !Arc::ptr_eq(shown, &view);
            if is_new {
                *shown = view.clone();
            }
            is_new
        });

        if has_changed {
            self.reach.set_view(view.clone());
        }
        if has_changed && view.live().count() <= EAGER_LINKS_MAX {
            let me = self.credentials.identity();
            let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
            others.for_each(|identity| self.ends.links.open(identity));
        }
    }
}

//! Gathers what the console and `rondache advise` show, from this node and from the other members.
//!
//! Members send their details only on request, and at most once in `DETAILS_CACHED_FOR`. A member that does not
//! answer in time is left out and named, so a report needs neither a quorum nor an owner for every slot.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_acl::{call::Call, user::User};
use rondache_advice::{
    Advice, ClusterShape, Forecast, NodeObservation, ReportContext, suggests_other_than_cached_values,
};
use rondache_config::{
    settings::{EvictionPolicy, Settings},
    shield,
};
use rondache_peers::{
    bus::{control::Control, links::ControlLinks},
    prerequisites,
    routing::Route,
};
use rondache_protocol::{
    bus::identity::Identity,
    command::{self, keys_of},
    time::UnixTime,
};
use rondache_request::args::OwnedArgs;
use rondache_status::{
    evictions::Evictions,
    survey::{KeyFacts, MemberDetails, RecentTraffic, RuleCounts, SlowCommand, SurveyMessage},
};
use rondache_store::{
    DATABASES,
    sample::{Expirations, KeyPurpose},
    shield::rules::Rule,
};
use rondache_system::clock;
use tokio::sync::{mpsc, oneshot};

use super::Node;
use crate::report::command_log::LoggedCommand;

/// How long the members' answers are cached, counted from the query.
const DETAILS_CACHED_FOR: Duration = Duration::from_millis(1500);
/// How long to wait for the members' answers.
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);
/// A lookup waits this long for its key's shard. The shard of a hot key is often locked.
const SHARD_LOCK_TIMEOUT: Duration = Duration::from_millis(200);
/// Bounds of the length of a statistics period. `rondache advise` uses the current period and the one before. The first
/// periods are short, so that the misses of a cold start soon stop counting.
const STATS_PERIOD_MIN: Duration = Duration::from_mins(5);
const STATS_PERIOD_MAX: Duration = Duration::from_mins(30);
/// The messages that may wait for the admin thread. Further ones are dropped.
const INBOX_LEN_MAX: usize = 1024;
/// The largest number of a member's slow commands that are shown.
const SLOW_COMMANDS_SHOWN_MAX: usize = 20;

/// A message of another member.
pub(crate) type ReceivedSurveyMessage = (Identity, SurveyMessage);

type DetailsByMember = HashMap<Identity, Arc<MemberDetails>>;

/// The state of collecting the members' details. No other lock is taken while one of these locks is held, except the
/// sampler's lock after `periods`.
#[derive(Debug, Default)]
pub struct Survey {
    links: OnceLock<ControlLinks>,
    inbox: OnceLock<mpsc::Sender<ReceivedSurveyMessage>>,
    /// When the members were last asked, and their answers. Bound: one for each member.
    round: Mutex<Option<(Instant, DetailsByMember)>>,
    /// Key lookups that wait for their owner's reply. Bound: one for each connection of the admin port.
    lookups: Mutex<HashMap<u64, oneshot::Sender<Option<KeyFacts>>>>,
    /// The counters at the start of three statistics periods: the current one, the previous one, and the very first.
    periods: Mutex<Option<[CountersAt; 3]>>,
    /// This node's latest traffic figures.
    pulse: Mutex<RecentTraffic>,
    /// A line for each working invalidator whose reports this node owns.
    pub(super) invalidators: Mutex<Vec<String>>,
}

/// The node's hits, misses and evictions at a moment.
#[derive(Clone, Copy, Debug)]
struct CountersAt(Instant, [u64; 3]);

/// The details of all members that have answered, this node's first.
pub struct GatheredDetails {
    /// The reports of the members that have replied.
    pub members: Vec<Arc<MemberDetails>>,
    /// The names of the members that have not replied.
    pub silent: Vec<String>,
}

impl Survey {
    /// Sets the links over which other members are asked. Only the first call counts.
    pub fn set_links(&self, links: ControlLinks) {
        self.links.get_or_init(|| links);
    }

    /// Returns the receiver of the messages for [`Node::on_survey_message`]. Call it only once: the receiver from a
    /// second call would get no messages.
    pub fn open_inbox(&self) -> mpsc::Receiver<ReceivedSurveyMessage> {
        let (sender, receiver) = mpsc::channel(INBOX_LEN_MAX);
        self.inbox.get_or_init(|| sender);
        receiver
    }

    /// Passes a message to the admin thread. If its inbox is full, the message is dropped, and the sender gets no
    /// reply.
    pub fn receive(&self, from: Identity, message: SurveyMessage) {
        if let Some(inbox) = self.inbox.get() {
            let _ = inbox.try_send((from, message));
        }
    }

    fn send(&self, to: impl IntoIterator<Item = Identity>, message: SurveyMessage) {
        if let Some(links) = self.links.get() {
            links.send_all(to, &Control::Survey(message));
        }
    }

    /// Frees the cached details of the members once they have expired.
    pub fn drop_expired_details(&self) {
        self.round.lock().take_if(|(began, _)| began.elapsed() > DETAILS_CACHED_FOR);
    }

    /// This node's recent traffic.
    pub fn pulse(&self) -> RecentTraffic {
        *self.pulse.lock()
    }

    /// Replaces this node's recent traffic.
    pub fn publish_pulse(&self, pulse: RecentTraffic) {
        *self.pulse.lock() = pulse;
    }
}

/// Whether a user may GET a key in a database, or with `None` in all of them.
pub fn may_read(user: &User, db: Option<usize>, key: &[u8]) -> bool {
    let args = OwnedArgs::from_parts([b"GET", key]);
    let get = command::lookup(b"get").unwrap_or_default();
    db.map_or(0..DATABASES, |db| db..db + 1).all(|db| user.check(&Call::new(get, &args.as_args(), db)).is_ok())
}

/// Whether a user may run a subcommand.
pub fn may_run(user: &User, name: &str, subcommand: &str) -> bool {
    let args = OwnedArgs::from_parts([name, subcommand]);
    command::lookup(name.as_bytes()).is_some_and(|index| user.check(&Call::new(index, &args.as_args(), 0)).is_ok())
}

fn key_purpose(settings: &Settings, db: usize, key: &[u8]) -> KeyPurpose {
    let named = settings.ttl_jitter_keys.matching_rule(key);
    let deciding = named.into_iter().chain(settings.shield.matching_rule(key)).max_by_key(|rule| rule.prefix.len());
    let is_exempt = deciding.is_some_and(|rule| rule.options.jitter_percent == 0 && rule.options.lease_ms == Some(0));

    if is_exempt || settings.keep.has(db, key) || suggests_other_than_cached_values(key) {
        return KeyPurpose::Exempt;
    }

    // `all` says nothing about integers: rate limits are safe under it, because their EXPIRE gets no jitter.
    let is_named = named.is_some_and(|rule| !rule.prefix.is_empty() && rule.options.jitter_percent > 0);
    if is_named { KeyPurpose::Cached } else { KeyPurpose::Unknown }
}

/// The families with keys that need their whole TTL. Names count too, because a few markers may have no sampled key.
fn sensitive_prefixes(member: &MemberDetails) -> impl Iterator<Item = &str> {
    let sampled = member.expirations.iter().filter(|family| family.has_exempt_keys).map(|family| &*family.prefix);
    let names = member.families.iter().map(|family| &*family.prefix);
    sampled.chain(names.filter(|name| suggests_other_than_cached_values(name.as_bytes())))
}

fn slow_command(LoggedCommand { time_s, amount, args, .. }: LoggedCommand) -> Option<SlowCommand> {
    let spec = command::spec(command::lookup(args.first()?)?);
    let keys = keys_of(spec, args.len(), |index| args.get(index).map_or(&[][..], Vec::as_slice)).unwrap_or_default();
    let key = keys.first().and_then(|key| args.get(key.index)).cloned();
    Some(SlowCommand {
        time: UnixTime::from_ms(time_s * 1000),
        duration_us: amount,
        command: spec.name.to_uppercase(),
        key,
    })
}

impl Node {
    fn current_counters(&self) -> CountersAt {
        let reads = self.hits_and_misses();
        CountersAt(Instant::now(), [reads.hits, reads.misses, self.stats.sum(|worker| worker.evicted.get())])
    }

    /// Resets the statistics for the advice. Called when the cluster's size has changed, or the node's counters were
    /// reset.
    pub fn reset_advice_stats(&self) {
        let mark = self.current_counters();
        let mut periods = self.survey.periods.lock();
        (0..2).for_each(|_| self.store.sampler().begin_period());
        *periods = Some([mark; 3]);
    }

    /// Returns this node's statistics for `rondache advise`. Starts a new measuring period if the current one is over.
    pub fn collect_advice_stats(&self) -> NodeObservation {
        let now = self.current_counters();
        let settings = self.settings.load();
        let mut periods = self.survey.periods.lock();
        let periods = periods.get_or_insert([now; 3]);
        if periods[0].0.elapsed() > (periods[0].0 - periods[2].0).clamp(STATS_PERIOD_MIN, STATS_PERIOD_MAX) {
            self.store.sampler().begin_period();
            *periods = [now, periods[0], periods[2]];
        }

        let CountersAt(began, before) = periods[1];
        let [hits, misses, evicted] = std::array::from_fn(|at| now.1[at].saturating_sub(before[at]));
        NodeObservation {
            window_ms: began.elapsed().as_millis() as u64,
            hits,
            misses,
            evicted,
            simulated: self.store.sampler().simulated_misses(),
            used_bytes: self.memory.used_bytes(),
            limit_bytes: settings.maxmemory_bytes,
            evicts: settings.maxmemory_policy != EvictionPolicy::NoEviction,
            evicts_all: settings.maxmemory_policy.is_allkeys(),
        }
    }

    /// Returns the number of live members that hold keys, and the configured number of replicas.
    pub fn cluster_shape(&self) -> ClusterShape {
        let settings = self.settings.load();
        let status = self.cluster.status(&settings);
        let nodes = status.members.iter().filter(|member| !member.state.is_gone() && member.weight > 0).count();
        ClusterShape { nodes: nodes.max(1), replicas: settings.cluster.replicas }
    }

    /// The coming expirations of this node's cached values. Keys that are kept, exempt from jitter, or named like
    /// sessions are no such values. The caller must not hold any shard.
    pub fn expirations(&self) -> Vec<Expirations> {
        let settings = self.settings.load();
        self.store.expirations(&settings.shield, &|db, key| key_purpose(&settings, db, key), clock::unix_time())
    }

    /// The collections that this node has evicted lately, and still does not keep. The caller must not hold any shard.
    pub fn evictions(&self, user: &User) -> Evictions {
        let settings = self.settings.load();
        let mut evicted = self.store.evicted_prefixes(clock::unix_time());
        evicted.retain(|it| !settings.keep.has(it.db, it.prefix.as_bytes()));
        if evicted.is_empty() {
            return Evictions::default();
        }

        let may_see = |prefix: &String| may_read(user, None, format!("{prefix}*").as_bytes());
        let keep = settings.keep.prefixes.iter().all(may_see).then(|| settings.keep_text());
        let mut report = Evictions { keep, ..Evictions::default() };

        let shares = self.store.memory_shares(&Vec::from_iter(evicted.iter().map(|it| it.prefix.as_str())));
        for (evicted, share) in evicted.into_iter().zip(shares.unwrap_or_default()) {
            let prefix = if may_see(&evicted.prefix) { evicted.prefix } else { String::new() };
            let reported = report.prefixes.entry(prefix).or_default();
            reported.kinds.insert(evicted.kind.name().to_owned());
            reported.share = share.all;
            reported.values_share = share.values;
        }
        report
    }

    fn own_survey_details(&self) -> MemberDetails {
        let settings = self.settings.load();
        let now = clock::unix_time();
        let counts = |rule: &Rule| {
            let report = rule.report(now);
            RuleCounts {
                prefix: String::from_utf8_lossy(&rule.prefix).into_owned(),
                hits: report.hits,
                loads: report.loads,
                saved: report.saved,
                unleased: report.unleased,
                waiting: report.waiting,
                load_p50_ms: report.load_p50_ms,
            }
        };

        MemberDetails {
            name: settings.node_name(),
            observed: self.collect_advice_stats(),
            families: self.store.sampler().families(),
            expirations: self.expirations(),
            hot_keys: self.store.sampler().hot_keys(),
            rules: settings.shield.iter().map(counts).collect(),
            slow: self.command_logs.slow.newest(SLOW_COMMANDS_SHOWN_MAX).into_iter().filter_map(slow_command).collect(),
            invalidators: self.survey.invalidators.lock().clone(),
            problems: self.cluster.problems.list(),
        }
    }

    /// Handles a message of another member.
    pub fn on_survey_message(&self, (from, message): ReceivedSurveyMessage) {
        match message {
            SurveyMessage::Ask => self.survey.send([from], SurveyMessage::Details(Box::new(self.own_survey_details()))),
            SurveyMessage::Details(details) => {
                if let Some((_, answers)) = &mut *self.survey.round.lock() {
                    answers.insert(from, details.into());
                }
            }
            SurveyMessage::LookUp(id, db, key) => {
                if let Some(found) = self.local_key_facts(usize::from(db) % DATABASES, &key) {
                    self.survey.send([from], SurveyMessage::Found(id, found));
                }
            }
            SurveyMessage::Found(id, found) => {
                let waiting = self.survey.lookups.lock().remove(&id);
                waiting.into_iter().for_each(|waiting| _ = waiting.send(found.clone()));
            }
        }
    }

    /// Returns the members' details, and asks for them if no recent answers are cached. `None`: replies are still
    /// outstanding, so the caller must retry shortly. The caller must not hold any shard.
    pub fn poll_member_details(&self) -> Option<GatheredDetails> {
        let peers = self.cluster.routing.peers();
        let live = || peers.iter().filter(|peer| !peer.is_dead).map(|peer| peer.identity);

        self.survey.drop_expired_details();
        let mut is_new = false;
        let (began, answers) = self
            .survey
            .round
            .lock()
            .get_or_insert_with(|| {
                is_new = true;
                (Instant::now(), HashMap::new())
            })
            .clone();
        if is_new {
            self.survey.send(live(), SurveyMessage::Ask);
        }

        let silent: Vec<String> =
            live().filter(|peer| !answers.contains_key(peer)).map(|peer| peer.id.to_string()).collect();
        (silent.is_empty() || began.elapsed() > REPLY_TIMEOUT).then(|| {
            let status = self.cluster.status(&self.settings.load());
            let silent =
                status.members.iter().filter(|member| silent.contains(&member.id)).map(|member| member.name.clone());
            GatheredDetails {
                members: [self.own_survey_details().into()].into_iter().chain(answers.into_values()).collect(),
                silent: silent.collect(),
            }
        })
    }

    /// The flags of one more node like this one, and in words what flags cannot say.
    fn next_node(&self) -> (Vec<String>, String) {
        let settings = self.settings.load();
        let status = self.cluster_status();
        let seed = rondache_peers::own_addrs(&settings).client;

        let mut hint = String::new();
        let listen = if seed.ip().is_loopback() {
            let port_max = status.members.iter().map(|member| member.addrs.client.port()).fold(seed.port(), u16::max);
            SocketAddr::new(seed.ip(), port_max.saturating_add(1)).to_string()
        } else {
            hint += " Start it on a machine of its own.";
            format!("{}:{}", if seed.is_ipv4() { "0.0.0.0" } else { "[::]" }, seed.port())
        };

        let changes = Vec::from_iter(prerequisites::needed_changes(&settings).map(|problem| problem.remedy));
        if !changes.is_empty() {
            hint += &format!(" First {}. The new node needs the same secret.", changes.join(". Also "));
        } else if !settings.cluster.secret.is_empty() {
            hint += " It needs the cluster's secret in RONDACHE_CLUSTER_SECRET.";
        }
        if !settings.tls.listen.is_empty() {
            hint += " Add your flags for TLS.";
        }

        let kind = if settings.has_plain_port { "--listen" } else { "--port 0 --tls-listen" };
        let join = prerequisites::seed(&settings);
        let flags =
            format!("{kind} {listen} --join {join} --maxmemory {}mb", settings.maxmemory_bytes.div_ceil(1 << 20));
        let mut flags = Vec::from_iter(flags.split(' ').map(str::to_owned));
        if settings.cluster.name != Settings::default().cluster.name {
            flags.extend(["--cluster-name".to_owned(), settings.cluster.name.clone()]);
        }
        (flags, hint)
    }

    /// Computes the report of `rondache advise` for the whole cluster. It shows only key names that `user` may read.
    pub fn advise(&self, gathered: &GatheredDetails, user: &User) -> Advice {
        let settings = self.settings.load();
        let observed: Vec<NodeObservation> = gathered.members.iter().map(|member| member.observed).collect();
        let mut advice = Advice::predict(self.cluster_shape(), &observed);

        let exempt = settings.ttl_jitter_keys.iter().filter(|rule| rule.options.jitter_percent == 0);
        let kept = settings.keep.prefixes.iter().map(String::as_bytes);
        let (join_flags, join_hint) = self.next_node();
        let reader = ReportContext {
            may_see: &|name| may_read(user, None, name.as_bytes()),
            rules: &settings.shield,
            show_options: shield::show_options,
            jitter_percent: &|prefix| settings.named_jitter_percent(0, prefix.as_bytes()),
            ttl_jitter_percent: settings.ttl_jitter_percent,
            exempt_prefixes: exempt.map(|rule| &*rule.prefix).chain(kept).collect(),
            ttl_jitter_min_ms: settings.ttl_jitter_min_ms,
            sensitive_prefixes: gathered.members.iter().flat_map(|member| sensitive_prefixes(member)).collect(),
            now: clock::unix_time(),
            join_flags,
            join_hint: &join_hint,
        };

        advice.add_families_and_advice(gathered.members.iter().flat_map(|member| &member.families), &reader);
        advice.forecast = Forecast::new(gathered.members.iter().flat_map(|member| &member.expirations), &reader);
        advice.invalidators = gathered.members.iter().flat_map(|member| member.invalidators.clone()).collect();
        advice.silent_members.clone_from(&gathered.silent);
        advice
    }

    /// Describes a key, without counting as an access. `Some(None)`: the key does not exist. `None`: this node does not
    /// own it, or a long command holds its shard.
    #[expect(clippy::option_option, reason = "an answer, which may be that there is no such key")]
    fn local_key_facts(&self, db: usize, name: &[u8]) -> Option<Option<KeyFacts>> {
        let mut ks = self.keyspace();
        ks.select_db(db);
        let key = ks.key(name);
        if !ks.try_hold_shard_for(key.shard(), SHARD_LOCK_TIMEOUT) || !self.cluster.routing.is_mine(key.slot) {
            return None;
        }
        Some(ks.peek(&key).map(|entry| KeyFacts {
            kind: entry.value().kind().name().to_owned(),
            ttl_ms: entry.deadline().map(|deadline| deadline.ms_since(ks.now())),
            bytes: entry.uncompressed_memory_usage() as u64,
        }))
    }

    /// Asks a key's owner for the key's type, TTL and size. `Ok(None)`: the key does not exist.
    ///
    /// # Errors
    /// The slot has no owner, or the owner has not answered.
    pub async fn fetch_key_facts(&self, db: usize, name: &[u8]) -> Result<Option<KeyFacts>, &'static str> {
        const NO_REPLY_ERROR: &str = "The key's owner has not answered. Try again.";
        let owner = match self.cluster.routing.route(self.store.key(db, name).slot) {
            Route::Mine => return self.local_key_facts(db, name).ok_or(NO_REPLY_ERROR),
            Route::Peer(peer) => self.cluster.routing.peer(peer).ok_or(NO_REPLY_ERROR)?.identity,
            Route::Parked | Route::Down => return Err("The key's slot has no owner at the moment."),
        };

        let id = fastrand::u64(..);
        let (sender, answer) = oneshot::channel();
        {
            let mut lookups = self.survey.lookups.lock();
            lookups.retain(|_, waiting| !waiting.is_closed());
            lookups.insert(id, sender);
        }

        self.survey.send([owner], SurveyMessage::LookUp(id, db as u8, name.to_vec()));
        tokio::time::timeout(2 * REPLY_TIMEOUT, answer).await.ok().and_then(Result::ok).ok_or(NO_REPLY_ERROR)
    }
}

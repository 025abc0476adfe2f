//! A connection without a socket, with a clock that the test sets. For tests of commands and their effects.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use rondache_config::{cluster::ReadFrom, settings::Settings};
use rondache_node::{
    Node,
    session::{
        Session,
        caller::{Caller, PortKind},
    },
};
use rondache_protocol::{
    bus::forward::{RequestGroup, RequestOptions},
    resp::{
        request::{RequestLimits, RequestParser},
        writer::RespVersion,
    },
    time::UnixTime,
};
use rondache_store::{
    keyspace::{CommandContext, ExpiryRole, Keyspace, Options},
    replicate::testing::{EffectTap, RecordedEffect},
};
use rondache_system::clock;

use super::{
    batch::{Batch, BatchEnd, BatchMode, DelayReason, Input},
    execute::{Executor, ForwardedGroupState, ThreadResources},
};

/// The time of commands, unless a test sets another.
pub const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

/// A node with one connection. Its effects are recorded.
pub struct Harness {
    node: Arc<Node>,
    session: Session,
    tools: ThreadResources,
    tap: EffectTap,
    /// The time of the next command.
    pub now: UnixTime,
    /// Whether the next command runs as on the owner, or as on a replica.
    pub role: ExpiryRole,
}

impl Harness {
    /// An empty node, with a client that is logged in.
    pub fn new(settings: Settings) -> Self {
        let node = Node::new(settings);
        let tap = EffectTap::new(&node.store);
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let session = Session::logged_in(node.clients.register(addr, addr, -1, NOW));
        Self { node, session, tools: ThreadResources::new(1), tap, now: NOW, role: ExpiryRole::Owner }
    }

    /// A node whose connection is at the redirect port.
    pub fn on_redirect_port() -> Self {
        let mut harness = Self::new(Settings::default());
        harness.session.caller = Caller::Client(PortKind::Redirect);
        harness
    }

    /// Moves the client to the replica port.
    pub fn on_replica_port(mut self) -> Self {
        self.session.caller = Caller::Client(PortKind::Replica);
        self
    }

    /// The node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// A node without TTL jitter.
    pub fn without_ttl_jitter() -> Self {
        Self::new(Settings { ttl_jitter_percent: 0, ..Settings::default() })
    }

    /// Sets the seed of the commands' random choices. The default is 1.
    pub fn with_seed(mut self, seed: u64) -> Self {
        self.tools = ThreadResources::new(seed);
        self
    }

    /// Runs the next commands as another client.
    pub fn switch_client(&mut self) {
        let addr = self.session.client.addr;
        self.session = Session::logged_in(self.node.clients.register(addr, addr, -1, NOW));
    }

    /// Changes the client to RESP3.
    pub fn with_resp3(mut self) -> Self {
        self.session.resp = RespVersion::V3;
        self
    }

    /// Executes a command, whose words are separated by spaces. Returns the escaped bytes of its reply, with `|` for
    /// line ends.
    pub fn run(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        show_reply(&self.run_words(&words))
    }

    /// Executes a command. Returns the lines of its reply without the lengths, separated by spaces.
    pub fn run_flattened(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = String::from_utf8_lossy(&self.run_words(&words)).into_owned();
        let lines: Vec<&str> = reply.split_terminator("\r\n").filter(|line| !is_length_header(line)).collect();
        lines.join(" ")
    }

    /// Runs a script with EVAL. `rest` contains the other arguments, separated by spaces: `numkeys key … arg …`.
    /// Returns the reply as [`Harness::run`] does.
    pub fn eval(&mut self, script: &str, rest: &str) -> String {
        let mut words: Vec<&[u8]> = vec![b"EVAL", script.as_bytes()];
        words.extend(rest.split(' ').map(str::as_bytes));
        show_reply(&self.run_words(&words))
    }

    fn run_words(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let command_context = CommandContext { role: self.role, ..CommandContext::background_at(self.now) };
        run_on(&self.node, &mut self.session, &mut self.tools, words, command_context)
    }

    /// The reply to a write that another node has forwarded.
    pub fn run_forwarded(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let write_id = Some(rondache_protocol::bus::identity::WriteId { origin: 1, number: 2 });
        let command_context = CommandContext { write_id, ..CommandContext::background_at(self.now) };
        run_on(&self.node, &mut self.session, &mut self.tools, words, command_context)
    }

    /// The effects since the last call, in order of execution. Each is a line of words.
    pub fn take_effects(&self) -> Vec<String> {
        self.tap.drain().iter().map(show_effect).collect()
    }

    /// Applies the effects since the last call to another node, as a replica.
    pub fn replicate_to(&self, replica: &mut Harness) {
        replica.role = ExpiryRole::Replica;
        for effect in self.tap.drain() {
            replica.session.db = effect.db;
            let words: Vec<&[u8]> = effect.args.iter().map(|arg| &**arg).collect();
            let reply = replica.run_words(&words);
            assert!(!reply.starts_with(b"-"), "{}: {}", show_effect(&effect), reply.escape_ascii());
        }
    }
}

/// Executes the lines on an empty node without TTL jitter. Returns the effects of the last line.
pub fn effects_of_last(lines: &[&str]) -> Vec<String> {
    let mut harness = Harness::without_ttl_jitter();
    let (last, before) = lines.split_last().expect("at least one line");
    before.iter().for_each(|line| drop(harness.run(line)));
    harness.take_effects();
    harness.run(last);
    harness.take_effects()
}

/// The bytes of a reply, escaped, with `|` for line ends.
pub fn show_reply(reply: &[u8]) -> String {
    reply.escape_ascii().to_string().replace("\\r\\n", "|")
}

fn show_effect(effect: &RecordedEffect) -> String {
    effect.args.iter().map(|arg| arg.escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
}

/// Executes a command on a node and returns its reply. Only the time, the role and the write id of `command_context` are
/// used.
pub fn run_on(
    node: &Arc<Node>,
    session: &mut Session,
    tools: &mut ThreadResources,
    words: &[&[u8]],
    command_context: CommandContext,
) -> Vec<u8> {
    let request = rondache_protocol::resp::client::encode_request(words);
    let settings = node.settings.load();
    let options = Options {
        rules: Some(&settings.shield).filter(|_| command_context.role == ExpiryRole::Owner),
        retention: command_context
            .write_id
            .map(|_| settings.cluster.write_id_retention(clock::boot_time()))
            .unwrap_or_default(),
        ..Options::default()
    };
    let mut keyspace = Keyspace::with_options(&node.store, &node.hub, command_context, options);

    tools.scratch.clear();
    let mut executor = Executor::new(node, &settings, &mut keyspace, tools);
    executor.conditions.guards_writes = super::acks::writes_need_replication_checks(node, &settings);
    executor.conditions.reads_replicas = settings.cluster.read_from != ReadFrom::Owner;

    let group = |first| RequestGroup { request_options: RequestOptions::default(), count: 1, first, requests: &[] };
    let mut served =
        command_context.write_id.map(|first| ForwardedGroupState::new(Vec::new(), &group(first), usize::MAX));

    let mut parser = RequestParser::new(RequestLimits::default());
    let mut out = Vec::new();
    let end = Batch::default().run(
        &mut executor,
        session,
        Input { parser: &mut parser, buf: &request, from: &mut 0 },
        &mut out,
        &mut served.as_mut().map_or(BatchMode::Alone, BatchMode::Serve),
    );
    session.read_wait.continues = false;

    match end {
        BatchEnd::Blocked(_) => b"(blocked)".to_vec(),
        BatchEnd::Before(DelayReason::Pending(_)) => b"(pending)".to_vec(),
        _ => out,
    }
}

/// Whether a line of a reply is only a length.
fn is_length_header(line: &str) -> bool {
    line.strip_prefix(['$', '*']).is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

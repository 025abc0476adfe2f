//! The commands of the sentinel port: <https://valkey.io/topics/sentinel-clients/>.
//!
//! They are not in the command table, because the other ports must not know them. Every node appears as a Sentinel, and one
//! as the master. No replicas are listed: the ROLE of every main port is `master`, and clients check that.

use std::net::SocketAddr;

use rondache_node::{Node, session::Session};
use rondache_peers::sentinel::{MemberWithAddr, quorum, usable_members_master_first};
use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    REDIS_VERSION,
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::util::glob;

/// Whether the sentinel port runs this command with the main port's ordinary handler.
///
/// Commands that change users, other clients or the process are left out. Their sender means a Sentinel, and would hit
/// a node with data.
#[cold]
pub(crate) fn uses_main_port_handler(args: &Args<'_>) -> bool {
    is_open_to_all_users(args)
        || args.is(0, "client") && is_any(args, 1, "list no-evict")
        || args.is(0, "acl") && is_any(args, 1, "cat dryrun genpass getuser help list users")
}

/// Whether a command needs no permission at the sentinel port. Every user may look up the master, with whatever its
/// library sends on a new connection.
#[cold]
pub(crate) fn is_open_to_all_users(args: &Args<'_>) -> bool {
    const OWN_CONNECTION: &str = "capa getname getredir help id info no-touch reply setinfo setname trackinginfo";

    is_any(args, 0, "auth command hello ping quit reset subscribe psubscribe unsubscribe punsubscribe")
        || args.is(0, "client") && is_any(args, 1, OWN_CONNECTION)
        || args.is(0, "acl") && args.is(1, "whoami")
}

fn is_any(args: &Args<'_>, at: usize, names: &str) -> bool {
    names.split(' ').any(|name| args.is(at, name))
}

/// Runs a command that the sentinel port handles itself.
#[cold]
pub(crate) fn run(node: &Node, session: &Session, args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> CommandResult {
    let settings = node.settings.load();
    if !session.login.is_authenticated && !settings.users.default_user().allows_login_without_password() {
        return Err(CommandError::NoAuth);
    }

    let status = node.cluster.status(&settings);
    let name = settings.cluster.sentinel_name.as_str();
    let servers = usable_members_master_first(&status, &settings);
    let main_port = settings.main_addrs().first().map_or(0, SocketAddr::port);
    let sentinel = EmulatedSentinel {
        name,
        servers: &servers,
        id: status.me().map_or("", |me| &me.id),
        port_offset: settings.cluster.sentinel_port.wrapping_sub(main_port),
        quorum: quorum(&status, &settings),
        epoch: status.epoch,
        down_after_ms: settings.cluster.suspicion_ms,
    };

    if args.is(0, "sentinel") {
        return sentinel.run_subcommand(args, reply);
    } else if args.is(0, "role") {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk(name.as_bytes());
    } else if args.is(0, "info") {
        reply.verbatim(*b"txt", sentinel.info(args, settings.cluster.sentinel_port).as_bytes());
    } else if args.is(0, "client") && is_any(args, 1, "tracking caching") && args.len() > 2 {
        // A Sentinel has no keys to track. Real tracking with BCAST would show the names of the node's keys.
        reply.ok();
    } else {
        return Err(CommandError::err(format_args!(
            "unknown command '{}' at the sentinel port",
            lowercase_arg(args, 0)
        )));
    }
    Ok(())
}

/// The first 128 bytes of an argument, in lower case.
fn lowercase_arg(args: &Args<'_>, at: usize) -> String {
    String::from_utf8_lossy(&args.get(at)[..args.get(at).len().min(128)]).to_ascii_lowercase()
}

const HELP: [&str; 7] = [
    "SENTINEL <subcommand>. Every node serves all keys, so nothing can be monitored, set or failed over by hand.",
    "GET-MASTER-ADDR-BY-NAME <name>: the address of the node that clients should use.",
    "MASTERS, MASTER <name>: that node in detail.",
    "REPLICAS <name>: always empty.",
    "SENTINELS <name>: the sentinel ports of the other nodes.",
    "CKQUORUM <name>: whether this node reaches enough others for a failover.",
    "MYID: the id of this node.",
];

struct EmulatedSentinel<'a> {
    name: &'a str,
    servers: &'a [MemberWithAddr<'a>],
    id: &'a str,
    /// The sentinel port minus the main port. Members do not gossip their sentinel ports, so all are assumed to use
    /// this offset.
    port_offset: u16,
    quorum: usize,
    epoch: u64,
    down_after_ms: u64,
}

impl EmulatedSentinel<'_> {
    fn run_subcommand(&self, args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> CommandResult {
        let word = lowercase_arg(args, 1);
        let is_known = args.get(2) == self.name.as_bytes();
        let named = self.servers.first().filter(|_| is_known);
        let named = named.ok_or(CommandError::coded("ERR No such master with that name"));

        match (word.as_str(), args.len()) {
            ("get-master-addr-by-name" | "get-primary-addr-by-name", 3) => match named {
                Ok((_, addr)) => {
                    reply.array(2);
                    reply.bulk(addr.host().as_bytes());
                    reply.bulk_integer(addr.port().into());
                }
                Err(_) => reply.null_array(),
            },
            ("masters" | "primaries", 2) => {
                self.describe_servers(self.servers.get(..1).unwrap_or_default(), "master", reply)
            }
            ("master" | "primary", 3) => self.describe_server(named?, "master", reply),
            ("replicas" | "slaves", 3) => reply.array(named.map(|_| 0)?),
            ("sentinels", 3) => {
                let others = named.map(|_| self.servers.iter().filter(|(member, _)| member.id != self.id))?;
                let others = others.map(|(member, main)| {
                    let port = member.addrs.client.port().wrapping_add(self.port_offset);
                    (*member, member.named(SocketAddr::new(main.addr.ip(), port)))
                });
                self.describe_servers(&Vec::from_iter(others), "sentinel", reply);
            }
            ("ckquorum", 3) if is_known && self.servers.is_empty() => {
                return Err(CommandError::coded("NOQUORUM This node reaches too few members to name a master"));
            }
            ("ckquorum", 3) => reply.simple(&format!("OK {} usable Sentinels", named.map(|_| self.servers.len())?)),
            // There is no learnt state to reset or save, and there are no scripts.
            ("reset", 3) => reply.count(usize::from(glob::matches(args.get(2), self.name.as_bytes(), false))),
            ("flushconfig", 2) => reply.ok(),
            ("pending-scripts", 2) => reply.array(0),
            ("myid", 2) => reply.bulk(self.id.as_bytes()),
            ("help", 2) => {
                reply.array(HELP.len());
                HELP.into_iter().for_each(|line| reply.simple(line));
            }
            _ => {
                return Err(CommandError::err(format_args!(
                    "unknown subcommand or wrong number of arguments for '{word}'. Try SENTINEL HELP."
                )));
            }
        }
        Ok(())
    }

    fn describe_servers(&self, servers: &[MemberWithAddr<'_>], role: &str, reply: &mut ReplyWriter<'_>) {
        reply.array(servers.len());
        servers.iter().for_each(|server| self.describe_server(server, role, reply));
    }

    /// Writes the description of one server. Client libraries parse every field, so timers without a meaning here are
    /// included.
    fn describe_server(&self, (member, addr): &MemberWithAddr<'_>, role: &str, reply: &mut ReplyWriter<'_>) {
        let Self { name, quorum, epoch, down_after_ms, .. } = self;
        let id = &member.id;
        let others = self.servers.len() - 1;
        let (name, own) = match role {
            "master" => (
                (*name).to_owned(),
                format!(
                    "info-refresh 0 role-reported master role-reported-time 0 config-epoch {epoch} num-slaves 0 \
                     num-other-sentinels {others} quorum {quorum} failover-timeout 0 parallel-syncs 1"
                ),
            ),
            _ => (id.clone(), "last-hello-message 0 voted-leader ? voted-leader-epoch 0".to_owned()),
        };

        let fields = format!(
            "name {name} ip {} port {} runid {id} flags {role} link-pending-commands 0 link-refcount 1 last-ping-sent 0 \
             last-ok-ping-reply 0 last-ping-reply 0 down-after-milliseconds {down_after_ms} {own}",
            addr.host(),
            addr.port()
        );

        reply.map(fields.split(' ').count() / 2);
        fields.split(' ').for_each(|word| reply.bulk(word.as_bytes()));
    }

    fn info(&self, args: &Args<'_>, port: u16) -> String {
        let Self { name, id, .. } = self;
        let len = self.servers.len();
        let line = |(_, addr): &MemberWithAddr<'_>| {
            format!("master0:name={name},status=ok,address={addr},slaves=0,sentinels={len}\r\n")
        };

        let server = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nserver_name:rondache\r\nredis_mode:sentinel\r\n\
             server_mode:sentinel\r\nrun_id:{id}\r\ntcp_port:{port}\r\n"
        );
        let sentinel = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n{}",
            len.min(1),
            self.servers.first().map(line).unwrap_or_default()
        );

        let is_asked = |names: &str| (1..args.len()).any(|at| is_any(args, at, names));
        let wants_all = args.len() == 1 || is_asked("all default everything");
        let sections = [("server", server), ("sentinel", sentinel)].into_iter();
        Vec::from_iter(sections.filter(|(name, _)| wants_all || is_asked(name)).map(|(_, text)| text)).join("\r\n")
    }
}

//! Parameters of the cluster: joining, weight, and what all nodes must agree on.

use rondache_common::REPLICAS_MAX;

use super::{Parameter, ValueFormat, cluster_texts as texts};
use crate::{
    cluster::{ClusterSettings, PartitionPolicy, REQUEST_DEADLINE_MAX_MS, ReadFrom},
    secret_file::SecretFile,
    shield,
};

/// The shortest `suspicion-timeout`. If half of the timeout passes without a heartbeat, a node assumes that it was
/// frozen, and holds back requests (`FreezeGuard`). So that half must exceed the heartbeat interval of 100 ms.
const SUSPICION_MS_MIN: i64 = 300;
/// The longest `probe-interval` and `suspicion-timeout`: a year, so that their multiples cannot overflow.
const GOSSIP_TIMER_MS_MAX: i64 = 365 * 24 * 3600 * 1000;

impl ClusterSettings {
    /// Sets `cluster-secret` from the file's first line, and `cluster-second-secret` from its optional second line.
    pub fn set_secrets_from_file(&mut self, file: SecretFile) -> Result<(), String> {
        let mut lines = file.secret().lines().filter(|line| !line.is_empty());
        self.secret = texts::read_secret(lines.next().unwrap_or_default())?;
        self.second_secret = texts::read_secret(lines.next().unwrap_or_default())?;
        if lines.next().is_some() {
            return Err("the file has more than two lines".to_owned());
        }
        self.secret_file = file;
        Ok(())
    }
}

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "join",
        ValueFormat::Text(
            "HOST or HOST:PORT of nodes' main ports, several separated by commas. HOST:PORT@BUSPORT if the bus port is \
                    not 10000 above the main port. dnssrv+NAME for SRV records of main ports",
        ),
        |s| s.cluster.join.join(","),
        |s, text| texts::read_seeds(text).map(|join| s.cluster.join = join),
        "Nodes of the cluster to join. One that can be reached is enough. A name may have several addresses, and is \
         resolved again and again. Empty: the node starts a cluster, which others can join.",
    )
    .startup_only(),
    Parameter::number(
        "expect-nodes",
        ValueFormat::Integer { min: 1, max: 1000 },
        |s| s.cluster.nodes_expected as i64,
        |s, count| s.cluster.nodes_expected = count as usize,
        "A cluster starts only when so many nodes have found each other. So a slow DNS or network cannot make several \
         clusters. If this is not set, a node that last had other members waits for a second node, unless those \
         members all ran on its own machine and have ended. Set it to 1 to let such a node start alone, with its \
         keys. A restart never waits for more nodes than the cluster had, and a node that finds its cluster serving \
         does not wait.",
    )
    .startup_only(),
    Parameter::number(
        "new-cluster",
        ValueFormat::Switch,
        |s| i64::from(s.cluster.is_new),
        |s, on| s.cluster.is_new = on != 0,
        "Forgets the cluster that this node was in, which is saved in a file in `dir`, and loads no snapshot of it. \
         Without this option the node returns to that cluster: see `expect-nodes`. With it, a seed that finds no \
         cluster also founds one although `expect-nodes` is not reached, or most seeds are silent. Use it for one \
         start only.",
    )
    .startup_only(),
    Parameter::text(
        "whole-databases",
        ValueFormat::Text("numbers or ranges from 0 to 15, separated by commas, or none"),
        |s| texts::show_databases(s.cluster.whole_databases),
        |s, text| texts::read_databases(text).map(|whole| s.cluster.whole_databases = whole),
        "The databases that each live whole on one owner, with replicas. There every command, script and transaction \
         may use any keys. With 0, applications that cannot select a database get that, too. The node that starts a \
         cluster decides this for all members. A node that has had no other members takes a new value at its next start, \
         and keeps its keys. Otherwise only `new-cluster` changes it.",
    )
    .startup_only(),
    Parameter::number(
        "sentinel-port",
        ValueFormat::Integer { min: 0, max: 65_535 },
        |s| s.cluster.sentinel_port.into(),
        |s, port| s.cluster.sentinel_port = port as u16,
        "The port at which the node answers as a Sentinel, usually 26379. 0: none. It has the logins of the main port, \
         and uses TLS if the node has a `tls-port`. Give it the same distance from the main port on all nodes.",
    )
    .startup_only(),
    Parameter::text(
        "sentinel-name",
        ValueFormat::Text("a name without blanks"),
        |s| s.cluster.sentinel_name.clone(),
        |s, name| {
            let is_valid = !name.is_empty() && !name.contains(char::is_whitespace);
            is_valid.then(|| s.cluster.sentinel_name = name.to_owned()).ok_or("expected a name without blanks".to_owned())
        },
        "The name of the master that clients ask for at the `sentinel-port`.",
    )
    .startup_only(),
    Parameter::text(
        "redirect-listen",
        ValueFormat::Text("ADDRESS:PORT, several separated by commas"),
        |s| super::texts::show_listen(&s.cluster.redirect_listen),
        |s, text| texts::read_listen(text).map(|listen| s.cluster.redirect_listen = listen),
        "The addresses for cluster clients, which get the owner of a key by MOVED. By default the addresses of \
         `listen` with port + 1000.",
    )
    .startup_only(),
    Parameter::text(
        "replica-listen",
        ValueFormat::Text("ADDRESS:PORT, several separated by commas"),
        |s| super::texts::show_listen(&s.cluster.replica_listen),
        |s, text| texts::read_listen(text).map(|listen| s.cluster.replica_listen = listen),
        "The addresses for cluster clients that read from replicas. `CLUSTER SLOTS` lists them for the slots that the \
         node replicates. By default the addresses of `listen` with port + 3000.",
    )
    .startup_only(),
    Parameter::text(
        "bus-listen",
        ValueFormat::Text("ADDRESS:PORT, several separated by commas"),
        |s| super::texts::show_listen(&s.cluster.bus_listen),
        |s, text| texts::read_listen(text).map(|listen| s.cluster.bus_listen = listen),
        "The addresses for other nodes (TCP, and UDP on the same port). By default the addresses of `listen` with \
         port + 10000.",
    )
    .startup_only(),
    Parameter::text(
        "admin-listen",
        ValueFormat::Text("ADDRESS:PORT, several separated by commas"),
        |s| super::texts::show_listen(&s.cluster.admin_listen),
        |s, text| texts::read_listen(text).map(|listen| s.cluster.admin_listen = listen),
        "The addresses for HTTP: the console, `/metrics`, `/livez`, `/readyz`, `/healthz` and `/cluster`. By default the addresses of `listen` \
         with port + 2000.",
    )
    .startup_only(),
    Parameter::text(
        "advertise",
        ValueFormat::Text("HOST, HOST:PORT or HOST:PORT@BUSPORT"),
        |s| texts::show_advertise(&s.cluster),
        |s, text| texts::read_advertise(&mut s.cluster, text),
        "The host name or address by which other nodes and clients reach this node. Clients get a name as it is. For \
         other nodes it is resolved at the start. \
         By default the first address of `listen`; if that stands for all addresses, the one that is used to reach a \
         seed. PORT is the main port as others see it, as with Docker's `-p`. The other ports keep their distances from it.",
    )
    .startup_only(),
    Parameter::text(
        "node-name",
        ValueFormat::Text("a name for people"),
        |s| s.cluster.node_name.clone(),
        |s, text| texts::read_name(text).map(|name| s.cluster.node_name = name),
        "The node's name in reports. By default the host's name and the main port.",
    )
    .startup_only(),
    Parameter::text(
        "cluster-name",
        ValueFormat::Text("a name"),
        |s| s.cluster.name.clone(),
        |s, text| texts::read_cluster_name(text).map(|name| s.cluster.name = name),
        "Nodes with different cluster names never join each other.",
    )
    .startup_only(),
    Parameter::text(
        "cluster-secret-file",
        ValueFormat::Text("a path"),
        |s| s.cluster.secret_file.path().to_owned(),
        |s, path| {
            if path != s.cluster.secret_file.path() {
                s.cluster.set_secrets_from_file(SecretFile::read(path)?)?;
            }
            Ok(())
        },
        "A file that contains `cluster-secret`, and perhaps `cluster-second-secret` in a second line. The node \
         notices within a second if it changes. At the start those two settings outrank it.",
    )
    .startup_only(),
    Parameter::text(
        "cluster-secret",
        ValueFormat::Text("a text of 22 characters or more that only the nodes know"),
        |s| s.cluster.secret.clone(),
        |s, text| texts::read_secret(text).map(|secret| s.cluster.secret = secret),
        "The secret that all nodes of the cluster need. It also encrypts everything that they send each other. \
         `rondache secret` makes one. Empty: only nodes on the same machine are accepted, and if there is a password, \
         none.",
    )
    .hidden(),
    Parameter::text(
        "cluster-second-secret",
        ValueFormat::Text("a text of 22 characters or more that only the nodes know"),
        |s| s.cluster.second_secret.clone(),
        |s, text| {
            if s.cluster.secret.is_empty() && !text.is_empty() {
                return Err("there is no cluster-secret".to_owned());
            }
            texts::read_secret(text).map(|secret| s.cluster.second_secret = secret)
        },
        "A secret that this node accepts, too, but does not use itself. It serves to \
         [change the secret](security.md#changing-the-cluster-secret) of a running cluster.",
    )
    .hidden(),
    Parameter::text(
        "weight",
        ValueFormat::Text("auto, or a decimal number from 0 to 100"),
        |s| s.cluster.weight.map_or_else(|| "auto".to_owned(), texts::show_weight),
        |s, text| {
            s.cluster.weight = (!text.eq_ignore_ascii_case("auto")).then(|| texts::read_weight(text)).transpose()?;
            Ok(())
        },
        "The node's share of the keys, relative to the other nodes' weights. 0: it owns none. `auto`: 1, or, if all \
         members have a `maxmemory`, in proportion to it.",
    ),
    Parameter::text(
        "zone",
        ValueFormat::Text("a name"),
        |s| s.cluster.zone.clone(),
        |s, text| texts::read_name(text).map(|zone| s.cluster.zone = zone),
        "The node's rack or data centre. Replicas are placed in other zones if possible.",
    )
    .alias("availability-zone"),
    Parameter::number(
        "replicas",
        ValueFormat::Integer { min: 0, max: REPLICAS_MAX as i64 },
        |s| s.cluster.replicas as i64,
        |s, count| s.cluster.replicas = count as usize,
        "The number of replicas of every key, besides the owner. If this many nodes die at the same time, replicated \
         keys are not lost.",
    )
    .cluster_wide(),
    Parameter::number(
        "write-acks",
        ValueFormat::Integer { min: 0, max: REPLICAS_MAX as i64 },
        |s| s.cluster.write_acks as i64,
        |s, count| s.cluster.write_acks = count as usize,
        "The number of replicas that must have a write before the client gets its reply. 0: writes are replicated in \
         the background.",
    )
    .cluster_wide(),
    Parameter::number(
        "partition-policy",
        ValueFormat::Choice(&["available", "majority"]),
        |s| i64::from(s.cluster.partition_policy == PartitionPolicy::Majority),
        |s, index| {
            s.cluster.partition_policy =
                if index == 1 { PartitionPolicy::Majority } else { PartitionPolicy::Available };
        },
        "What a node does without a quorum, which is more than half of the members. `available`: it serves all \
         requests, and yields to the majority when the network is back. `majority`: it rejects writes, and all \
         requests for slots of dead nodes.",
    )
    .cluster_wide(),
    Parameter::text(
        "rename-prefixes",
        ValueFormat::Text("prefixes, separated by blanks"),
        |s| shield::show_prefixes(&s.rename_prefixes),
        |s, text| shield::read_prefixes(text).map(|prefixes| s.rename_prefixes = prefixes),
        "The keys that RENAME may [move to another slot](guarantees.md#renaming-a-session). List only keys whose new \
         name no other client knows in advance, such as sessions. The list of the client's node applies, so give all \
         nodes the same.",
    ),
    Parameter::number(
        "read-from",
        ValueFormat::Choice(&["owner", "replica", "nearest"]),
        |s| s.cluster.read_from as i64,
        |s, index| {
            s.cluster.read_from = match index {
                1 => ReadFrom::Replica,
                2 => ReadFrom::Nearest,
                _ => ReadFrom::Owner,
            };
        },
        "Which node serves reads on the main port. `owner`: the owner. `replica`: a replica, if possible this node or \
         one in its zone. `nearest`: this node if it owns or replicates the key, otherwise a node in its zone, \
         otherwise the owner. A replica may be behind by the replication lag. Clients that track or watch keys always \
         read from owners.",
    )
    .cluster_wide(),
    Parameter::number(
        "rebalance-bandwidth",
        ValueFormat::size(),
        |s| s.cluster.rebalance_bytes_per_s as i64,
        |s, bytes| s.cluster.rebalance_bytes_per_s = bytes as u64,
        "How many bytes per second a node may send to copy slots to other nodes. 0: no limit.",
    )
    .cluster_wide(),
    Parameter::number(
        "request-deadline",
        ValueFormat::Duration { min_ms: texts::TIMEOUT_MS_MIN, max_ms: REQUEST_DEADLINE_MAX_MS as i64 },
        |s| s.cluster.request_deadline_ms as i64,
        |s, ms| s.cluster.request_deadline_ms = ms as u64,
        "How long a request may wait for the owner of its keys, including retries, before it fails.",
    )
    .cluster_wide(),
    Parameter::number(
        "probe-interval",
        ValueFormat::Duration { min_ms: texts::TIMEOUT_MS_MIN, max_ms: GOSSIP_TIMER_MS_MAX },
        |s| s.cluster.probe_interval_ms as i64,
        |s, ms| s.cluster.probe_interval_ms = ms as u64,
        "The time between two probes of other members.",
    )
    .startup_only(),
    Parameter::number(
        "suspicion-timeout",
        ValueFormat::Duration { min_ms: SUSPICION_MS_MIN, max_ms: GOSSIP_TIMER_MS_MAX },
        |s| s.cluster.suspicion_ms as i64,
        |s, ms| s.cluster.suspicion_ms = ms as u64,
        "How long a member that missed a probe has to reply before it counts as dead. Longer in large clusters. What it \
         has above its default, up to 30s, is also added to the timeouts of handshakes between members.",
    )
    .startup_only(),
    Parameter::number(
        "forget-after",
        ValueFormat::duration(),
        |s| s.cluster.forget_after_ms as i64,
        |s, ms| s.cluster.forget_after_ms = ms as u64,
        "After this time nodes that have a quorum stop counting a dead member. 0: it counts until a node is started at its \
         address.",
    )
    .cluster_wide(),
    Parameter::number(
        "upgrade-delay",
        ValueFormat::DurationOrNever,
        |s| s.cluster.upgrade_delay_ms.map_or(-1, |ms| ms as i64),
        |s, ms| s.cluster.upgrade_delay_ms = u64::try_from(ms).ok(),
        "The cluster version rises when all members have run a newer release for this long. Until then any of them can go back.",
    )
    .cluster_wide(),
    #[cfg(feature = "next-version")]
    Parameter::number("next-setting", ValueFormat::integer_at_least(0), |_| 0, |_, _| {}, "Only version 4 has this.").cluster_wide().since_cluster_version(4),
];

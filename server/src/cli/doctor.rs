//! `rondache doctor`: checks a cluster, and prints each problem with its remedy.
//!
//! Three kinds of checks: what each member has found itself (`crate::cluster::problems`), whether the members'
//! ports can be reached from here, and what follows from comparing the members' statuses.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{self, IsTerminal, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use super::{
    Target,
    client::{Client, ClientError},
};
use crate::{
    cluster::{
        problems::Problem,
        status::{ClusterStatus, MemberState, MemberStatus},
    },
    config::sizes::human_size,
};

const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
/// Clocks that differ by more, and replicas that lag by more, are problems.
const SKEW_MS_MAX: u64 = 1_000;
const LAG_MS_MAX: u64 = 5_000;

/// Why the check has failed.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    /// The first node cannot be asked.
    #[error("{0}; the node's log says why if it is still looking for its cluster")]
    Unreachable(#[from] ClientError),
    /// So many problems were printed.
    #[error("problems found: {0}")]
    Problems(usize),
}

/// Checks the cluster and prints the result.
///
/// # Errors
/// The node cannot be asked, or there are problems.
pub fn run(target: &Target) -> Result<(), DoctorError> {
    let (mut client, target) = Client::find(target)?;
    let (status, target) = (client.status()?, &target);
    let mut found: Vec<(String, Problem)> =
        of_cluster(&status).into_iter().map(|problem| ("cluster".to_owned(), problem)).collect();
    let members: Vec<&MemberStatus> = status.known_members().map(|(_, member)| member).collect();
    for (at, member) in members.iter().enumerate() {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "checking {} of {}\r", at + 1, members.len());
        }
        found.extend(
            of_member(target, &status, member).into_iter().map(|problem| (status.unique_name(member), problem)),
        );
    }
    // Members that have the same problem share a paragraph.
    let mut problems: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for (name, Problem { what, remedy }) in found {
        problems.entry((what, remedy)).or_default().push(name);
    }
    let mut text = format!("cluster {}, members checked: {}\n", status.cluster_name, members.len());
    for ((what, remedy), names) in &problems {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "\n{}: {what}\n  → {remedy}", names.join(", "));
    }
    let _ = writeln!(io::stdout(), "{text}{}", if problems.is_empty() { "no problems" } else { "" });
    if problems.is_empty() { Ok(()) } else { Err(DoctorError::Problems(problems.len())) }
}

fn problem(what: String, remedy: &str) -> Problem {
    Problem { what, remedy: remedy.to_owned() }
}

fn of_cluster(status: &ClusterStatus) -> Vec<Problem> {
    let mut problems = Vec::new();
    if status.is_searching() {
        return vec![problem(
            "this node is not in a cluster yet".to_owned(),
            "its log says what it has found at its seeds",
        )];
    }
    if let Some(trouble) = status.trouble() {
        let remedy = match status.has_majority {
            true => {
                "stop no node; 'rondache status --wait' waits for the end. If nothing moves, a member is dead or full"
            }
            false => "start the dead members again, or repair the network; 'rondache forget' needs --force now",
        };
        problems.push(problem(trouble, remedy));
    }
    let known = || status.known_members().map(|(_, member)| member);
    if known().count() > 1 && known().filter(|member| member.weight > 0).count() <= status.replicas {
        let what = format!("too few members have a weight for replicas {}", status.replicas);
        problems.push(problem(what, "add a node, or lower replicas"));
    }
    for member @ MemberStatus { state, lag_ms, .. } in known() {
        let name = status.unique_name(member);
        if *state == MemberState::Dead {
            let remedy =
                format!("start it again or repair its network; if it has ended for good: rondache forget {name}");
            problems.push(problem(format!("{name} is dead, frozen or cut off"), &remedy));
        }
        if let Some(lag_ms) = lag_ms.filter(|lag_ms| *lag_ms > LAG_MS_MAX) {
            let remedy = "give the links or the replicas more capacity, or slow the writers with write-acks 1";
            problems.push(problem(format!("replicas are {} s behind {name}", lag_ms / 1000), remedy));
        }
    }
    let clocks = status.members.iter().filter_map(|member| Some((member.clock_skew_ms?, &member.name)));
    if let (Some((slow_ms, slow)), Some((fast_ms, fast))) = (clocks.clone().min(), clocks.max())
        && fast_ms.abs_diff(slow_ms) > SKEW_MS_MAX
    {
        let what = format!("the clock of {fast} is {} ms ahead of that of {slow}", fast_ms.abs_diff(slow_ms));
        problems
            .push(problem(what, "keys expire early or late by that much after a failover: run NTP on all machines"));
    }
    let limits = || status.members.iter().filter_map(|member| Some((member.memory_bytes_max?, member.name.as_str())));
    let unlimited: Vec<&str> = limits().filter(|(bytes, _)| *bytes == 0).map(|(_, name)| name).collect();
    if !unlimited.is_empty() && unlimited.len() < limits().count() {
        let what = format!("some members have a maxmemory, but not {}", unlimited.join(", "));
        problems.push(problem(what, "set it on all members, so that their shares of the keys follow it"));
    }
    if let Some(bytes) = status.headroom_bytes.filter(|bytes| *bytes < 0) {
        let what = format!("the other members lack {} to replace the fullest one", human_size(bytes.unsigned_abs()));
        problems
            .push(problem(what, "a failover would evict keys, or leave slots without replicas: add a node, or memory"));
    }
    problems
}

fn of_member(target: &Target, first: &ClusterStatus, member: &MemberStatus) -> Vec<Problem> {
    let Some(addrs) = member.addrs.for_clients(target.tls.is_some()) else {
        return vec![problem(
            "it has no port like the first node's".to_owned(),
            "give all members a tls-port, or a port",
        )];
    };
    let ports = [("clients", addrs.main), ("cluster clients", addrs.redirect), ("reads from replicas", addrs.replica)];
    // A dead member is asked, too, because it may only be cut off from the others, and know why.
    let is_dead = member.state == MemberState::Dead;
    let ports = ports.into_iter().chain([("HTTP", member.addrs.admin)]).filter(|_| !is_dead);
    let mut problems: Vec<Problem> = ports.filter_map(check_port).collect();
    if first.me() == Some(member) {
        problems.extend(first.problems.iter().cloned());
        return problems;
    }
    let mut target = target.clone();
    // The certificate need not name the member's address.
    let first_node = std::mem::replace(&mut target.node, addrs.main.to_string());
    if let (Some(tls), Some((host, _))) = (&mut target.tls, first_node.rsplit_once(':')) {
        tls.name.get_or_insert_with(|| host.trim_matches(['[', ']']).to_owned());
    }
    match Client::connect(&target).and_then(|mut client| client.status()) {
        Ok(status) if status.me().is_none_or(|me| me.id != member.id) => {
            let what = format!("another node answers at {}, which it advertises", addrs.main);
            problems.push(problem(what, "start it with --advertise HOST[:PORT]"));
        }
        Ok(status) => {
            if status.live_members != first.live_members {
                let what =
                    format!("it sees {} live members, the first node {}", status.live_members, first.live_members);
                problems.push(problem(what, "if that lasts, check the network between the members"));
            }
            problems.extend(status.problems);
        }
        Err(_) if is_dead => {}
        Err(error) => problems.push(problem(format!("it cannot be asked: {error}"), "run this check on its machine")),
    }
    problems
}

fn check_port((purpose, addr): (&str, SocketAddr)) -> Option<Problem> {
    let error = TcpStream::connect_timeout(&addr, CONNECT_PATIENCE).err()?;
    let what = format!("its port for {purpose}, {addr}, cannot be reached from here: {error}");
    Some(problem(what, "if it is used from here, open it, or correct the node's --advertise"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::status::tests::three;

    #[test]
    fn statuses_show_clocks_lag_and_memory() {
        let mut status = three();
        assert_eq!(of_cluster(&status), []);
        for (member, (skew_ms, limit)) in status.members.iter_mut().zip([(0, 0), (-900, 100), (900, 100)]) {
            (member.clock_skew_ms, member.memory_bytes_max) = (Some(skew_ms), Some(limit));
        }
        (status.members[0].lag_ms, status.headroom_bytes) = (Some(9_000), Some(-1024));
        assert_eq!(
            Vec::from_iter(of_cluster(&status).into_iter().map(|problem| problem.what)),
            [
                "replicas are 9 s behind a",
                "the clock of c is 1800 ms ahead of that of b",
                "some members have a maxmemory, but not a",
                "the other members lack 1.00K to replace the fullest one",
            ]
        );
    }
}

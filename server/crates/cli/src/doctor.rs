//! `rondache doctor`: checks a cluster, and prints each problem with its remedy.
//!
//! Three kinds of checks: what each member has found itself (`rondache_status::problems`), whether the members'
//! ports can be reached from here, and what follows from comparing the members' statuses.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    io::{self, IsTerminal, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use rondache_status::{
    ClusterStatus, MemberState, MemberStatus,
    evictions::Evictions,
    problems::{Growth, Problem, diagnose_cluster, problem},
};

use crate::{
    Target,
    advise::{avalanche_advice, render_problem, render_recommendation},
    client::{Client, ClientError},
    output::print_sentences,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the check has failed.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    /// The node that is asked for the cluster's status cannot be reached, or refuses the request. Or the result
    /// cannot be written.
    #[error("{0}{hint}", hint = if .0.is_transient() { "; a node that is looking for its cluster logs why" } else { "" })]
    Client(#[from] ClientError),
    /// The check found and printed this many problems.
    #[error("problems found: {0}")]
    Problems(usize),
}

/// Checks the cluster and prints the result.
///
/// # Errors
/// The node cannot be asked, or there are problems.
pub fn run(target: &Target) -> Result<(), DoctorError> {
    let (mut client, target) = Client::connect_or_find_demo(target)?;
    let status = client.status()?;
    let target = &target;
    let mut found: Vec<(String, Problem)> =
        diagnose_cluster(&status).into_iter().map(|problem| ("cluster".to_owned(), problem)).collect();
    let mut hints = BTreeSet::from_iter(status.hints.iter().cloned());
    let mut evictions = status.evictions.clone();
    let members: Vec<&MemberStatus> = status.known_members().map(|(_, member)| member).collect();
    for (at, member) in members.iter().enumerate() {
        if io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "checking {} of {}\r", at + 1, members.len());
        }
        found.extend(
            check_member(target, &status, member, &mut hints, &mut evictions)
                .into_iter()
                .map(|problem| (status.unique_name(member), problem)),
        );
    }
    hints.extend(evictions.hints());

    // Members that have the same problem share a paragraph.
    let mut problems: BTreeMap<Problem, Vec<String>> = BTreeMap::new();
    found.into_iter().for_each(|(name, problem)| problems.entry(problem).or_default().push(name));
    let render = |problem| render_problem(problem, target);
    let mut text = format!("cluster {}, members checked: {}\n", status.cluster_name, members.len());
    text.extend(problems.iter().map(|(problem, names)| format!("\n{}: {}", names.join(", "), render(problem))));
    text.extend(hints.iter().map(|hint| format!("\nnote: {}", render(hint))));
    // A user who may not ask for advice still gets the checks.
    let advice: rondache_advice::Advice = client.query_json("ADVISE").unwrap_or_default();
    advice.invalidators.iter().for_each(|line| _ = writeln!(text, "\n{line}"));
    avalanche_advice(&advice).for_each(|it| _ = write!(text, "\nnote: {}", render_recommendation(it, target)));
    if let Some(Growth { answer, obstacles }) = status.growth.as_ref().filter(|_| !status.is_searching_for_cluster()) {
        let _ = writeln!(text, "\n{answer}");
        text.extend(obstacles.iter().map(render));
        text.push('\n');
    }
    text += if problems.is_empty() { "no problems\n" } else { "\n" };
    print_sentences(&text).map_err(ClientError::Output)?;
    if problems.is_empty() { Ok(()) } else { Err(DoctorError::Problems(problems.len())) }
}

fn check_member(
    target: &Target,
    first: &ClusterStatus,
    member: &MemberStatus,
    hints: &mut BTreeSet<Problem>,
    evictions: &mut Evictions,
) -> Vec<Problem> {
    let ports = member.addrs.for_clients(target.tls.is_some()).into_iter().flat_map(|addrs| {
        [("clients", addrs.main), ("cluster clients", addrs.redirect), ("reads from replicas", addrs.replica)]
    });
    // Skip the port checks for a member declared dead, but still ask for its status: it may only be cut off.
    let is_dead = member.state == MemberState::Dead;
    let ports = ports.chain([("HTTP", member.addrs.admin)]).filter(|_| !is_dead);
    let mut problems: Vec<Problem> = ports.filter_map(check_port).collect();

    if first.me() == Some(member) {
        problems.extend(first.problems.iter().cloned());
        return problems;
    }

    match target.at_member(member).and_then(|target| Ok((Client::connect(&target)?.status()?, target))) {
        Ok((status, target)) if status.me().is_none_or(|me| me.id != member.id) => {
            let what = format!("another node answers at {}, which it advertises", target.node);
            problems.push(problem(what, "start it with --advertise HOST[:PORT]"));
        }
        Ok((status, _)) => {
            if status.live_members != first.live_members {
                let what =
                    format!("it sees {} live members, the first node {}", status.live_members, first.live_members);
                problems.push(problem(what, "if that lasts, check the network between the members"));
            }
            problems.extend(status.problems);
            hints.extend(status.hints);
            evictions.merge(status.evictions);
        }
        Err(_) if is_dead => {}
        Err(error @ ClientError::OtherKindOfPort { .. }) => problems.push(problem(
            format!("it was not checked: {error}"),
            "repeat the check that way, at that address; all members should have the same kinds of ports",
        )),
        Err(error) => problems.push(problem(format!("it cannot be asked: {error}"), "run this check on its machine")),
    }

    problems
}

fn check_port((purpose, addr): (&str, SocketAddr)) -> Option<Problem> {
    let error = TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).err()?;
    let what = format!("its port for {purpose}, {addr}, cannot be reached from here: {error}");
    Some(problem(what, "if it is used from here, open it, or correct the node's --advertise"))
}

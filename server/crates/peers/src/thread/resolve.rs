//! Finds the addresses of seeds: by the system's resolver, or by SRV records (RFC 2782).

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use rondache_config::ports::BUS_OFFSET;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE, rdata::RData};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::timeout,
};

use super::seeds::{RESOLVE_TIMEOUT, Seed};

/// Timeout for one name server's answer.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of resolving all seeds.
#[derive(Debug, Default)]
pub(super) struct ResolvedSeeds {
    /// The bus addresses, without duplicates.
    pub(super) addrs: Vec<SocketAddr>,
    /// An error message for each seed that could not be resolved.
    pub(super) troubles: Vec<String>,
}

/// Resolves all seeds at the same time, so that their timeouts do not add up.
pub(super) async fn resolve(seeds: &[Seed]) -> ResolvedSeeds {
    let mut lookups = JoinSet::from_iter(seeds.iter().cloned().map(|seed| async move {
        let mut addrs = Vec::new();
        let trouble = match timeout(RESOLVE_TIMEOUT, resolve_seed_into(&seed, &mut addrs)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{} cannot be resolved: {error}", seed.host)),
            Err(_) => Some(format!("{} does not resolve in time", seed.host)),
        };
        (addrs, trouble)
    }));

    let mut resolved = ResolvedSeeds::default();
    while let Some(Ok((addrs, trouble))) = lookups.join_next().await {
        resolved.addrs.extend(addrs);
        resolved.troubles.extend(trouble);
    }

    resolved.addrs.sort_unstable();
    resolved.addrs.dedup();
    resolved
}

async fn resolve_seed_into(seed: &Seed, addrs: &mut Vec<SocketAddr>) -> io::Result<()> {
    let targets = match seed.srv_name() {
        Some(name) => srv_targets(name).await?,
        None => vec![(seed.host.clone(), seed.bus_port)],
    };
    let mut result = Ok(());
    for target in targets {
        result = result.and(lookup_host(target).await.map(|found| addrs.extend(found)));
    }
    result
}

/// Looks up the hosts and bus ports in a name's SRV records. Uses the name servers and search domains of
/// `/etc/resolv.conf`.
async fn srv_targets(name: &str) -> io::Result<Vec<(String, u16)>> {
    let config = fs::read_to_string("/etc/resolv.conf")?;
    let values = |key| config.lines().filter_map(move |line| line.strip_prefix(key)).flat_map(str::split_whitespace);
    let servers: Vec<IpAddr> = values("nameserver").filter_map(|server| server.parse().ok()).collect();
    let searched = values("search").filter(|_| !name.ends_with('.')).map(|domain| format!("{name}.{domain}"));
    let names: Vec<String> = std::iter::once(name.to_owned()).chain(searched).collect();

    let mut error = io::Error::other("it has no SRV records");
    for name in &names {
        for server in &servers {
            match timeout(NAME_SERVER_TIMEOUT, query_srv_records(*server, name))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(targets) if targets.is_empty() => break,
                Ok(targets) => return Ok(targets),
                Err(failed) => error = io::Error::other(format!("TCP to the name server {server}: {failed}")),
            }
        }
    }
    Err(error)
}

/// Queries a name server for SRV records. Uses TCP, because the records of a large cluster do not fit into a datagram.
async fn query_srv_records(server: IpAddr, name: &str) -> io::Result<Vec<(String, u16)>> {
    let mut query = Packet::new_query(fastrand::u16(..));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(io::Error::other)?;
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(io::Error::other)?;

    let mut stream = TcpStream::connect((server, 53)).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), &query[..]].concat()).await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;

    let records = Packet::parse(&reply).map_err(io::Error::other)?.answers;
    let targets = records.iter().filter_map(|record| match &record.rdata {
        RData::SRV(srv) => Some((format!("{}.", srv.target), srv.port.checked_add(BUS_OFFSET)?)),
        _ => None,
    });
    Ok(targets.collect())
}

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
    time::timeout,
};

use super::seeds::Seed;

/// Timeout for resolving a seed. The C library waits 5 s for a dead name server before it asks the next.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for one name server's answer.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the bus addresses of all seeds, without duplicates. Adds a text to `troubles` for each seed that fails.
pub(super) async fn resolve(seeds: &[Seed], troubles: &mut Vec<String>) -> Vec<SocketAddr> {
    let mut addrs = Vec::new();
    for seed in seeds {
        match timeout(RESOLVE_TIMEOUT, resolve_seed_into(seed, &mut addrs)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => troubles.push(format!("{} cannot be resolved: {error}", seed.host)),
            Err(_) => troubles.push(format!("{} does not resolve in time", seed.host)),
        }
    }
    addrs.sort_unstable();
    addrs.dedup();
    addrs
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

/// The hosts and bus ports of a name's SRV records, by the name servers and search domains of `/etc/resolv.conf`.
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

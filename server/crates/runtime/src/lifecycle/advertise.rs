//! Finds the address under which others can reach this node, if its settings do not contain one.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use rondache_config::settings::Settings;
use rondache_peers::thread::seeds::{RESOLVE_TIMEOUT, Seed};

/// How long a starting node waits for its machine to get an IP address other than loopback.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(30);
const NETWORK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The DNS timeout for seeds on a machine with at most one address besides loopback. It is short, because the result
/// only decides between that address and loopback.
const RESOLVE_TIMEOUT_WITH_ONE_ADDR: Duration = Duration::from_secs(1);

/// Finds the address to advertise. Uses the host name in `advertise`, if set. A node that listens on all interfaces
/// uses its address on the route to a seed or to the internet, or else its only address. `None`: the node listens on a
/// specific address, or no address was found. `expects_members`: the node has former members on other machines.
///
/// # Errors
/// The host name has no address.
pub(super) fn find_advertised_ip(
    settings: &Settings,
    seeds: &[Seed],
    expects_members: bool,
) -> io::Result<Option<IpAddr>> {
    let listen = settings.bus_addrs().first().copied();
    let prefers_v6 = listen.is_some_and(|addr| addr.is_ipv6());
    let host = &settings.cluster.advertise;
    if !host.is_empty() {
        return resolve(host, prefers_v6).map(Some);
    }
    if listen.is_none_or(|addr| !addr.ip().is_unspecified()) {
        return Ok(None);
    }

    // A node with a secret and peers expects a network. Wait for the network, which may come up after the node.
    let deadline = Instant::now() + NETWORK_TIMEOUT;
    let waits = (!seeds.is_empty() || expects_members) && !settings.cluster.secret.is_empty();
    for attempt in 0.. {
        let own = own_addrs(prefers_v6);
        let seeds = resolve_seeds(seeds, if own.len() > 1 { RESOLVE_TIMEOUT } else { RESOLVE_TIMEOUT_WITH_ONE_ADDR });
        let found = local_ip_from_routes(seeds, prefers_v6).or(own.first().copied().filter(|_| own.len() == 1));
        if found.is_some() || !own.is_empty() || !waits || Instant::now() >= deadline {
            return Ok(found);
        }

        if attempt == 0 {
            tracing::warn!(
                "this machine has no address but loopback: waiting up to {NETWORK_TIMEOUT:?} for its network"
            );
        }
        thread::sleep(NETWORK_CHECK_INTERVAL);
    }
    Ok(None)
}

fn own_addrs(is_v6: bool) -> Vec<IpAddr> {
    let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter().map(|interface| interface.ip());
    all.filter(|ip| !ip.is_loopback() && ip.is_ipv6() == is_v6).collect()
}

/// The addresses of the seeds that resolve within `timeout`. A lookup cannot be cancelled, so each name gets a thread.
fn resolve_seeds(seeds: &[Seed], timeout: Duration) -> impl Iterator<Item = SocketAddr> {
    let began = Instant::now();
    let lookups = Vec::from_iter(seeds.iter().filter(|seed| seed.srv_name().is_none()).map(|seed| {
        let (sender, lookup) = mpsc::sync_channel(1);
        let target = (seed.host.clone(), seed.bus_port);
        let look_up = move || drop(sender.send(target.to_socket_addrs()));
        match seed.host.parse::<IpAddr>() {
            Ok(_) => look_up(),
            Err(_) => drop(thread::Builder::new().name("resolver".to_owned()).spawn(look_up)),
        }
        lookup
    }));

    let time_left = move || timeout.saturating_sub(began.elapsed());
    lookups.into_iter().filter_map(move |lookup| lookup.recv_timeout(time_left()).ok()?.ok()).flatten()
}

/// The local address on the route to a seed, or else on the default route.
fn local_ip_from_routes(seeds: impl Iterator<Item = SocketAddr>, prefers_v6: bool) -> Option<IpAddr> {
    // Use addresses that are reserved for documentation to find the default route. No packet is sent to them.
    let beyond: [IpAddr; 2] =
        [Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(), Ipv4Addr::new(192, 0, 2, 1).into()];
    let beyond = beyond.into_iter().filter(|ip| ip.is_ipv6() == prefers_v6).map(|ip| SocketAddr::new(ip, 9));
    // Prefer an address other than loopback: a seed may be this machine's own name, and resolve to loopback.
    let own =
        seeds.filter(|seed| seed.is_ipv6() == prefers_v6).filter_map(local_ip_towards).min_by_key(IpAddr::is_loopback);
    own.or_else(|| beyond.filter_map(local_ip_towards).next())
}

fn resolve(host: &str, prefers_v6: bool) -> io::Result<IpAddr> {
    let found: Vec<IpAddr> = (host, 0).to_socket_addrs()?.map(|addr| addr.ip()).collect();
    let best = found.iter().find(|ip| ip.is_ipv6() == prefers_v6).or_else(|| found.first());
    best.copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
}

/// The local address that packets to `there` would have. No packet is sent.
fn local_ip_towards(there: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if there.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(there).ok()?;
    socket.local_addr().ok().map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_listening_on(addr: &str) -> Settings {
        Settings { listen: vec![addr.parse().unwrap()], ..Settings::default() }
    }

    fn advertised(settings: &Settings, seeds: &[&str]) -> IpAddr {
        let seeds: Vec<Seed> = seeds.iter().map(|seed| seed.parse().unwrap()).collect();
        let mut settings = settings.clone();
        settings.cluster.advertised_ip = find_advertised_ip(&settings, &seeds, false).unwrap();
        let addr = settings.listen[0];
        settings.advertised_addr(addr).ip()
    }

    #[test]
    fn a_host_name_is_advertised_as_its_address() {
        let mut settings = settings_listening_on("0.0.0.0:7001");
        settings.cluster.advertise = "localhost".to_owned();
        assert_eq!(advertised(&settings, &[]), Ipv4Addr::LOCALHOST);
        settings.cluster.advertise = "10.1.2.3".to_owned();
        assert_eq!(advertised(&settings, &[]), Ipv4Addr::new(10, 1, 2, 3));
    }

    #[test]
    fn a_name_without_an_address_is_an_error() {
        let mut settings = settings_listening_on("127.0.0.1:7001");
        settings.cluster.advertise = "no-such-host.invalid".to_owned();
        assert!(find_advertised_ip(&settings, &[], false).is_err());
    }

    #[test]
    fn node_on_all_interfaces_advertises_the_address_that_seeds_see() {
        assert_eq!(advertised(&settings_listening_on("0.0.0.0:7001"), &["127.0.0.1:7002"]), Ipv4Addr::LOCALHOST);
        assert!(!advertised(&settings_listening_on("0.0.0.0:7001"), &[]).is_unspecified());
    }

    #[test]
    fn node_on_one_address_advertises_it() {
        assert_eq!(
            find_advertised_ip(&settings_listening_on("127.0.0.1:7001"), &["10.0.0.1:7002".parse().unwrap()], false)
                .unwrap(),
            None
        );
    }
}

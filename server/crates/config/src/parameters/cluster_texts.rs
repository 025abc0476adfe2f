//! Parameters of the cluster whose values are texts.

use std::net::{IpAddr, SocketAddr};

use rondache_common::{DATABASES, WEIGHT_MAX, WEIGHT_ONE};
use rondache_protocol::{bus::secret::SECRET_LEN_MIN, slot::WholeDatabases};

use super::texts;
use crate::{
    cluster::ClusterSettings,
    ports::{BUS_OFFSET, Endpoint},
};

/// The largest number of seeds. They are asked one after the other.
const SEEDS_MAX: usize = 256;
/// The longest name of a node, a zone or a cluster, in bytes. A node's name and zone must fit into a gossip datagram.
const NAME_LEN_MAX: usize = 64;
/// The shortest time that may be set to wait for another node. With less, working nodes would seem to have failed.
pub(super) const TIMEOUT_MS_MIN: i64 = 10;

/// Parses a list of addresses. An empty text means the default.
pub(super) fn read_listen(text: &str) -> Result<Vec<SocketAddr>, String> {
    if text.trim().is_empty() { Ok(Vec::new()) } else { texts::read_listen(text) }
}

pub(super) fn read_seeds(text: &str) -> Result<Vec<String>, String> {
    let seeds: Vec<_> = text.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect();
    if let Some(bad) = seeds.iter().find(|seed| seed.parse::<Endpoint>().is_err()) {
        return Err(format!("'{bad}' must be HOST or HOST:PORT, such as 'cache-1.example:6379' or '10.0.0.1:6379'"));
    }
    if seeds.len() > SEEDS_MAX {
        return Err(format!("there may be {SEEDS_MAX} nodes at most"));
    }
    Ok(seeds)
}

pub(super) fn read_advertise(cluster: &mut ClusterSettings, text: &str) -> Result<(), String> {
    let Endpoint { host, port, bus_port } = if text.is_empty() { Endpoint::default() } else { text.parse()? };
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !is_name && host.parse::<IpAddr>().is_err() || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err(format!("'{host}' is neither a host name nor the IP address of a host"));
    }

    match (port, bus_port) {
        (None, Some(_)) => return Err("a bus port needs a main port: HOST:PORT@BUSPORT".to_owned()),
        (Some(port), None) if port.checked_add(BUS_OFFSET).is_none() => {
            return Err("the bus port would be above 65535; name it as HOST:PORT@BUSPORT".to_owned());
        }
        _ => {}
    }

    cluster.advertise = host;
    cluster.advertised_port = port;
    cluster.advertised_bus_port = bus_port;
    Ok(())
}

pub(super) fn show_advertise(cluster: &ClusterSettings) -> String {
    let port = cluster.advertised_port;
    let bus_port = cluster.advertised_bus_port;
    Endpoint { host: cluster.advertise.clone(), port, bus_port }.to_string()
}

pub(super) fn read_name(text: &str) -> Result<String, String> {
    if text.len() > NAME_LEN_MAX {
        return Err(format!("a name may have {NAME_LEN_MAX} bytes at most"));
    }
    if text.chars().any(|letter| letter.is_control() || letter.is_whitespace() || letter == ',') {
        return Err("a name may not contain blanks, commas or control characters".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn read_cluster_name(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a cluster needs a name".to_owned()) } else { read_name(text) }
}

pub(super) fn read_secret(text: &str) -> Result<String, String> {
    if !text.is_empty() && text.len() < SECRET_LEN_MIN {
        return Err(format!(
            "a secret that can be guessed protects nothing: it needs {SECRET_LEN_MIN} characters at least; 'rondache secret' \
             makes a good one"
        ));
    }
    Ok(text.to_owned())
}

/// Parses a decimal number to hundredths, without floating point.
pub(super) fn read_weight(text: &str) -> Result<u32, String> {
    let refusal = || "argument must be auto, or a decimal number from 0 to 100, with two decimals at most".to_owned();
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || whole.len() > 3 || fraction.len() > 2 || !is_digits(whole) || !is_digits(fraction) {
        return Err(refusal());
    }
    let whole: u32 = whole.parse().map_err(|_| refusal())?;
    let hundredths: u32 = format!("{fraction:0<2}").parse().map_err(|_| refusal())?;
    let weight = whole * WEIGHT_ONE + hundredths;
    if weight > WEIGHT_MAX { Err(refusal()) } else { Ok(weight) }
}

pub(super) fn show_weight(weight: u32) -> String {
    let whole = weight / WEIGHT_ONE;
    let hundredths = weight % WEIGHT_ONE;
    match hundredths {
        0 => whole.to_string(),
        tenths if tenths % 10 == 0 => format!("{whole}.{}", tenths / 10),
        _ => format!("{whole}.{hundredths:02}"),
    }
}

/// Reads a set of databases such as `1,8-15`.
pub(super) fn read_databases(text: &str) -> Result<WholeDatabases, String> {
    let mut bits = 0;
    for range in text.split(',').map(str::trim).filter(|range| !range.is_empty() && *range != "none") {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse::<usize>(), last.parse()) {
            (Ok(first), Ok(last @ ..DATABASES)) if first <= last => (first..=last).for_each(|db| bits |= 1 << db),
            _ => return Err(format!("'{range}' is neither a database from 0 to 15 nor a range of them")),
        }
    }
    Ok(WholeDatabases::from_bits(bits))
}

/// Formats the databases as a value of `whole-databases`, such as `1,8-15` or `none`.
pub fn show_databases(whole: WholeDatabases) -> String {
    let numbers: Vec<usize> = (0..DATABASES).filter(|db| whole.database(*db).whole_slot().is_some()).collect();
    let show = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let ranges: Vec<String> = numbers.chunk_by(|a, b| a + 1 == *b).map(show).collect();
    if ranges.is_empty() { "none".to_owned() } else { ranges.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_read_exactly() {
        for (text, weight, shown) in [
            ("1", 100, "1"),
            ("0.5", 50, "0.5"),
            ("2.25", 225, "2.25"),
            ("0", 0, "0"),
            ("100", 10_000, "100"),
            ("0.05", 5, "0.05"),
        ] {
            assert_eq!(read_weight(text), Ok(weight), "{text}");
            assert_eq!(show_weight(weight), shown);
        }
        for bad in ["", "-1", "1.234", "101", "100.01", "1e2", "x", ".5", "1.x", "nan"] {
            assert!(read_weight(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn seeds_are_hosts_with_ports() {
        assert_eq!(read_seeds("a:1@9, 10.0.0.1:2,[::1]:3").unwrap(), ["a:1@9", "10.0.0.1:2", "[::1]:3"]);
        assert_eq!(read_seeds("").unwrap(), Vec::<String>::new());
        for bad in ["a:", ":1", "a:0", "a:70000", "a:b:3", "a:b", "a:1@", "a:1@0", "a:1@b"] {
            assert!(read_seeds(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn short_secrets_are_refused_with_a_hint() {
        assert!(read_secret("").is_ok() && read_secret(&"x".repeat(SECRET_LEN_MIN)).is_ok());
        assert!(read_secret("change me").is_err_and(|problem| problem.contains("rondache secret")));
    }

    #[test]
    fn names_are_single_words() {
        assert!(read_name("rack-7").is_ok() && read_name("").is_ok());
        assert!(read_name("a b").is_err() && read_name("a\n").is_err() && read_name(&"x".repeat(65)).is_err());
        assert!(read_cluster_name("").is_err());
    }

    #[test]
    fn advertised_host_may_have_ports() {
        let mut cluster = ClusterSettings::default();
        for text in ["cache-1.example", "::1", "a:1", "[::1]:60000@9", ""] {
            assert_eq!(read_advertise(&mut cluster, text).map(|()| show_advertise(&cluster)).as_deref(), Ok(text));
        }
        for bad in ["a b", "0.0.0.0", "a@9", "a:60000", "a:0"] {
            assert!(read_advertise(&mut cluster, bad).is_err(), "{bad}");
        }
    }
}

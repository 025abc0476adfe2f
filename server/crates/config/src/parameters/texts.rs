//! Parameters whose values are texts: parsing and printing.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

use rondache_common::options::EventClass;

use crate::{
    settings::{OutputLimit, OutputLimits},
    sizes,
};

const EVENT_LETTERS: [(char, EventClass); 14] = [
    ('g', EventClass::GENERIC),
    ('$', EventClass::STRING),
    ('l', EventClass::LIST),
    ('s', EventClass::SET),
    ('h', EventClass::HASH),
    ('z', EventClass::ZSET),
    ('x', EventClass::EXPIRED),
    ('e', EventClass::EVICTED),
    ('t', EventClass::STREAM),
    ('d', EventClass::MODULE),
    ('n', EventClass::NEW),
    ('K', EventClass::KEYSPACE),
    ('E', EventClass::KEYEVENT),
    ('m', EventClass::KEY_MISS),
];

pub(super) fn read_keyspace_events(text: &str) -> Result<EventClass, String> {
    let mut events = EventClass::empty();
    for letter in text.chars() {
        events |= match letter {
            'A' => EventClass::ALL,
            other => match EVENT_LETTERS.iter().find(|(known, _)| *known == other) {
                Some((_, class)) => *class,
                None => return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned()),
            },
        };
    }
    Ok(events)
}

pub(super) fn show_keyspace_events(events: EventClass) -> String {
    let is_all = events.contains(EventClass::ALL);
    let mut text = String::new();
    if is_all {
        text.push('A');
    }
    for (letter, class) in EVENT_LETTERS {
        if events.contains(class) && !(is_all && EventClass::ALL.contains(class)) {
            text.push(letter);
        }
    }
    text
}

pub(super) fn read_percentiles(text: &str) -> Result<Vec<f64>, String> {
    text.split_ascii_whitespace()
        .map(|word| {
            let percentile: f64 = word.parse().map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
            if !(0.0..=100.0).contains(&percentile) {
                return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".to_owned());
            }
            Ok(percentile)
        })
        .collect()
}

pub(super) fn show_percentiles(percentiles: &[f64]) -> String {
    percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
}

pub(super) fn read_output_limits(text: &str, mut limits: OutputLimits) -> Result<OutputLimits, String> {
    let words: Vec<_> = text.split_ascii_whitespace().collect();
    let (groups, rest) = words.as_chunks::<4>();
    if !rest.is_empty() || groups.is_empty() {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }

    for [class, hard, soft, seconds] in groups {
        let place = match class.to_ascii_lowercase().as_str() {
            "normal" => &mut limits.normal,
            "replica" | "slave" => &mut limits.replica,
            "pubsub" => &mut limits.pubsub,
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        };

        let parsed = (sizes::parse_size(hard), sizes::parse_size(soft), seconds.parse().ok());
        let (Some(hard_bytes), Some(soft_bytes), Some(soft_s)) = parsed else {
            return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned());
        };
        *place = OutputLimit { hard_bytes, soft_bytes, soft_s };
    }
    Ok(limits)
}

pub(super) fn show_output_limits(limits: &OutputLimits) -> String {
    let shown = [("normal", limits.normal), ("slave", limits.replica), ("pubsub", limits.pubsub)]
        .map(|(class, limit)| format!("{class} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_s));
    shown.join(" ")
}

pub(super) fn read_listen(text: &str) -> Result<Vec<SocketAddr>, String> {
    let listen: Result<Vec<_>, String> = text
        .split([',', ' '])
        .filter(|word| !word.is_empty())
        .map(|word| {
            word.parse().map_err(|_| format!("'{word}' must be ADDRESS:PORT, such as '127.0.0.1:6379' or '[::1]:6379'"))
        })
        .collect();
    match listen?.as_slice() {
        [] => Err("there must be one address at least, such as '127.0.0.1:6379'".to_owned()),
        listen => Ok(listen.to_vec()),
    }
}

pub(super) fn show_listen(listen: &[SocketAddr]) -> String {
    listen.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
}

/// Parses `bind`. An address with the prefix `-` is optional: it is skipped if the machine does not have it.
pub(crate) fn read_bind(text: &str, listen: &[SocketAddr]) -> Result<Vec<SocketAddr>, String> {
    let port = listen.first().map_or(6379, SocketAddr::port);
    let mut bound = Vec::new();
    for word in text.split_ascii_whitespace() {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };

        let mut found: Vec<SocketAddr> = (host, port).to_socket_addrs().into_iter().flatten().collect();
        // As in Redis, bind only a host name's first address, preferring IPv4.
        found.sort_by_key(SocketAddr::is_ipv6);
        match (found.first(), word.starts_with('-')) {
            (Some(addr), is_optional) if !is_optional || UdpSocket::bind((addr.ip(), 0)).is_ok() => bound.push(*addr),
            (None, false) => return Err(format!("'{word}' is not an IP address, or a name that has one")),
            _ => {}
        }
    }

    bound.dedup();
    if bound.is_empty() { Err("there must be one address at least".to_owned()) } else { Ok(bound) }
}

pub(super) fn show_bind(listen: &[SocketAddr]) -> String {
    listen.iter().map(|addr| addr.ip().to_string()).collect::<Vec<_>>().join(" ")
}

/// Parses the mode of a file, such as 770.
pub(super) fn read_octal_file_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).map_err(|_| "argument couldn't be parsed as an octal number".to_owned())?;
    if mode <= 0o777 { Ok(mode) } else { Err("argument must be between 0 and 777 inclusive".to_owned()) }
}

pub(super) fn validate_directory(text: &str) -> Result<String, String> {
    match std::fs::metadata(text) {
        Ok(metadata) if metadata.is_dir() => Ok(text.to_owned()),
        Ok(_) => Err("Not a directory".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_shown_in_their_shortest_form() {
        for (given, shown) in
            [("KEA", "AKE"), ("g$lshzxetd", "A"), ("nmKE", "nKEm"), ("Kx", "xK"), ("", ""), ("Elg", "glE")]
        {
            assert_eq!(show_keyspace_events(read_keyspace_events(given).unwrap()), shown, "{given}");
        }
        assert!(read_keyspace_events("KEy").is_err());
    }

    #[test]
    fn output_limit_of_one_class_keeps_the_others() {
        let limits = read_output_limits("pubsub 1mb 0 5", OutputLimits::default()).unwrap();
        assert_eq!(limits.pubsub, OutputLimit { hard_bytes: 1 << 20, soft_bytes: 0, soft_s: 5 });
        assert_eq!(limits.replica, OutputLimits::default().replica);
        for bad in ["", "pubsub 1 2", "wrong 1 2 3", "normal 1 2 x", "normal -1 2 3"] {
            assert!(read_output_limits(bad, OutputLimits::default()).is_err(), "{bad}");
        }
    }

    #[test]
    fn mode_is_octal() {
        assert_eq!(
            (read_octal_file_mode("700"), read_octal_file_mode("0770"), read_octal_file_mode("0")),
            (Ok(0o700), Ok(0o770), Ok(0))
        );
        assert!(
            read_octal_file_mode("800").is_err()
                && read_octal_file_mode("1777").is_err()
                && read_octal_file_mode("").is_err()
        );
    }

    #[test]
    fn listen_address_needs_a_port() {
        assert_eq!(show_listen(&read_listen("127.0.0.1:1, [::1]:2").unwrap()), "127.0.0.1:1,[::1]:2");
        assert!(read_listen("127.0.0.1").is_err());
        assert!(read_listen("").is_err());
    }
}

//! Checks the `Host` header, so that web pages cannot read the names of keys or the members' addresses, or try passwords.
//!
//! A web page can only read responses from its own host. But its owner can change that host's DNS entry to this node's
//! address after the page was loaded (DNS rebinding). Such a request still contains the name of the page's host.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use rondache_config::settings::Settings;
use rondache_node::Node;
use rondache_store::util::glob;

/// Suffixes that public DNS does not have, so an attacker cannot register such a name. `_default` is the suffix of
/// Docker Compose's default networks.
const PRIVATE_SUFFIXES: [&str; 7] = [".localhost", ".svc", ".local", ".internal", ".lan", ".home.arpa", "_default"];

/// Replies with 403 to a request whose `Host` header may be that of an attacker's web page (DNS rebinding).
pub(crate) async fn check_host_header(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    // Accept a request without a `Host` header. It cannot come from a web page, because browsers always send one.
    let is_known =
        request.headers().get(header::HOST).is_none_or(|host| is_allowed_host(host.as_bytes(), &node.settings.load()));
    if is_known {
        next.run(request).await
    } else {
        let text = "this host name is not known here: name it in the setting admin-hosts, or use the IP address\n";
        (StatusCode::FORBIDDEN, text).into_response()
    }
}

/// Whether the value of a `Host` header is a name of this node that an attacker's web page cannot use as its own.
fn is_allowed_host(host: &[u8], settings: &Settings) -> bool {
    let Ok(host) = std::str::from_utf8(host) else { return false };
    let name = without_port(host).trim_end_matches('.').to_ascii_lowercase();
    // Public names contain a dot. A name without one, such as `localhost`, belongs to this machine or its own network.
    let is_local = !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    let is_address = || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_advertised = || name.eq_ignore_ascii_case(&settings.cluster.advertise);
    let is_listed =
        || settings.admin_hosts.iter().any(|listed| glob::matches(listed.as_bytes(), name.as_bytes(), true));
    // With TLS accept any name: the browser has checked it against the node's certificate.
    settings.tls.is_for_admin || is_local || is_address() || is_advertised() || is_listed()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // Strip only a numeric suffix, so that an IPv6 address such as `[::1]` stays whole.
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_no_web_page_can_have_are_accepted() {
        let settings = Settings::default();
        let names =
            ["localhost:8379", "a.localhost", "cache-1:80", "a.b.svc.cluster.local", "a.lan", "a-1.shop_default"];
        for host in names.into_iter().chain(["127.0.0.1:8379", "[::1]:8379", "[::1]", "10.1.2.3"]) {
            assert!(is_allowed_host(host.as_bytes(), &settings), "{host}");
        }
    }

    #[test]
    fn any_name_is_accepted_with_tls() {
        let mut settings = Settings::default();
        settings.tls.is_for_admin = true;
        assert!(is_allowed_host(b"cache.example.com", &settings));
    }

    #[test]
    fn other_names_must_be_advertised_or_listed() {
        let mut settings = Settings::default();
        let hosts = ["cache.example.com", "Cache.Example.Com.:8379", "127.0.0.1.evil.com", "evil.com:"];
        for host in hosts {
            assert!(!is_allowed_host(host.as_bytes(), &settings), "{host}");
        }
        settings.cluster.advertise = "cache.example.com".to_owned();
        assert!(is_allowed_host(hosts[0].as_bytes(), &settings) && is_allowed_host(hosts[1].as_bytes(), &settings));
        settings.admin_hosts = vec!["*.evil.com".to_owned()];
        assert!(is_allowed_host(hosts[2].as_bytes(), &settings) && !is_allowed_host(hosts[3].as_bytes(), &settings));
    }
}

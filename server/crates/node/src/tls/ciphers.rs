//! Lists of cipher suites in OpenSSL's notation, as `tls-ciphers` and `tls-ciphersuites` have them.
//!
//! A list selects among the suites of rustls, which all have forward secrecy and authenticated encryption. As in
//! OpenSSL, a word that fits no suite has no effect.

use tokio_rustls::rustls::{SupportedCipherSuite, crypto::ring::cipher_suite as ring};

/// A suite with its name, and the names of the groups that it belongs to.
type Suite = (SupportedCipherSuite, &'static str);

/// The OpenSSL group names that match every supported cipher suite.
const GROUPS_OF_ALL_SUITES: &str = "DEFAULT ALL HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";

/// The suites of TLS 1.2 that a list selects, in its order.
pub(super) fn select_tls12_suites(list: &str) -> Vec<SupportedCipherSuite> {
    let known = [
        (ring::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AES256 AESGCM"),
        (ring::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AES256 AESGCM"),
        (ring::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AES128 AESGCM"),
        (ring::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AES128 AESGCM"),
        (ring::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20"),
        (ring::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20"),
    ];
    evaluate_cipher_list(&known, list)
}

/// The suites of TLS 1.3 that a list selects, in its order.
pub(super) fn select_tls13_suites(list: &str) -> Vec<SupportedCipherSuite> {
    let known = [
        (ring::TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384"),
        (ring::TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256"),
        (ring::TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256"),
    ];
    evaluate_cipher_list(&known, list)
}

/// Evaluates an OpenSSL cipher list. A word adds its suites. With `-` it removes them, with `!` permanently, and with
/// `+` it moves them to the end. `A+B` stands for the suites that belong to both groups.
fn evaluate_cipher_list(known: &[Suite], list: &str) -> Vec<SupportedCipherSuite> {
    let list = if list.is_empty() { "DEFAULT" } else { list };
    let mut allowed = known.to_vec();
    let mut chosen = Vec::new();
    for word in list.split([':', ',', ' ']) {
        let fits = |(_, names): &Suite| {
            let is_named = |part| names.split(' ').chain(GROUPS_OF_ALL_SUITES.split(' ')).any(|name| name == part);
            word.trim_start_matches(['!', '-', '+']).split('+').all(is_named)
        };
        match word.chars().next() {
            Some('!') => {
                allowed.retain(|suite| !fits(suite));
                chosen.retain(|suite| !fits(suite));
            }
            Some('-') => chosen.retain(|suite| !fits(suite)),
            Some('+') => chosen.sort_by_key(fits),
            _ => {
                let added: Vec<&Suite> =
                    allowed.iter().filter(|suite| fits(suite) && !chosen.contains(suite)).collect();
                chosen.extend(added);
            }
        }
    }

    chosen.into_iter().map(|(suite, _)| suite).collect()
}

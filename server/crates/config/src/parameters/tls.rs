//! Parameters of TLS, under the names that Redis has for them.

use super::{Parameter, ValueFormat, cluster_texts::read_listen, texts::show_listen};
use crate::tls::{CertUserField, ClientCertPolicy, TlsVersions};

const PATH_FORMAT: ValueFormat = ValueFormat::Text("a path");
const CIPHER_LIST_FORMAT: ValueFormat = ValueFormat::Text("a list in OpenSSL's notation");
const ADDRESS_LIST_FORMAT: ValueFormat = ValueFormat::Text("ADDRESS:PORT, several separated by commas");

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "tls-listen",
        ADDRESS_LIST_FORMAT,
        |s| show_listen(&s.tls.listen),
        |s, text| read_listen(text).map(|listen| s.tls.listen = listen),
        "The addresses for clients with TLS. By default those of `bind` with `tls-port`.",
    )
    .startup_only(),
    Parameter::number(
        "tls-port",
        ValueFormat::Integer { min: 0, max: 65_535 },
        |s| s.tls_ports().main.first().map_or(0, |addr| i64::from(addr.port())),
        |s, port| {
            s.tls.port = port as u16;
            if port == 0 {
                s.tls.listen.clear();
            }
            s.tls.listen.iter_mut().for_each(|addr| addr.set_port(port as u16));
        },
        "The port for clients with TLS. 0: none. It needs `tls-cert-file` and `tls-key-file`. `port 0` closes the ports \
         without TLS.",
    )
    .startup_only(),
    Parameter::text(
        "tls-redirect-listen",
        ADDRESS_LIST_FORMAT,
        |s| show_listen(&s.tls.redirect_listen),
        |s, text| read_listen(text).map(|listen| s.tls.redirect_listen = listen),
        "The addresses for cluster clients with TLS. By default the main port for TLS + 1000.",
    )
    .startup_only(),
    Parameter::text(
        "tls-replica-listen",
        ADDRESS_LIST_FORMAT,
        |s| show_listen(&s.tls.replica_listen),
        |s, text| read_listen(text).map(|listen| s.tls.replica_listen = listen),
        "The addresses for cluster clients with TLS that read from replicas. By default the main port for TLS + 3000.",
    )
    .startup_only(),
    Parameter::number(
        "tls-admin",
        ValueFormat::Switch,
        |s| i64::from(s.tls.is_for_admin),
        |s, on| s.tls.is_for_admin = on != 0,
        "Whether the admin port accepts only HTTPS. Its clients need a certificate if `tls-auth-clients` says so.",
    )
    .startup_only(),
    Parameter::text(
        "tls-cert-file",
        PATH_FORMAT,
        |s| s.tls.cert_file.clone(),
        |s, path| {
            s.tls.cert_file = path.to_owned();
            Ok(())
        },
        "The node's certificate in PEM format, followed by those of intermediate CAs. The node notices within \
         a second if this or another file for TLS changes, and uses it for new connections.",
    ),
    Parameter::text(
        "tls-key-file",
        PATH_FORMAT,
        |s| s.tls.key_file.clone(),
        |s, path| {
            s.tls.key_file = path.to_owned();
            Ok(())
        },
        "The private key of the certificate, in PEM format.",
    ),
    Parameter::text(
        "tls-key-file-pass",
        ValueFormat::Text("a password"),
        |s| s.tls.key_password.0.clone(),
        |s, text| {
            s.tls.key_password.0 = text.to_owned();
            Ok(())
        },
        "The password of an encrypted key (PKCS #8 with AES, as OpenSSL 3 writes it).",
    )
    .hidden(),
    Parameter::text(
        "tls-ca-cert-file",
        PATH_FORMAT,
        |s| s.tls.ca_cert_file.clone(),
        |s, path| {
            s.tls.ca_cert_file = path.to_owned();
            Ok(())
        },
        "The CA certificates that verify the clients' certificates, in PEM format.",
    ),
    Parameter::text(
        "tls-ca-cert-dir",
        PATH_FORMAT,
        |s| s.tls.ca_cert_dir.clone(),
        |s, path| {
            s.tls.ca_cert_dir = path.to_owned();
            Ok(())
        },
        "A directory with further files like `tls-ca-cert-file`.",
    ),
    Parameter::number(
        "tls-auth-clients",
        ValueFormat::Choice(&["no", "yes", "optional"]),
        |s| s.tls.client_certificates as i64,
        |s, index| {
            s.tls.client_certificates = match index {
                0 => ClientCertPolicy::Ignored,
                2 => ClientCertPolicy::Optional,
                _ => ClientCertPolicy::Required,
            };
        },
        "Whether clients need a certificate that one of the CAs has signed. `optional`: they may have one.",
    ),
    Parameter::number(
        "tls-auth-clients-user",
        ValueFormat::Choice(&["off", "CN", "URI"]),
        |s| s.tls.user_field as i64,
        |s, index| {
            s.tls.user_field = match index {
                1 => CertUserField::CommonName,
                2 => CertUserField::Uri,
                _ => CertUserField::Off,
            };
        },
        "The field of a client's certificate that names its user. If that user exists and is on, the client is logged \
         in without a password.",
    ),
    Parameter::text(
        "tls-protocols",
        ValueFormat::Text("TLSv1.2, TLSv1.3 or both, separated by blanks"),
        |s| show_versions(s.tls.versions),
        |s, text| read_versions(text).map(|versions| s.tls.versions = versions),
        "The versions of TLS that clients may use. Older ones are not secure, and not supported.",
    ),
    Parameter::text(
        "tls-ciphers",
        CIPHER_LIST_FORMAT,
        |s| s.tls.ciphers_1_2.clone(),
        |s, text| {
            s.tls.ciphers_1_2 = text.to_owned();
            Ok(())
        },
        "The cipher suites of TLS 1.2. Only those with ECDHE, and AES-GCM or ChaCha20, are supported. Empty: all.",
    ),
    Parameter::text(
        "tls-ciphersuites",
        CIPHER_LIST_FORMAT,
        |s| s.tls.ciphers_1_3.clone(),
        |s, text| {
            s.tls.ciphers_1_3 = text.to_owned();
            Ok(())
        },
        "The cipher suites of TLS 1.3. Empty: all.",
    ),
    Parameter::number(
        "tls-prefer-server-ciphers",
        ValueFormat::Switch,
        |s| i64::from(s.tls.prefers_own_ciphers),
        |s, on| s.tls.prefers_own_ciphers = on != 0,
        "Whether the node's order of cipher suites decides, and not the client's.",
    ),
    Parameter::number(
        "tls-session-caching",
        ValueFormat::Switch,
        |s| i64::from(s.tls.resumes_sessions),
        |s, on| s.tls.resumes_sessions = on != 0,
        "Whether clients get tickets, by which their next handshake needs no certificates.",
    ),
    Parameter::number(
        "tls-session-cache-timeout",
        ValueFormat::i32_at_least(0),
        |s| i64::from(s.tls.session_timeout_s),
        |s, seconds| s.tls.session_timeout_s = seconds as u32,
        "A ticket is valid for this many seconds at most.",
    ),
];

fn show_versions(versions: TlsVersions) -> String {
    let named = [("TLSv1.2", versions.has_1_2), ("TLSv1.3", versions.has_1_3)];
    named.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect::<Vec<_>>().join(" ")
}

/// Parses a list of versions. An empty text means all.
fn read_versions(text: &str) -> Result<TlsVersions, String> {
    let mut versions = TlsVersions { has_1_2: false, has_1_3: false };
    for word in text.split_ascii_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => versions.has_1_2 = true,
            "tlsv1.3" => versions.has_1_3 = true,
            _ => {
                return Err("Invalid tls-protocols specified. Use a combination of 'TLSv1.2' and 'TLSv1.3'.".to_owned());
            }
        }
    }
    if !versions.has_1_2 && !versions.has_1_3 {
        return Ok(TlsVersions { has_1_2: true, has_1_3: true });
    }
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_shown_as_redis_names_them() {
        for (text, shown) in [("", "TLSv1.2 TLSv1.3"), ("tlsv1.3", "TLSv1.3"), ("TLSv1.3  TLSv1.2", "TLSv1.2 TLSv1.3")]
        {
            assert_eq!(show_versions(read_versions(text).unwrap()), shown);
        }
        assert!(read_versions("TLSv1.1 TLSv1.2").is_err());
    }
}

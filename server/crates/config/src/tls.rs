//! The settings of TLS: its ports, its files, and which clients need a certificate.

use std::{fmt, net::SocketAddr};

use crate::settings::Settings;

/// Whether clients need a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertPolicy {
    /// Clients are not asked for a certificate.
    Ignored,
    /// Without a valid certificate the connection is closed.
    #[default]
    Required,
    /// A client may connect without a certificate. An invalid one closes the connection.
    Optional,
}

/// The field of a client's certificate that names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertUserField {
    /// None: a certificate does not replace the password.
    Off,
    /// The subject's CN.
    CommonName,
    /// The subject alternative names of type URI, such as SPIFFE ids.
    Uri,
}

/// The password of a private key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyPassword(pub String);

impl fmt::Debug for KeyPassword {
    /// Never prints the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyPassword")
    }
}

/// The versions of TLS that clients may use. At least one is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsVersions {
    /// TLS 1.2
    pub has_1_2: bool,
    /// TLS 1.3
    pub has_1_3: bool,
}

/// The settings of TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// `tls-listen`; empty: the addresses of `bind` with `tls-port`.
    pub listen: Vec<SocketAddr>,
    /// `tls-port`; 0: no TLS, unless `tls-listen` has addresses.
    pub port: u16,
    /// `tls-redirect-listen`; empty: the addresses for TLS with port + 1000.
    pub redirect_listen: Vec<SocketAddr>,
    /// `tls-replica-listen`; empty: the addresses for TLS with port + 3000.
    pub replica_listen: Vec<SocketAddr>,
    /// `tls-admin`: whether the admin port is HTTPS.
    pub is_for_admin: bool,
    /// `tls-cert-file`
    pub cert_file: String,
    /// `tls-key-file`
    pub key_file: String,
    /// `tls-key-file-pass`
    pub key_password: KeyPassword,
    /// `tls-ca-cert-file`
    pub ca_cert_file: String,
    /// `tls-ca-cert-dir`
    pub ca_cert_dir: String,
    /// `tls-auth-clients`
    pub client_certificates: ClientCertPolicy,
    /// `tls-protocols`
    pub versions: TlsVersions,
    /// `tls-auth-clients-user`
    pub user_field: CertUserField,
    /// `tls-ciphers`; empty: all.
    pub ciphers_1_2: String,
    /// `tls-ciphersuites`; empty: all.
    pub ciphers_1_3: String,
    /// `tls-prefer-server-ciphers`
    pub prefers_own_ciphers: bool,
    /// `tls-session-caching`
    pub resumes_sessions: bool,
    /// `tls-session-cache-timeout`
    pub session_timeout_s: u32,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            port: 0,
            redirect_listen: Vec::new(),
            replica_listen: Vec::new(),
            is_for_admin: false,
            cert_file: String::new(),
            key_file: String::new(),
            key_password: KeyPassword::default(),
            ca_cert_file: String::new(),
            ca_cert_dir: String::new(),
            client_certificates: ClientCertPolicy::default(),
            versions: TlsVersions { has_1_2: true, has_1_3: true },
            user_field: CertUserField::Off,
            ciphers_1_2: String::new(),
            ciphers_1_3: String::new(),
            prefers_own_ciphers: false,
            resumes_sessions: true,
            session_timeout_s: 300,
        }
    }
}

impl Settings {
    /// Whether any port uses TLS, so that the node needs a certificate.
    pub fn needs_certificate(&self) -> bool {
        self.tls.is_for_admin || !self.tls_ports().main.is_empty()
    }
}

/// Why rustls has refused a certificate, if signing it again helps. rustls has only debug names for these errors.
pub fn refusal_cause(error: &str) -> Option<&'static str> {
    let causes = [
        ("UnsupportedCertVersion", "has X.509 version 1"),
        ("CaUsedAsEndEntity", "is a CA certificate (CA:TRUE)"),
        ("UnsupportedSignatureAlgorithm", "has an unsupported signature, such as SHA-1"),
        ("not valid for any names", "has no subjectAltName"),
    ];
    causes.into_iter().find(|(name, _)| error.contains(name)).map(|(_, cause)| cause)
}

/// Advice that ends with a command, which signs the certificate in `file` again so that rustls accepts it. Without the
/// file of an `authority` it is self-signed. Any `hosts` become its names. The command does not change `file`.
pub fn signing_advice(file: &str, key: &str, authority: Option<&str>, hosts: &[&str]) -> String {
    let file = shell_word(file);
    let key = shell_word(key);
    let (note, signer) = match authority {
        None => ("and let clients trust it".to_owned(), format!("-key {key}")),
        Some(path) => {
            let key = shell_word(&std::path::Path::new(path).with_extension("key").to_string_lossy());
            (format!("if the CA's key is {key}"), format!("-CA {} -CAkey {key}", shell_word(path)))
        }
    };

    let kind = |host: &str| if host.parse::<std::net::IpAddr>().is_ok() { "IP" } else { "DNS" };
    let names = Vec::from_iter(hosts.iter().map(|host| format!("{}:{host}", kind(host)))).join(",");
    let names = if hosts.is_empty() { names } else { format!(" -addext subjectAltName={}", shell_word(&names)) };

    format!(
        "Make a new one like this, {note}: openssl x509 -x509toreq -in {file} -key {key} -copy_extensions copy | \
         openssl req -x509 -in /dev/stdin {signer} -days 365 -copy_extensions copy \
         -addext basicConstraints=CA:FALSE{names} -out {file}.new"
    )
}

/// Quotes a setting's value for another program's command line, in sh, bash, zsh, fish or csh.
pub fn shell_word(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-=:,".contains(&byte));
    if is_plain {
        return text.to_owned();
    }

    // Within single quotes fish interprets a backslash, and csh a `!`. So these stand outside, as a quote does.
    let quoted = text.chars().map(|character| match character {
        '\'' | '\\' | '!' => format!(r"'\{character}'"),
        _ if character.is_control() => "?".to_owned(),
        _ => character.to_string(),
    });
    format!("'{}'", String::from_iter(quoted))
}

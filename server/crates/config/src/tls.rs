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
    #[must_use]
    pub fn needs_certificate(&self) -> bool {
        self.tls.is_for_admin || !self.tls_ports().main.is_empty()
    }
}

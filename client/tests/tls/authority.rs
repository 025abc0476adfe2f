//! A CA that signs certificates for nodes.

use std::{fs, path::Path};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rondache_server::{ClientCertPolicy, TlsSettings};

/// A CA that signs certificates.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Returns the CA's own certificate, which clients must trust.
    pub(crate) fn pem(&self) -> &str {
        &self.pem
    }

    /// Writes a certificate for these names and its key to `dir`. Returns the TLS settings of a node that uses them.
    pub(crate) fn issue_node_certificate(&self, names: &[&str], dir: &Path) -> TlsSettings {
        let params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>());
        let key = KeyPair::generate().expect("a key");
        let certificate = params.expect("names").signed_by(&key, &self.issuer).expect("a certificate");

        let write = |name: &str, pem: String| {
            let path = dir.join(name);
            fs::write(&path, pem).expect("a writable directory");
            path.to_str().expect("a path in UTF-8").to_owned()
        };
        TlsSettings {
            cert_file: write("node.crt", certificate.pem()),
            key_file: write("node.key", key.serialize_pem()),
            client_certificates: ClientCertPolicy::Ignored,
            ..TlsSettings::default()
        }
    }
}

//! Certificates for tests, and clients that use them.

use std::{fs, net::TcpStream, sync::Arc};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use rondache_test_kit::wire::{Wire, connect_with_timeouts};
use tempfile::TempDir;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    version::{TLS12, TLS13},
};

/// A directory with `ca.crt`, a CA certificate, and the certificates that this CA has signed.
pub(crate) struct Certificates {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Certificates {
    /// Creates a CA, and issues a certificate for a node.
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        let certificates = Self { dir, issuer: Issuer::new(params, key) };
        certificates.issue_certificate("node");
        certificates
    }

    /// Creates an intermediate CA, which signs all further certificates. Returns its certificate in PEM format.
    pub(crate) fn delegate_to(&mut self, name: &str) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();

        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        self.issuer = Issuer::new(params, key);
        certificate.pem()
    }

    /// Signs a certificate for `localhost`, and writes it with its key to `NAME.crt` and `NAME.key`.
    pub(crate) fn issue_certificate(&self, name: &str) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::OrganizationName, "default");
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.push(SanType::URI(format!("spiffe://shop/{name}").try_into().unwrap()));
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        fs::write(self.path(&format!("{name}.crt")), certificate.pem()).unwrap();
    }

    pub(crate) fn path(&self, file: &str) -> String {
        self.dir.path().join(file).to_str().unwrap().to_owned()
    }

    /// The settings of a client that trusts the CA. It uses the certificate `name`, if there is one.
    pub(crate) fn client_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        name: Option<&str>,
    ) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.crt")).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder = builder.with_protocol_versions(versions).unwrap().with_root_certificates(roots);
        let Some(name) = name else { return builder.with_no_client_auth() };
        let certificate = CertificateDer::from_pem_file(self.path(&format!("{name}.crt"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap();
        builder.with_client_auth_cert(vec![certificate], key).unwrap()
    }

    /// Connects without a certificate.
    pub(crate) fn connect(&self, port: u16) -> TlsWire {
        connect_with(port, self.client_config(&[&TLS12, &TLS13], None))
    }
}

/// A connection with TLS, without a client library.
pub(crate) type TlsWire = Wire<StreamOwned<ClientConnection, TcpStream>>;

/// Connects. The first read or write makes the handshake.
pub(crate) fn connect_with(port: u16, config: ClientConfig) -> TlsWire {
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    Wire::new(StreamOwned::new(connection, connect_with_timeouts(([127, 0, 0, 1], port).into())))
}

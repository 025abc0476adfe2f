//! Whom the connections to PostgreSQL and to the cache trust.

use std::{fs, path::Path, sync::Arc};

use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::ring,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

use crate::config::file_error;

/// Returns settings of TLS that trust only the certificates in this file, and those that they have signed.
pub(crate) fn config_from_ca_file(path: &Path) -> crate::Result<Arc<ClientConfig>> {
    let pem = fs::read(path).map_err(|error| file_error(path, error))?;
    let pinned = Vec::from_iter(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));

    let mut roots = RootCertStore::empty();
    let provider = Arc::new(ring::default_provider());
    roots.add_parsable_certificates(pinned.clone());
    let signed = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let signed = signed.map_err(|_| file_error(path, "`ca-file` must hold certificates as PEM"))?;

    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| file_error(path, error))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { pinned, signed }))
        .with_no_client_auth()
        .into())
}

/// Also accepts a server whose own certificate is in the file. PostgreSQL's manual makes such self-signed certificates,
/// which are marked as CAs and have no `subjectAltName`. The server still has to prove that it has the key.
#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pinned.contains(own) {
            return Ok(ServerCertVerified::assertion());
        }
        self.signed.verify_server_cert(own, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(&self, message: &[u8], own: &CertificateDer<'_>, by: &DigitallySignedStruct) -> Signed {
        self.signed.verify_tls12_signature(message, own, by)
    }

    fn verify_tls13_signature(&self, message: &[u8], own: &CertificateDer<'_>, by: &DigitallySignedStruct) -> Signed {
        self.signed.verify_tls13_signature(message, own, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

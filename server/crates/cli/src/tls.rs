//! TLS for the command-line tools.

use std::{io, path::Path, sync::Arc};

use rondache_config::tls::{refusal_cause, signing_advice};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, OtherError, RootCertStore,
    SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::ring,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{self, PemObject},
    },
};

use crate::TargetTls;

pub(crate) fn begin_tls(node: &str, tls: &TargetTls) -> io::Result<ClientConnection> {
    let unreadable = |path: &Path, error: pem::Error| io::Error::other(format!("{}: {error}", path.display()));
    let certificates = |path: &Path| -> io::Result<Vec<CertificateDer<'static>>> {
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|error| unreadable(path, error))
    };

    let mut roots = RootCertStore::empty();
    let authorities = certificates(&tls.authorities)?;
    let file = tls.authorities.display().to_string();
    roots.add_parsable_certificates(authorities.iter().cloned());

    let provider = Arc::new(ring::default_provider());
    let usual = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let usual = usual.map_err(|_| io::Error::other(format!("{file} holds no certificate")))?;
    let verifier = Arc::new(ServerVerifier { usual, authorities, file: file.clone() });

    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(verifier);
    let config = match &tls.identity {
        None => builder.with_no_client_auth(),
        Some((chain, key_file)) => {
            let key = PrivateKeyDer::from_pem_file(key_file).map_err(|error| unreadable(key_file, error))?;
            builder.with_client_auth_cert(certificates(chain)?, key).map_err(|error| {
                let chain = chain.to_string_lossy();
                let advice = signing_advice(&chain, &key_file.to_string_lossy(), Some(&file), &[]);
                io::Error::other(match refusal_cause(&error.to_string()) {
                    Some(cause) => format!("{chain}: the certificate {cause}. {advice}"),
                    None => format!("{chain}: the certificate or its key: {error}"),
                })
            })?
        }
    };

    let host = node.rsplit_once(':').map_or(node, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(tls.name.as_deref().unwrap_or(host).to_owned()).map_err(io::Error::other)?;
    ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)
}

/// Also accepts a server that presents the very certificate of a CA, under any name: with that key the server
/// could sign a certificate for the name.
#[derive(Debug)]
struct ServerVerifier {
    usual: Arc<WebPkiServerVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    /// The file with the CA certificates.
    file: String,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.usual.verify_server_cert(certificate, chain, name, ocsp, now).or_else(|error| {
            // webpki returns this error only after it has checked the dates.
            if let Error::InvalidCertificate(CertificateError::Other(cause)) = &error
                && cause.to_string() == "CaUsedAsEndEntity"
                && self.authorities.contains(certificate)
            {
                return Ok(ServerCertVerified::assertion());
            }

            let cause = refusal_cause(&error.to_string()).ok_or(error)?;
            let advice = signing_advice("server.crt", "server.key", Some(&self.file), &[&name.to_str()]);
            let text =
                format!("the server's certificate {cause}. Copy it to server.crt, and its key to server.key. {advice}");
            Err(OtherError(Arc::new(io::Error::other(text))).into())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

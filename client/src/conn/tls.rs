//! TLS connections, based on rustls.

use std::{io, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        CertificateError, ClientConfig, Error, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};

use crate::{
    config::{LinkConfig, seed::HostPort},
    error::{ConfigError, LinkError},
};

/// Returns settings that trust only these CAs. `pem` contains their certificates.
pub(crate) fn config_from_ca_pem(pem: &[u8]) -> Result<ClientConfig, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|_| ConfigError::Tls("the CA certificates are not valid PEM"))?;
        roots.add(certificate).map_err(|_| ConfigError::Tls("a CA certificate cannot be read"))?;
    }
    if roots.is_empty() {
        return Err(ConfigError::Tls("the CA bundle holds no certificate (-----BEGIN CERTIFICATE-----)"));
    }
    config_from_roots(roots)
}

/// Returns settings that trust the system's CA certificates, or those in `SSL_CERT_FILE`.
pub(crate) fn config_from_system_roots() -> Result<ClientConfig, ConfigError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(ConfigError::Tls(
            "the system has no CA certificates: install ca-certificates, or give tls_authorities",
        ));
    }
    config_from_roots(roots)
}

fn config_from_roots(roots: RootCertStore) -> Result<ClientConfig, ConfigError> {
    // Choose the crypto provider explicitly, because rustls's default depends on the other crates in the binary.
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|_| ConfigError::Tls("no protocol version is supported"))?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Performs the TLS handshake.
pub(super) async fn handshake(
    addr: &HostPort,
    link: &LinkConfig,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, LinkError> {
    let config = link.tls_config.clone().ok_or_else(|| LinkError::Tls("no settings were given".into()))?;
    let host = link.tls_name.as_ref().unwrap_or(&addr.host);
    let name = ServerName::try_from(host.to_string())
        .map_err(|_| LinkError::Tls(format!("no certificate can be for {host:?}").into()))?;
    TlsConnector::from(config).connect(name, stream).await.map_err(to_link_error)
}

/// Converts an error during the TLS handshake, separating certificate and TLS errors from plain I/O errors.
fn to_link_error(error: io::Error) -> LinkError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(cause))) => LinkError::Certificate(
            format!("{cause}. If it has version 1 or CA:TRUE, the node's log names the file and an openssl command")
                .into(),
        ),
        Some(error @ Error::InvalidCertificate(_)) => LinkError::Certificate(error.to_string().into()),
        Some(error) => LinkError::Tls(error.to_string().into()),
        None => error.into(),
    }
}

//! Reads certificates and keys from their files, and makes the configuration of rustls.

use std::{fs, io, path::Path, sync::Arc};

use pkcs8::{
    EncryptedPrivateKeyInfoRef, ObjectIdentifier, SecretDocument,
    der::{
        Decode as _, Reader as _, SliceReader, Tag, Tagged as _,
        asn1::{AnyRef, GeneralizedTime, UtcTime},
    },
};
use rondache_config::tls::{CertUserField, ClientCertPolicy, TlsSettings, TlsVersions};
use rondache_system::clock;
use tokio_rustls::rustls::{
    Error as RustlsError, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{
        ClientCertVerifierBuilder, NoServerSessionStorage, ProducesTickets, VerifierBuilderError, WebPkiClientVerifier,
    },
    version::{TLS12, TLS13},
};
use webpki::EndEntityCert;

use super::ciphers;

/// The attribute CN of a certificate's subject.
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Why TLS cannot be used with the current settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A parameter that is needed is empty.
    #[error("No {0} configured!")]
    Missing(&'static str),
    /// Client certificates are required, but no certificate authority is configured.
    #[error(
        "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-auth-clients is enabled! 'tls-auth-clients no' \
         accepts clients without a certificate"
    )]
    NoAuthority,
    /// A file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// A file does not contain what it should.
    #[error("{path}: {problem}")]
    Content {
        /// The file.
        path: String,
        /// What is wrong with the content.
        problem: &'static str,
    },
    /// The key does not belong to the certificate.
    #[error("tls-key-file is not the key of the certificate in tls-cert-file")]
    KeyCertificateMismatch,
    /// A list selects no cipher suite.
    #[error("{0} names no supported cipher suite: all have ECDHE, and AES-GCM or ChaCha20")]
    NoCipher(&'static str),
    /// Any other error of rustls.
    #[error(transparent)]
    Rustls(#[from] RustlsError),
    /// rustls rejects the CA certificates.
    #[error("the certificates of the authorities: {0}")]
    Authorities(#[from] VerifierBuilderError),
}

/// Builds the rustls configuration from the settings, and from the certificate and key files that they name.
pub(super) fn build_server_config(settings: &TlsSettings) -> Result<ServerConfig, TlsError> {
    let chain = load_certificates(require_path("tls-cert-file", &settings.cert_file)?)?;
    let key = private_key(require_path("tls-key-file", &settings.key_file)?, &settings.key_password.0)?;
    // Set the crypto provider explicitly, because the default depends on the other crates in the process.
    let provider = Arc::new(crypto_provider(settings)?);
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(&versions(settings.versions))?;
    let builder = match settings.client_certificates {
        ClientCertPolicy::Ignored => builder.with_no_client_auth(),
        ClientCertPolicy::Required => {
            builder.with_client_cert_verifier(client_cert_verifier(settings, provider)?.build()?)
        }
        ClientCertPolicy::Optional => builder
            .with_client_cert_verifier(client_cert_verifier(settings, provider)?.allow_unauthenticated().build()?),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| match error {
        RustlsError::InconsistentKeys(_) => TlsError::KeyCertificateMismatch,
        other => other.into(),
    })?;
    // Store no TLS sessions on the server. Clients resume with tickets, which only this configuration can decrypt. So a
    // client cannot resume its session after its CA has been removed.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    if settings.resumes_sessions && settings.session_timeout_s > 0 {
        config.ticketer =
            Arc::new(ExpiringTicketer { keys: ring::Ticketer::new()?, lifetime_s: settings.session_timeout_s });
    }
    config.ignore_client_order = settings.prefers_own_ciphers;
    Ok(config)
}

fn crypto_provider(settings: &TlsSettings) -> Result<CryptoProvider, TlsError> {
    let (newer, older) =
        (ciphers::select_tls13_suites(&settings.ciphers_1_3), ciphers::select_tls12_suites(&settings.ciphers_1_2));
    if newer.is_empty() || older.is_empty() {
        return Err(TlsError::NoCipher(if newer.is_empty() { "tls-ciphersuites" } else { "tls-ciphers" }));
    }
    Ok(CryptoProvider { cipher_suites: [newer, older].concat(), ..ring::default_provider() })
}

/// Session tickets with an embedded expiry time. Plain rustls tickets stay valid for hours.
#[derive(Debug)]
struct ExpiringTicketer {
    keys: Arc<dyn ProducesTickets>,
    lifetime_s: u32,
}

impl ProducesTickets for ExpiringTicketer {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.lifetime_s.min(self.keys.lifetime())
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let deadline_ms = clock::boot_ms() + u64::from(self.lifetime_s) * 1000;
        self.keys.encrypt(&[&deadline_ms.to_le_bytes(), session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let content = self.keys.decrypt(ticket)?;
        let (deadline_ms, session) = content.split_first_chunk()?;
        (clock::boot_ms() < u64::from_le_bytes(*deadline_ms)).then(|| session.to_vec())
    }
}

/// The names in a field of a client's certificate.
pub fn user_names_in_certificate(certificate: &CertificateDer<'_>, field: CertUserField) -> Vec<String> {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    match field {
        CertUserField::Off => Vec::new(),
        CertUserField::CommonName => common_name(certificate.subject()).into_iter().collect(),
        CertUserField::Uri => certificate.valid_uri_names().map(str::to_owned).collect(),
    }
}

/// The earliest expiry time in the node's certificate chain (Unix time in s). `None`: no date can be parsed.
pub(super) fn earliest_expiry_s(settings: &TlsSettings) -> Option<u64> {
    load_certificates(&settings.cert_file).ok()?.iter().filter_map(|certificate| not_after_s(certificate)).min()
}

/// Parses a certificate's expiry time. The validity is the third sequence in the signed part of a certificate (RFC
/// 5280, section 4.1).
fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let signed = der_contents(der_contents(certificate).next()?).next()?;
    let validity = der_values(signed).filter(|value| value.tag() == Tag::Sequence).nth(2)?;
    let not_after = der_values(validity.value()).nth(1)?;
    let short = not_after.decode_as().map(|time: UtcTime| time.to_unix_duration());
    let time = short.or_else(|_| not_after.decode_as().map(|time: GeneralizedTime| time.to_unix_duration()));
    time.ok().map(|time| time.as_secs())
}

/// The first CN of a subject, which is a sequence of sets of attributes (RFC 5280, section 4.1.2.4).
fn common_name(subject: &[u8]) -> Option<String> {
    der_contents(subject).flat_map(der_contents).find_map(|attribute| {
        let mut parts = der_contents(attribute);
        let (kind, value) = (parts.next()?, parts.next()?);
        String::from_utf8(value.to_vec()).ok().filter(|_| kind == COMMON_NAME.as_bytes())
    })
}

/// The contents of consecutive DER values.
fn der_contents(der: &[u8]) -> impl Iterator<Item = &[u8]> {
    der_values(der).map(AnyRef::value)
}

fn der_values(der: &[u8]) -> impl Iterator<Item = AnyRef<'_>> {
    let mut reader = SliceReader::new(der).ok();
    std::iter::from_fn(move || reader.as_mut()?.decode().ok())
}

fn require_path<'a>(parameter: &'static str, path: &'a str) -> Result<&'a str, TlsError> {
    if path.is_empty() { Err(TlsError::Missing(parameter)) } else { Ok(path) }
}

fn versions(versions: TlsVersions) -> Vec<&'static SupportedProtocolVersion> {
    let supported = [(&TLS13, versions.has_1_3), (&TLS12, versions.has_1_2)];
    supported.into_iter().filter_map(|(version, is_on)| is_on.then_some(version)).collect()
}

/// Accepts clients whose certificates one of the authorities has signed.
fn client_cert_verifier(
    settings: &TlsSettings,
    provider: Arc<CryptoProvider>,
) -> Result<ClientCertVerifierBuilder, TlsError> {
    let mut authorities = Vec::new();
    if !settings.ca_cert_file.is_empty() {
        authorities.append(&mut load_certificates(&settings.ca_cert_file)?);
    }
    for path in files_in(&settings.ca_cert_dir)? {
        // Skip files that are not certificates.
        authorities.append(&mut load_certificates(&path).unwrap_or_default());
    }
    if authorities.is_empty() {
        return Err(TlsError::NoAuthority);
    }
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority)?;
    }
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider))
}

/// The paths of a directory's files, in a fixed order. An empty path stands for no directory.
pub(super) fn files_in(dir: &str) -> Result<Vec<String>, TlsError> {
    if dir.is_empty() {
        return Ok(Vec::new());
    }
    let unreadable = |source| TlsError::File { path: dir.to_owned(), source };
    let mut paths = Vec::new();
    for entry in fs::read_dir(Path::new(dir)).map_err(unreadable)? {
        paths.push(entry.map_err(unreadable)?.path().to_string_lossy().into_owned());
    }
    paths.sort_unstable();
    Ok(paths)
}

fn load_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let invalid = |problem| TlsError::Content { path: path.to_owned(), problem };
    let pem = read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(invalid("the file holds no certificate in PEM format")),
        Ok(certificates) => Ok(certificates),
        Err(_) => Err(invalid("a certificate is damaged")),
    }
}

fn private_key(path: &str, password: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = read(path)?;
    let problem =
        "the file holds no private key in PEM format, or an encrypted one that tls-key-file-pass does not open";
    let key = PrivateKeyDer::from_pem_slice(&pem).ok().or_else(|| decrypted_key(&pem, password));
    key.ok_or_else(|| TlsError::Content { path: path.to_owned(), problem })
}

/// Decrypts a key in the format PKCS #8.
fn decrypted_key(pem: &[u8], password: &str) -> Option<PrivateKeyDer<'static>> {
    let (_, document) = SecretDocument::from_pem(std::str::from_utf8(pem).ok()?).ok()?;
    let key = EncryptedPrivateKeyInfoRef::from_der(document.as_bytes()).ok()?.decrypt(password).ok()?;
    Some(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

fn read(path: &str) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|source| TlsError::File { path: path.to_owned(), source })
}

//! Reads certificates and keys from their files, and makes the configuration of rustls.

use std::{fs, io, path::Path, sync::Arc};

use pkcs8::{
    EncryptedPrivateKeyInfoRef, ObjectIdentifier, SecretDocument,
    der::{
        Decode as _, Reader as _, SliceReader, Tag, Tagged as _,
        asn1::{AnyRef, GeneralizedTime, UtcTime},
    },
};
use rondache_config::tls::{
    CertUserField, ClientCertPolicy, TlsSettings, TlsVersions, refusal_cause, shell_word, signing_advice,
};
use rondache_protocol::time::BootTime;
use rondache_system::clock;
use tokio_rustls::rustls::{
    Error as RustlsError, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{NoServerSessionStorage, ProducesTickets, VerifierBuilderError, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use super::{ciphers, verifier::ClientVerifier};

/// The attribute CN of a certificate's subject.
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
/// The identifier of the extension subjectAltName, in DER.
const SUBJECT_ALT_NAME: [u8; 5] = [6, 3, 85, 29, 17];

/// Why TLS cannot be used with the current settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A parameter that is needed is empty.
    #[error("No {0} configured!")]
    Missing(&'static str),
    /// Client certificates are required, but no CA is configured.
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
    /// rustls cannot sign with the key. The fields are the files of key and certificate.
    #[error(
        "{0}: the key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519. This makes a key and a self-signed \
         certificate: openssl req -x509 -newkey rsa:2048 -noenc -days 365 -subj /CN=localhost -addext \
         subjectAltName=DNS:localhost,IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout {0}.new -out {1}.new"
    )]
    UnsupportedKey(String, String),
    /// A list selects no cipher suite.
    #[error("{0} names no supported cipher suite: all have ECDHE, and AES-GCM or ChaCha20")]
    NoCipher(&'static str),
    /// Any other error of rustls.
    #[error(transparent)]
    Rustls(#[from] RustlsError),
    /// rustls rejects the CA certificates.
    #[error("the CA certificates: {0}")]
    Authorities(#[from] VerifierBuilderError),
}

/// Builds the rustls configuration from the settings, and from the certificate and key files that they name.
pub(super) fn build_server_config(settings: &TlsSettings) -> Result<ServerConfig, TlsError> {
    let chain = load_chain(settings)?;
    let key = private_key(require_path("tls-key-file", &settings.key_file)?, &settings.key_password.0)?;

    // Set the crypto provider explicitly, because the default depends on the other crates in the process.
    let provider = Arc::new(crypto_provider(settings)?);
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(&versions(settings.versions))?;
    let key = provider.key_provider.load_private_key(key);
    let key =
        key.map_err(|_| TlsError::UnsupportedKey(shell_word(&settings.key_file), shell_word(&settings.cert_file)))?;

    let builder = match settings.client_certificates {
        ClientCertPolicy::Ignored => builder.with_no_client_auth(),
        _ => builder.with_client_cert_verifier(Arc::new(client_cert_verifier(settings, provider)?)),
    };

    // rustls would compare the keys only for certificates that it accepts itself. That choice is up to the clients.
    let certified = certificate_field(&chain[0], Field::PublicKey);
    if key.public_key().is_some_and(|public| der_contents(&public).next() != certified) {
        return Err(TlsError::KeyCertificateMismatch);
    }

    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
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

/// The certificates that the node sends. If `tls-cert-file` has only the node's own, the intermediate certificates are
/// taken from the CA certificates, as OpenSSL does for Redis.
fn load_chain(settings: &TlsSettings) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut chain = load_certificates(require_path("tls-cert-file", &settings.cert_file)?)?;
    if chain.len() > 1 {
        return Ok(chain);
    }

    // Unreadable CA files are an error only if they are needed to verify clients.
    let mut candidates = load_authorities(settings).unwrap_or_default();
    let now_s = UnixTime::now().as_secs();
    candidates.retain(|candidate| {
        let is_root = names_as_issuer(candidate, candidate);
        !is_root && not_after_s(candidate).is_some_and(|expiry_s| expiry_s > now_s)
    });

    // During a rotation two CA certificates may have the issuer's name. Both are sent, and the client chooses.
    while let Some(issuer) = candidates
        .iter()
        .find(|candidate| !chain.contains(candidate) && chain.iter().any(|sent| names_as_issuer(sent, candidate)))
    {
        chain.push(issuer.clone());
    }
    Ok(chain)
}

fn names_as_issuer(certificate: &[u8], issuer: &[u8]) -> bool {
    certificate_field(certificate, Field::Issuer) == certificate_field(issuer, Field::Subject)
}

fn crypto_provider(settings: &TlsSettings) -> Result<CryptoProvider, TlsError> {
    let newer = ciphers::select_tls13_suites(&settings.ciphers_1_3);
    let older = ciphers::select_tls12_suites(&settings.ciphers_1_2);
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
        let deadline = clock::boot_time() + u64::from(self.lifetime_s) * 1000;
        self.keys.encrypt(&[&deadline.to_le_bytes(), session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let content = self.keys.decrypt(ticket)?;
        let (deadline, session) = content.split_first_chunk()?;
        (clock::boot_time() < BootTime::from_le_bytes(*deadline)).then(|| session.to_vec())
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
    load_chain(settings).ok()?.iter().filter_map(|certificate| not_after_s(certificate)).min()
}

/// If rustls refuses the node's certificate whatever it trusts: the cause and the remedy.
pub(super) fn own_certificate_warning(settings: &TlsSettings, advertised: &str) -> Option<String> {
    let file = &settings.cert_file;
    let certificate = load_certificates(&settings.cert_file).ok()?.swap_remove(0);
    let verdict = EndEntityCert::try_from(&certificate).and_then(|it| {
        it.verify_for_usage(&[], &[], &[], UnixTime::now(), KeyUsage::server_auth(), None, None).map(drop)
    });
    let lacks_names = !certificate.windows(SUBJECT_ALT_NAME.len()).any(|bytes| bytes == SUBJECT_ALT_NAME);
    let cause = refusal_cause(&verdict.err()?.to_string()).or(lacks_names.then_some("has no subjectAltName"))?;

    let subject = certificate_field(&certificate, Field::Subject)?;
    let signer = (certificate_field(&certificate, Field::Issuer)? != subject).then(|| authority(settings));
    let name = common_name(subject).unwrap_or_default();
    let mut hosts = vec![advertised, &name, "localhost", "127.0.0.1"];
    hosts.retain(|host| lacks_names && ServerName::try_from(host.trim_start_matches("*.")).is_ok());
    hosts.dedup();

    let advice = signing_advice(file, &settings.key_file, signer, &hosts);
    Some(format!("{file}: the certificate {cause}, so strict clients refuse it, such as those in Rust. {advice}"))
}

/// Adds cause and remedy to the error of a handshake, if the client's certificate needs to be signed again.
pub fn explain_handshake_error(error: io::Error, settings: &TlsSettings) -> io::Error {
    let Some(cause) = refusal_cause(&error.to_string()) else { return error };
    let advice = signing_advice("client.crt", "client.key", Some(authority(settings)), &[]);
    io::Error::other(format!(
        "the client's certificate {cause}. Copy it to client.crt, and its key to client.key. {advice}"
    ))
}

fn authority(settings: &TlsSettings) -> &str {
    if settings.ca_cert_file.is_empty() { "ca.crt" } else { &settings.ca_cert_file }
}

/// The positions of the sequences in the signed part of a certificate of any version (RFC 5280, section 4.1).
#[derive(Clone, Copy)]
enum Field {
    Issuer = 1,
    Validity,
    Subject,
    PublicKey,
}

fn certificate_field(certificate: &[u8], field: Field) -> Option<&[u8]> {
    let signed = der_contents(der_contents(certificate).next()?).next()?;
    der_values(signed).filter(|value| value.tag() == Tag::Sequence).nth(field as usize).map(AnyRef::value)
}

fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let not_after = der_values(certificate_field(certificate, Field::Validity)?).nth(1)?;
    let short = not_after.decode_as().map(|time: UtcTime| time.to_unix_duration());
    let time = short.or_else(|_| not_after.decode_as().map(|time: GeneralizedTime| time.to_unix_duration()));
    time.ok().map(|time| time.as_secs())
}

/// The first CN of a subject, which is a sequence of sets of attributes (RFC 5280, section 4.1.2.4).
fn common_name(subject: &[u8]) -> Option<String> {
    der_contents(subject).flat_map(der_contents).find_map(|attribute| {
        let mut parts = der_contents(attribute);
        let kind = parts.next()?;
        let value = parts.next()?;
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

/// The CA certificates of `tls-ca-cert-file` and `tls-ca-cert-dir`.
fn load_authorities(settings: &TlsSettings) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut authorities = Vec::new();
    if !settings.ca_cert_file.is_empty() {
        authorities.append(&mut load_certificates(&settings.ca_cert_file)?);
        if authorities.iter().any(|authority| anchor_from_trusted_cert(authority).is_err()) {
            return Err(TlsError::Content { path: settings.ca_cert_file.clone(), problem: "a certificate is damaged" });
        }
    }
    for path in files_in(&settings.ca_cert_dir)? {
        // Skip files that are not certificates.
        authorities.append(&mut load_certificates(&path).unwrap_or_default());
    }
    Ok(authorities)
}

/// Accepts clients whose certificates one of the CAs has signed.
fn client_cert_verifier(settings: &TlsSettings, provider: Arc<CryptoProvider>) -> Result<ClientVerifier, TlsError> {
    let authorities = load_authorities(settings)?;
    if authorities.is_empty() {
        return Err(TlsError::NoAuthority);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().cloned());
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    if settings.client_certificates == ClientCertPolicy::Optional {
        builder = builder.allow_unauthenticated();
    }
    Ok(ClientVerifier { usual: builder.build()?, authorities })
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

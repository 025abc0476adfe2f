//! A node survives any bytes at its TLS port, and none of them counts as a request.
#![no_main]

use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::changed;
use rondache_runtime::net::tls::decrypt_pieces;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::PrivateKeyDer,
    version::{TLS12, TLS13},
};

static CONFIG: LazyLock<Arc<ServerConfig>> = LazyLock::new(|| {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    Arc::new(ServerConfig::builder().with_no_client_auth().with_single_cert(vec![made.cert.into()], key).unwrap())
});

/// A real ClientHello for TLS 1.2, and one for TLS 1.3.
static HELLOS: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    [&TLS12, &TLS13].map(|version| {
        // Offer only X25519, because a P-384 key exchange would dominate the fuzzer's time.
        let provider = CryptoProvider { kx_groups: vec![ring::kx_group::X25519], ..ring::default_provider() };
        let builder = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[version]).unwrap();
        let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut hello = Vec::new();
        let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        client.write_tls(&mut hello).unwrap();
        hello
    })
});

fuzz_target!(|input: &[u8]| {
    let [kind, piece_len, rest @ ..] = input else { return };
    let bytes = match *kind {
        0 | 1 => changed(&HELLOS[usize::from(*kind)], rest),
        2 | 3 => [&HELLOS[usize::from(*kind - 2)], rest].concat(),
        _ => rest.to_vec(),
    };
    let decrypted = decrypt_pieces(CONFIG.clone(), bytes.chunks(usize::from(*piece_len) + 1));
    assert!(decrypted.is_empty(), "a request without a handshake");
});

//! The accepting side of the handshake.

use rondache_protocol::bus::{
    hello::{Accepted, Accepter, HelloError, Peer, Refusal},
    record::Records,
};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    credentials::Credentials,
    dial::{DialError, HELLO_DEADLINE, prepare, refuse, take_frame},
    stream::BusStream,
};

/// Runs the handshake with a node that has connected. Its address must be admitted. `gate` decides whether the
/// authenticated peer is accepted.
///
/// # Errors
/// The peer does not speak the protocol, is too slow, or one side rejects the other.
pub async fn accept(
    mut stream: TcpStream,
    credentials: &Credentials,
    gate: impl FnOnce(&Peer) -> Result<(), Refusal>,
) -> Result<(BusStream, Peer), DialError> {
    prepare(&stream);
    let shaken = timeout(HELLO_DEADLINE, shake(&mut stream, credentials, gate));
    let (peer, records, revocation) = shaken.await.map_err(|_| DialError::Timeout)??;
    Ok((BusStream::new(stream, records).until(revocation), peer))
}

async fn shake(
    stream: &mut TcpStream,
    credentials: &Credentials,
    gate: impl FnOnce(&Peer) -> Result<(), Refusal>,
) -> Result<(Peer, Option<Records>, CancellationToken), DialError> {
    let proven = prove(stream, credentials).await;
    if let Err(DialError::Hello(HelloError::Refusing(refusal))) = &proven {
        refuse(stream, refusal).await;
    }
    let accepted = proven?;
    if let Err(refusal) = accepted.check().and_then(|()| gate(accepted.peer())) {
        stream.write_all(&accepted.refuse(refusal.clone())?).await?;
        let _ = stream.shutdown().await;
        return Err(HelloError::Refusing(refusal).into());
    }
    let revocation = credentials.revocation_of(accepted.key()).map_err(HelloError::Refusing)?;
    let (peer, answer, records) = accepted.admit()?;
    stream.write_all(&answer).await?;
    Ok((peer, records, revocation))
}

/// Lets the peer prove that it knows the secret.
async fn prove(stream: &mut TcpStream, credentials: &Credentials) -> Result<Accepted, DialError> {
    credentials.admits(stream.peer_addr()?.ip()).map_err(HelloError::Refusing)?;
    let local = credentials.local();
    let second_key = credentials.key_besides(&local.key);
    let (accepter, greeting) = Accepter::start(local)?;
    stream.write_all(&greeting).await?;
    take_frame(stream, |frame| accepter.or_with(second_key).on_frame(frame)).await
}

//! A RESP2 connection that never retries and never reconnects, so that a test sees exactly what a client would see.

use std::{io, net::SocketAddr, time::Duration};

pub use rondache_protocol::resp::client::push_request;
use rondache_protocol::resp::{client::ReplyReader, value::Value};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

/// The timeout of every operation.
pub const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// Why there is no reply.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The connection failed, or the node closed it.
    #[error("connection: {0}")]
    Io(#[from] io::Error),
    /// The node sent invalid data.
    #[error("reply: {0}")]
    Malformed(#[from] rondache_protocol::resp::decoder::DecodeError),
    /// No reply within `IO_TIMEOUT`.
    #[error("no reply within {IO_TIMEOUT:?}")]
    Silence,
    /// The reply is an error.
    #[error("{0}")]
    Refused(String),
}

/// One connection to one node.
#[derive(Debug)]
pub struct Conn {
    stream: BufReader<TcpStream>,
    out: Vec<u8>,
}

impl Conn {
    /// Connects.
    ///
    /// # Errors
    /// The node does not accept.
    pub async fn open(addr: SocketAddr) -> Result<Self, WireError> {
        let stream = timeout(IO_TIMEOUT, TcpStream::connect(addr)).await.map_err(|_| WireError::Silence)??;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), out: Vec::new() })
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// There is no reply, or it is an error.
    pub async fn call(&mut self, words: &[&[u8]]) -> Result<Value, WireError> {
        self.send(|out| push_request(out, words)).await?;
        match self.read().await? {
            Value::Error(text) => Err(WireError::Refused(String::from_utf8_lossy(&text).into_owned())),
            value => Ok(value),
        }
    }

    /// Sends the data that `write` writes.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), WireError> {
        self.out.clear();
        write(&mut self.out);
        timeout(IO_TIMEOUT, self.stream.write_all(&self.out)).await.map_err(|_| WireError::Silence)??;
        Ok(())
    }

    /// Reads the next reply, which may be an error.
    ///
    /// # Errors
    /// The connection failed, or there is no reply.
    pub async fn read(&mut self) -> Result<Value, WireError> {
        timeout(IO_TIMEOUT, read_reply(&mut self.stream)).await.map_err(|_| WireError::Silence)?
    }
}

/// Reads the next reply. If the call is cancelled, the stream is of no further use.
pub(crate) async fn read_reply(stream: &mut BufReader<impl AsyncRead + Unpin>) -> Result<Value, WireError> {
    let mut reader = ReplyReader::default();
    loop {
        let decoded = match stream.fill_buf().await? {
            [] => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            bytes => reader.feed(bytes)?,
        };
        stream.consume(decoded.consumed);
        if let Some(value) = decoded.value {
            return Ok(value);
        }
    }
}

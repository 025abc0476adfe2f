//! A connection to PostgreSQL, for simple queries or for replication. `postgres-protocol` has the messages and SCRAM.
//!
//! The crates `pgwire-replication` and `pg_walstream` are not used, because their TLS would add aws-lc to the
//! workspace's rustls.

use std::{env, io, str::FromStr, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use postgres_protocol::{
    authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    message::{
        backend::{ErrorResponseBody, Header, Message},
        frontend,
    },
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use crate::{Error, Result, config::PostgresConfig, tls};

/// A position in PostgreSQL's write-ahead log (WAL), in bytes.
pub(crate) type Lsn = u64;

pub(crate) const APPLICATION_NAME: &str = "rondache_invalidator";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the server. Longer than `statement_timeout`, so that a live server cancels a slow statement
/// first.
const READ_TIMEOUT: Duration = Duration::from_secs(70);
const READ_RESERVE_BYTES: usize = 64 << 10;
const SESSION_SETTINGS: [(&str, &str); 14] = [
    ("application_name", APPLICATION_NAME),
    ("statement_timeout", "60s"),
    ("idle_session_timeout", "0"),
    // The planner overrates recursive queries of the catalog, and would compile them each time.
    ("jit", "off"),
    // Fix the text format of column values, so that keys do not depend on the server's defaults.
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "postgres"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "1"),
    // These timeouts make PostgreSQL release the replication slot and our advisory lock if this machine dies.
    ("wal_sender_timeout", "20s"),
    ("tcp_keepalives_idle", "10"),
    ("tcp_keepalives_interval", "2"),
    ("tcp_keepalives_count", "5"),
];

/// A row of a result, as text. NULL is empty.
pub(crate) type Row<const N: usize> = [String; N];

pub(crate) fn parse_number<T: FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| Error::Protocol("number"))
}

pub(crate) struct Reader {
    socket: Box<dyn AsyncRead + Unpin>,
    buffer: BytesMut,
}

pub(crate) struct Writer(Box<dyn AsyncWrite + Unpin>);

/// A connection to PostgreSQL. Drop it after an error or a cancelled call.
pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

impl Connection {
    pub(crate) async fn open(config: &PostgresConfig, host: &str) -> Result<Self> {
        Self::connect(config, host).await?.log_in(config, "false").await
    }

    pub(crate) async fn open_for_replication(config: &PostgresConfig, host: &str) -> Result<Self> {
        Self::connect(config, host).await?.log_in(config, "database").await
    }

    fn from_socket(socket: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (read, write) = tokio::io::split(socket);
        Self { reader: Reader { socket: Box::new(read), buffer: BytesMut::new() }, writer: Writer(Box::new(write)) }
    }

    async fn connect(config: &PostgresConfig, host: &str) -> Result<Self> {
        let with_port = host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
        let (name, port) = with_port.unwrap_or((host, 5432));
        let name = name.trim_matches(['[', ']']);
        let unreachable = |error| Error::Unreachable(host.to_owned(), error);

        let steps = async {
            let mut socket = TcpStream::connect((name, port)).await.map_err(unreachable)?;
            socket.set_nodelay(true)?;
            let Some(ca_file) = &config.ca_file else { return Ok(Self::from_socket(socket)) };

            let mut request = BytesMut::new();
            frontend::ssl_request(&mut request);
            socket.write_all(&request).await?;
            if socket.read_u8().await? != b'S' {
                return Err(Error::Login("it has no TLS. Set `ssl = on` there, or remove `ca-file`"));
            }

            let name = ServerName::try_from(name.to_owned()).map_err(|error| Error::Tls(error.to_string()))?;
            match TlsConnector::from(tls::config_from_ca_file(ca_file)?).connect(name, socket).await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Error::Tls(error.to_string())),
                socket => Ok(Self::from_socket(socket?)),
            }
        };

        timeout(CONNECT_TIMEOUT, steps).await.map_err(|elapsed| unreachable(elapsed.into()))?
    }

    async fn log_in(mut self, config: &PostgresConfig, replication: &str) -> Result<Self> {
        let login = [("user", &*config.user), ("database", &config.database), ("replication", replication)];
        self.writer.send(|out| frontend::startup_message(login.into_iter().chain(SESSION_SETTINGS), out)).await?;
        match self.reader.read_message().await? {
            Message::AuthenticationOk => {}
            Message::AuthenticationSasl(_) => self.authenticate_with_scram().await?,
            _ => return Err(Error::Login("use scram-sha-256 in pg_hba.conf, and for the user's password")),
        }
        self.read_rows::<0>().await?;
        Ok(self)
    }

    async fn authenticate_with_scram(&mut self) -> Result<()> {
        let password = env::var("PGPASSWORD").map_err(|_| Error::Login("set PGPASSWORD"))?;
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        self.writer.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out)).await?;
        let Message::AuthenticationSaslContinue(challenge) = self.reader.read_message().await? else {
            return Err(Error::Protocol("step of SCRAM"));
        };
        scram.update(challenge.data())?;
        self.writer.send(|out| frontend::sasl_response(scram.message(), out)).await?;
        match self.reader.read_message().await? {
            Message::AuthenticationSaslFinal(proof) => Ok(scram.finish(proof.data())?),
            _ => Err(Error::Protocol("step of SCRAM")),
        }
    }

    pub(crate) async fn query<const N: usize>(&mut self, sql: &str) -> Result<Vec<Row<N>>> {
        self.writer.send(|out| frontend::query(sql, out)).await?;
        self.read_rows().await
    }

    pub(crate) async fn query_row<const N: usize>(&mut self, sql: &str) -> Result<Row<N>> {
        self.query(sql).await?.pop().ok_or(Error::Protocol("empty result"))
    }

    /// Evaluates an SQL condition on the server.
    pub(crate) async fn query_bool(&mut self, condition: &str) -> Result<bool> {
        Ok(self.query_row(&format!("SELECT {condition}")).await? == ["t"])
    }

    async fn read_rows<const N: usize>(&mut self) -> Result<Vec<Row<N>>> {
        let mut rows = Vec::new();
        loop {
            match self.reader.read_message().await? {
                Message::DataRow(row) => {
                    let text = |range| String::from_utf8_lossy(&row.buffer()[range]).into_owned();
                    let texts: Vec<_> = row.ranges().map(|range| Ok(range.map(text).unwrap_or_default())).collect()?;
                    rows.push(texts.try_into().map_err(|_| Error::Protocol("number of columns"))?);
                }
                Message::ReadyForQuery(_) => return Ok(rows),
                _ => {}
            }
        }
    }

    /// Starts streaming changes from the last position that was confirmed to PostgreSQL's replication slot.
    pub(crate) async fn start_replication(mut self, slot: &str, publication: &str) -> Result<(Reader, Writer)> {
        let options = format!("proto_version '1', publication_names '{publication}'");
        let command = format!("START_REPLICATION SLOT \"{slot}\" LOGICAL 0/0 ({options})");
        self.writer.send(|out| frontend::query(&command, out)).await?;
        Ok((self.reader, self.writer))
    }
}

impl Reader {
    /// Whether a whole message has been received.
    pub(crate) fn has_message(&self) -> bool {
        matches!(Header::parse(&self.buffer), Ok(Some(header)) if self.buffer.len() > header.len() as usize)
    }

    /// Returns the next message of the replication stream.
    pub(crate) async fn read_copy_data(&mut self) -> Result<Bytes> {
        match self.read_message().await? {
            Message::CopyData(data) => Ok(data.into_bytes()),
            _ => Err(io::Error::other("the server has ended the stream").into()),
        }
    }

    async fn read_message(&mut self) -> Result<Message> {
        loop {
            match Header::parse(&self.buffer)?.filter(|_| self.has_message()) {
                // Skip CopyBothResponse: it only announces the stream, and `postgres-protocol` cannot parse it.
                Some(header) if header.tag() == b'W' => self.buffer.advance(header.len() as usize + 1),
                Some(_) => match Message::parse(&mut self.buffer)? {
                    Some(Message::ErrorResponse(body)) => return Err(error_from_response(&body)),
                    Some(Message::NoticeResponse(_) | Message::ParameterStatus(_)) | None => {}
                    Some(message) => return Ok(message),
                },
                None => {
                    self.buffer.reserve(READ_RESERVE_BYTES);
                    let read = timeout(READ_TIMEOUT, self.socket.read_buf(&mut self.buffer));
                    if read.await.map_err(io::Error::from)?? == 0 {
                        return Err(io::Error::other("the server has closed it").into());
                    }
                }
            }
        }
    }
}

fn error_from_response(body: &ErrorResponseBody) -> Error {
    let text = |kinds: &[u8]| {
        let fields = body.fields().iterator().map_while(Result::ok).filter(|field| kinds.contains(&field.type_()));
        Vec::from_iter(fields.map(|field| String::from_utf8_lossy(field.value_bytes()).into_owned())).join(": ")
    };
    // Field C is the SQLSTATE. M, D and H are the message, its detail and its hint.
    Error::Postgres { code: text(b"C"), message: text(b"MDH") }
}

impl Writer {
    async fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<()> {
        let mut message = BytesMut::new();
        encode(&mut message)?;
        self.0.write_all(&message).await?;
        Ok(self.0.flush().await?)
    }

    /// Confirms `position`, so that the replication slot advances; 0 confirms nothing. Also requests a keepalive, so
    /// that a silent server can be treated as failed.
    pub(crate) async fn confirm(&mut self, position: Lsn) -> Result<()> {
        let mut status = vec![b'r'];
        // The fields are the written, flushed and applied positions, and a timestamp that PostgreSQL only displays.
        [position, position, position, 0].into_iter().for_each(|field| status.put_u64(field));
        status.push(1);
        self.send(|out| frontend::CopyData::new(&status[..]).map(|data| data.write(out))).await
    }
}

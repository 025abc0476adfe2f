//! Adds a network's delay to loopback, without root and without the kernel's netem.
//!
//! ```text
//! client or node ──► 127.0.0.2:PORT ── half a round trip, each way ──► 127.0.0.1:PORT
//! ```
//!
//! Only data is delayed: TCP's handshakes and acknowledgements are not, and the relay's buffers have no bound.
//! Datagrams pass without delay. Nodes use them only for gossip.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use mio::net::{TcpListener, UdpSocket};

use crate::error::{Context, Result};
use crate::net::poller::Poller;
use crate::net::stream::Stream;
use crate::output::print_note;

/// The address at which the relay listens.
pub const RELAY_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// How often an idle relay looks for new ports.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
/// The ids of ports are their numbers. The ids of streams follow.
const FIRST_STREAM_ID: usize = 1 << 16;

/// A thread that relays connections. It ends when the value is dropped.
#[derive(Debug)]
pub struct Relay {
    new_ports: Sender<Port>,
}

#[derive(Debug)]
struct Port {
    target: SocketAddr,
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Relay {
    /// Starts a relay without ports.
    ///
    /// # Errors
    /// The system's error.
    pub fn start(round_trip: Duration) -> Result<Self> {
        let (new_ports, receiver) = mpsc::channel();
        let forwarder = Forwarder {
            delay: round_trip / 2,
            poller: Poller::new().context(|| "starting the relay".into())?,
            ports: HashMap::new(),
            streams: HashMap::new(),
            next_id: FIRST_STREAM_ID,
            in_transit: VecDeque::new(),
            buffer: vec![0; 64 << 10],
        };

        std::thread::spawn(move || {
            if let Err(error) = forwarder.run(&receiver) {
                print_note(&format!("the relay has failed: {error}"));
            }
        });

        Ok(Self { new_ports })
    }

    /// Returns an address that leads to `target` with the delay.
    ///
    /// # Errors
    /// The port is in use, or the relay has failed.
    pub fn expose(&self, target: SocketAddr) -> Result<SocketAddr> {
        let addr = SocketAddr::from((RELAY_IP, target.port()));
        let step = || format!("relaying {addr}");

        let tcp = TcpListener::bind(addr).context(step)?;
        let udp = UdpSocket::bind(addr).context(step)?;
        self.new_ports.send(Port { target, tcp, udp }).map_err(io::Error::other).context(step)?;

        Ok(addr)
    }
}

struct Segment {
    arrives_at: Instant,
    stream_id: usize,
    /// `None` closes the stream.
    bytes: Option<Vec<u8>>,
}

struct Forwarder {
    delay: Duration,
    poller: Poller,
    ports: HashMap<usize, Port>,
    /// The ids of a connection's two streams differ in the lowest bit.
    streams: HashMap<usize, Stream>,
    next_id: usize,
    /// Ordered by arrival, because the delay is constant.
    in_transit: VecDeque<Segment>,
    buffer: Vec<u8>,
}

impl Forwarder {
    fn run(mut self, new_ports: &Receiver<Port>) -> io::Result<()> {
        loop {
            match new_ports.try_recv() {
                Ok(port) => self.add(port)?,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }

            let deadline = self.in_transit.front().map_or(Instant::now() + IDLE_INTERVAL, |next| next.arrives_at);
            for id in self.poller.wait_until(deadline)? {
                if id < FIRST_STREAM_ID {
                    self.accept(id)?;
                } else if self.receive(id).is_err() {
                    self.close(id);
                }
            }

            while let Some(segment) = self.in_transit.pop_front_if(|next| next.arrives_at <= Instant::now()) {
                self.deliver(segment);
            }
        }
    }

    fn add(&mut self, mut port: Port) -> io::Result<()> {
        let id = port.target.port().into();
        self.poller.watch(&mut port.tcp, id)?;
        self.poller.watch(&mut port.udp, id)?;
        self.ports.insert(id, port);

        Ok(())
    }

    fn accept(&mut self, port_id: usize) -> io::Result<()> {
        let port = &self.ports[&port_id];

        while let Ok(len) = port.udp.recv(&mut self.buffer) {
            // Datagrams may be lost.
            let _ = port.udp.send_to(&self.buffer[..len], port.target);
        }

        while let Ok((socket, _)) = port.tcp.accept() {
            let id = self.next_id;
            self.next_id += 2;

            if let Ok(outgoing) = Stream::connect(port.target, &self.poller, id) {
                self.streams.insert(id, outgoing);
                self.streams.insert(id ^ 1, Stream::new(socket, &self.poller, id ^ 1)?);
            }
        }

        Ok(())
    }

    fn receive(&mut self, id: usize) -> io::Result<()> {
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };

        while let Some(bytes) = stream.read(&mut self.buffer)? {
            let arrives_at = Instant::now() + self.delay;
            self.in_transit.push_back(Segment { arrives_at, stream_id: id ^ 1, bytes: Some(bytes.to_vec()) });
        }

        stream.flush()
    }

    fn deliver(&mut self, segment: Segment) {
        let id = segment.stream_id;
        let (Some(stream), Some(bytes)) = (self.streams.get_mut(&id), segment.bytes) else {
            self.streams.remove(&id);
            return;
        };

        stream.queue(&bytes);
        if stream.flush().is_err() {
            self.close(id);
        }
    }

    fn close(&mut self, id: usize) {
        self.streams.remove(&id);
        self.in_transit.push_back(Segment { arrives_at: Instant::now() + self.delay, stream_id: id ^ 1, bytes: None });
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rondache_test_kit::programs;

    use super::*;

    #[test]
    fn bytes_and_the_end_of_a_stream_arrive_after_half_a_round_trip() {
        if programs::skip_outside_linux("127.0.0.2") {
            return;
        }

        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay::start(Duration::from_millis(20)).unwrap();
        let client = std::net::TcpStream::connect(relay.expose(server.local_addr().unwrap()).unwrap()).unwrap();
        let (mut accepted, _) = server.accept().unwrap();

        let sent_at = Instant::now();
        accepted.write_all(b"hello").unwrap();
        drop(accepted);

        assert_eq!(io::read_to_string(client).unwrap(), "hello");
        assert!(sent_at.elapsed() >= Duration::from_millis(10));
    }
}

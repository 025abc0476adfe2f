//! Valkey as a process.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
    time::Instant,
};

use rondache_test_kit::{TEST_TIMEOUT, ports, programs};

/// A server without persistence, which is killed when the value is dropped.
pub(crate) struct Valkey {
    child: Child,
    pub(crate) addr: SocketAddr,
}

impl Valkey {
    /// Returns when the server accepts connections. `None`: it is not installed, and the test must be skipped.
    pub(crate) fn start() -> Option<Self> {
        let program = programs::find("valkey-server")?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()));
        let child = Command::new(program)
            .args(["--bind", "127.0.0.1", "--port", &addr.port().to_string(), "--save", ""])
            .stdout(Stdio::null())
            .spawn()
            .expect("Valkey starts");
        let mut valkey = Self { child, addr };

        let deadline = Instant::now() + TEST_TIMEOUT;
        while TcpStream::connect(addr).is_err() {
            assert!(matches!(valkey.child.try_wait(), Ok(None)), "Valkey has ended");
            assert!(Instant::now() < deadline, "Valkey does not listen");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        Some(valkey)
    }
}

impl Drop for Valkey {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

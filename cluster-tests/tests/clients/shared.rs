//! One cluster that is shared by all tests which leave its members and settings unchanged.

use std::{
    ops::Deref,
    process::Command,
    sync::{Arc, Weak},
};

use parking_lot::{Mutex, MutexGuard};
use redis::{Client, Connection};
use rondache_test_kit::{process::ClusterProcess, programs};

/// The running cluster. It ends when no test uses it or waits for it.
static SHARED_CLUSTER: Mutex<Weak<ClusterProcess>> = Mutex::new(Weak::new());
/// Only one test at a time may use the cluster, because tests count and flush all keys.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());

/// Three nodes, borrowed for one test.
pub(crate) struct SharedClusterGuard {
    _turn: MutexGuard<'static, ()>,
    cluster: Arc<ClusterProcess>,
}

/// Borrows the empty cluster.
pub(crate) fn lock_empty_cluster() -> SharedClusterGuard {
    let cluster = {
        let mut running = SHARED_CLUSTER.lock();
        running.upgrade().unwrap_or_else(|| {
            let started = Arc::new(start_new_cluster());
            *running = Arc::downgrade(&started);
            started
        })
    };
    let turn = CLUSTER_LOCK.lock();
    redis::cmd("FLUSHALL").exec(&mut cluster.nodes[0].connect()).expect("FLUSHALL");
    SharedClusterGuard { _turn: turn, cluster }
}

/// Three nodes for a test that changes the cluster.
pub(crate) fn start_new_cluster() -> ClusterProcess {
    ClusterProcess::start(3, &["--ttl-jitter", "0"])
}

impl Deref for SharedClusterGuard {
    type Target = ClusterProcess;

    fn deref(&self) -> &ClusterProcess {
        &self.cluster
    }
}

/// A connection to an address.
pub(crate) fn connect_to(addr: &str, protocol: &str) -> Connection {
    let client = Client::open(format!("redis://{addr}/?protocol={protocol}")).expect("a well-formed address");
    client.get_connection().unwrap_or_else(|error| panic!("{addr}: {error}"))
}

/// Runs a Python script, with the nodes' main ports as its arguments. It must succeed.
pub(crate) fn run_python_script(module: &str, script: &str, cluster: &ClusterProcess, more: &[&str]) {
    let Some(python) = programs::python_with(module) else { return };
    let ports = cluster.nodes.iter().map(|node| node.port().to_string());
    let mut command = Command::new(python);
    command.arg("-").args(more).args(ports);
    let output = programs::run(&mut command, script.as_bytes());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

//! Planned stops, as clients and operators see them.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use rondache_test_kit::{
    ports::{self, ADMIN_OFFSET},
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    programs,
    wire::Wire,
};

use super::{KillOnDrop, count_existing_keys, fill, run_doctor};

fn wait_healthy(node: &mut NodeProcess) {
    node.wait_until("is healthy", |node| matches!(node.admin_get("/healthz"), Ok((200, _))));
}

/// Repeats a request, with pauses, while `act` runs. Returns the replies that were not OK, and the longest time of a request.
fn repeat_request_during(
    pause: Duration,
    mut ask: impl FnMut() -> String + Send,
    act: impl FnOnce(),
) -> (Vec<String>, Duration) {
    /// Ends the requests also if `act` panics.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut errors = Vec::new();
            let mut slowest = Duration::ZERO;
            while !is_over.load(Relaxed) {
                let began = Instant::now();
                errors.extend(Some(ask()).filter(|reply| !reply.starts_with("+OK")));
                slowest = slowest.max(began.elapsed());
                thread::sleep(pause);
            }
            (errors, slowest)
        });

        let stop = StopOnDrop(&is_over);
        act();
        drop(stop);
        client.join().expect("the client does not panic")
    })
}

#[test]
fn rolling_restart_behind_haproxy_fails_no_request() {
    let Some(haproxy) = programs::find("haproxy") else { return };
    let mut cluster = ClusterProcess::start(3, &[]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..1000, 10);

    let front = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()));
    let mut config = format!(
        "listen cache\n bind {front}\n mode tcp\n timeout connect 1s\n timeout client 9s\n timeout server 9s\n \
         option httpchk GET /readyz\n"
    );
    for node in &cluster.nodes {
        let addr = node.addr();
        let admin = node.port() + ADMIN_OFFSET;
        config += &format!(" server n{admin} {addr} check port {admin} rise 1\n");
    }

    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, config).expect("a writable file");
    let _proxy = KillOnDrop(Command::new(haproxy).arg("-f").arg(file.path()).spawn().expect("HAProxy starts"));
    cluster.nodes[0].wait_until("has a balancer", |_| TcpStream::connect(front).is_ok());

    let ask = || Wire::connect(front).try_query_line("SET other value").unwrap_or_else(|error| error.to_string());
    let (errors, _) = repeat_request_during(Duration::from_millis(400), ask, || {
        for at in 0..3 {
            cluster.nodes[at].terminate();
            assert!(cluster.nodes[at].wait().success());
            cluster.restart(at);
            cluster.nodes[at].wait_ready();
            wait_healthy(&mut cluster.nodes[at]);
        }
    });
    assert_eq!((errors, count_existing_keys(&cluster.nodes[0], 0..1000)), (Vec::new(), Some(1000)));
}

#[test]
fn planned_stops_refuse_no_write_to_a_large_whole_database() {
    let mut cluster = ClusterProcess::start(3, &["--write-acks", "1"]);
    let entry = cluster.add_with(&["--weight", "0"]).addr();
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let mut wire = Wire::connect(entry);
    assert_eq!(wire.query_text("SELECT 8"), "OK");
    fill(&mut wire, 0..1_000_000, 10);

    let (errors, slowest) = repeat_request_during(
        Duration::from_millis(5),
        || wire.query_line("SET other value"),
        || {
            // Restart two of the three nodes: at least one of them owns or replicates the database.
            for at in 0..2 {
                cluster.nodes[at].terminate();
                assert!(cluster.nodes[at].wait().success());
                cluster.restart(at);
                cluster.nodes[at].wait_ready();
                wait_healthy(&mut cluster.nodes[at]);
            }
        },
    );

    assert!(errors.is_empty() && slowest < Duration::from_secs(2), "{slowest:?}: {errors:?}");
    assert_eq!(wire.query_text("DBSIZE"), "1000001");
}

#[test]
fn calm_cluster_has_no_lag_and_no_problem_after_a_leave_and_a_death() {
    let mut cluster = ClusterProcess::start(5, &[]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..10_000, 10);
    wait_until_slot_tables_agree(&mut cluster.nodes);

    cluster.nodes[4].terminate();
    assert!(cluster.nodes[4].wait().success());
    cluster.nodes[3].kill();
    wait_until_slot_tables_agree(&mut cluster.nodes[..3]);

    let dead = cluster.nodes[3].addr();
    let calm_since = Instant::now();
    let node = &mut cluster.nodes[0];
    assert_eq!(count_existing_keys(node, 0..10_000), Some(10_000), "a leave ends only when its replicas are replaced");
    assert!(run_doctor(node).1.contains("rondache forget"));
    assert_eq!(node.connect_raw().query_text(&format!("RONDACHE FORGET {dead}")), "1");

    node.wait_until("has been calm for a while", |_| calm_since.elapsed() > Duration::from_secs(4));
    let status = node.status();
    let mut lags = status["members"].as_array().into_iter().flatten().filter_map(|member| member["lag_ms"].as_u64());
    assert!(lags.all(|ms| ms < 2000), "{status}");

    let mut reports = BTreeSet::new();
    node.wait_until("has no problem", |node| {
        let (is_well, report) = run_doctor(node);
        if reports.insert(report.clone()) {
            eprintln!("{report}");
        }
        is_well
    });
}

#[test]
fn node_can_leave_its_keys_to_one_without_a_weight() {
    let mut cluster = ClusterProcess::start(1, &[]);
    cluster.add_with(&["--weight", "0"]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    fill(&mut cluster.nodes[0].connect_raw(), 0..100, 10);
    assert!(run_doctor(&cluster.nodes[0]).1.contains("too few members have a weight"));
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].wait().success());
    assert_eq!(count_existing_keys(&cluster.nodes[1], 0..100), Some(100));
}

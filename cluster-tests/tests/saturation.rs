//! Load that saturates all CPUs must not cause false suspicions. This test runs alone, because it would
//! delay any other test.

use std::time::Duration;

use rondache_cluster_tests::scenario::saturation;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/ignored alone"]
async fn saturated_processors_cause_no_false_suspicion() {
    let report = saturation::run(Duration::from_secs(10)).await.expect("every node serves");
    assert!(report.busy_percent > 90.0, "the load is too small to show anything: {report}");
    assert_eq!(
        (report.clients.errors, report.suspicion_counters.takeovers, report.suspicion_counters.epochs),
        (0, 0, 0),
        "{report}"
    );
}

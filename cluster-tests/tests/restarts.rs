//! A rolling restart must cause no error for the clients of the other nodes. A restart of all nodes must result in the
//! same cluster.

use rondache_cluster_tests::scenario::{blackout, restart};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_under_load_causes_no_error_and_loses_no_key() {
    let plan = restart::Plan { keys: 5_000, clients: 4, answers: 2_000 };
    let report = restart::run(&plan).await.expect("those that stay serve");
    assert_eq!((report.seen.error_count(), report.keys_lost), (0, 0), "{report}");
    assert!(report.seen.wrong.is_empty() && report.differences.is_empty(), "{report}");
}

#[test]
fn killed_nodes_form_the_same_cluster_again_in_any_order() {
    let report = blackout::run();
    assert!(report.0.iter().all(|restart| restart.is_same), "{report}");
}

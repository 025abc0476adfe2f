//! redis-py: the plain client with every node, and the cluster client.

use super::shared::{self, run_python_script};

/// The scripts are compiled in, so that the tests do not depend on the path of the sources.
const PLAIN_CLIENT_SCRIPT: &str = include_str!("redis_py_plain.py");
const CLUSTER_CLIENT_SCRIPT: &str = include_str!("redis_py_cluster.py");
const LOCK_SCRIPT: &str = include_str!("redis_py_lock.py");
const FRAMEWORKS_SCRIPT: &str = include_str!("python_frameworks.py");

#[test]
fn redis_py_works_through_any_node_as_with_a_single_server() {
    run_python_script("redis", PLAIN_CLIENT_SCRIPT, &shared::lock_empty_cluster(), &["2"]);
}

#[test]
fn redis_py_works_through_any_node_in_resp3() {
    run_python_script("redis", PLAIN_CLIENT_SCRIPT, &shared::lock_empty_cluster(), &["3"]);
}

#[test]
fn its_cluster_client_works_from_any_seed() {
    let cluster = shared::lock_empty_cluster();
    run_python_script("redis", CLUSTER_CLIENT_SCRIPT, &cluster, &["2"]);
    run_python_script("redis", CLUSTER_CLIENT_SCRIPT, &cluster, &["3"]);
}

#[test]
fn its_locks_and_scripts_work_through_any_node() {
    run_python_script("redis", LOCK_SCRIPT, &shared::lock_empty_cluster(), &[]);
}

#[test]
fn python_frameworks_work_through_any_node() {
    run_python_script("django_redis", FRAMEWORKS_SCRIPT, &shared::lock_empty_cluster(), &[]);
}

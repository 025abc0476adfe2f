//! Frameworks that were written for a single Redis. `docs/applications.md` is derived from these tests.
//!
//! Each has a small application beside this file, which takes the server from `REDIS_URL`. The application of a job
//! queue starts a worker. While jobs are running, it prints `midway` and waits for a line, so that a node can be killed.
//!
//! `TEST_FRAMEWORK=celery` selects applications by a part of their path. `tests/clients/mod.rs` explains the other
//! variables.

use std::{
    env,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
};

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, binary},
    programs,
};

const SPREAD_DB: u8 = 0;
const WHOLE_DB: u8 = 8;

/// The time after which an application and its workers are ended.
const TIMEOUT: &str = "150s";

struct Application {
    path: &'static str,
    /// For a job queue: the key that holds the waiting jobs.
    queue_key: Option<&'static str>,
    /// Whether one of its scripts or commands uses keys of several slots.
    needs_whole_db: bool,
    /// The name by which a cluster's refusal calls it.
    known_as: Option<&'static str>,
}

const APPLICATIONS: &[Application] = &[
    Application::new("python/redis_py_app.py"),
    Application::new("python/django_app.py"),
    Application::new("python/flask_app.py"),
    Application::new("python/aiocache_app.py"),
    Application::new("python/cashews_app.py"),
    Application::new("python/revoked_tokens_app.py"),
    Application::new("python/celery_app.py").with_queue_key("celery").needing_whole_db().known_as("Celery"),
    Application::new("python/rq_app.py").with_queue_key("rq:queue:default").needing_whole_db().known_as("RQ"),
    Application::new("python/arq_app.py").with_queue_key("arq:queue"),
    Application::new("python/huey_app.py").with_queue_key("huey.redis.jobs"),
    Application::new("python/dramatiq_app.py").with_queue_key("dramatiq:default").needing_whole_db(),
    Application::new("node/clients.js"),
    Application::new("node/keyv.js"),
    Application::new("node/rate_limiter.js"),
    Application::new("node/redlock.js"),
    Application::new("node/connect_redis.js"),
    Application::new("node/socket_io.js"),
    Application::new("node/bullmq.js").with_queue_key("bull:jobs:wait").needing_whole_db().known_as("BullMQ"),
    Application::new("node/bee_queue.js").with_queue_key("bq:jobs:waiting").needing_whole_db(),
    Application::new("sidekiq_app.rb").with_queue_key("queue:default"),
    Application::new("sessions.php"),
    Application::new("symfony_cache.php"),
];

impl Application {
    const fn new(path: &'static str) -> Self {
        Self { path, queue_key: None, needs_whole_db: false, known_as: None }
    }

    const fn with_queue_key(self, key: &'static str) -> Self {
        Self { queue_key: Some(key), ..self }
    }

    const fn needing_whole_db(self) -> Self {
        Self { needs_whole_db: true, ..self }
    }

    const fn known_as(self, name: &'static str) -> Self {
        Self { known_as: Some(name), ..self }
    }

    /// Whether the application's error output says what to do.
    fn is_advised_in(&self, errors: &str) -> bool {
        let is_named = self.known_as.is_none_or(|name| errors.contains(&format!("This looks like {name}")));
        is_named && errors.contains("whole database")
    }

    /// The command that runs the application. `None`: its language or its packages are not installed.
    fn command(&self) -> Option<Command> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frameworks").join(self.path);
        let variable = |name| env::var_os(name).map(Into::into).or_else(|| programs::skip_for_missing(name));
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", TIMEOUT]).current_dir(path.parent().expect("a folder"));
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("py") => command.arg(variable("TEST_PYTHON")?).env("PYTHONDONTWRITEBYTECODE", "1"),
            Some("js") => command.arg(programs::find("node")?).env("NODE_PATH", variable("TEST_NODE_MODULES")?),
            Some("rb") => command.arg(programs::find("sidekiq").and(programs::find("ruby"))?),
            _ => command.arg(programs::find("php")?),
        };
        command.arg(path);
        Some(command)
    }

    /// Runs the application on an empty database. An error contains its error output. `None`: it was skipped.
    fn run(&self, url: &str, variables: &[(&str, &str)], mut midway: impl FnMut()) -> Option<Result<(), String>> {
        let mut command = self.command()?;
        send(url, &redis::cmd("FLUSHALL"));

        let errors = tempfile::NamedTempFile::new().expect("a temporary file");
        command.env("REDIS_URL", url).envs(variables.iter().copied()).stderr(errors.reopen().expect("the file exists"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");

        let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
        for _ in lines.map_while(Result::ok).filter(|line| line == "midway") {
            midway();
            // Ignore a failed write: if the application has died meanwhile, its exit status shows that.
            let _ = writeln!(child.stdin.as_mut().expect("its input is a pipe"));
        }

        let status = child.wait().expect("it ends");
        eprintln!("{} with {url}: {status}", self.path);
        let errors = std::fs::read_to_string(errors).unwrap_or_default();
        Some(if status.success() { Ok(()) } else { Err(format!("{} with {url}: {status}\n{errors}", self.path)) })
    }
}

fn url(node: &NodeProcess, db: u8) -> String {
    format!("redis://{}/{db}", node.addr())
}

fn send(url: &str, command: &redis::Cmd) {
    command.exec(&mut redis::Client::open(url).expect("a well-formed URL")).expect("the node serves");
}

/// Calls `check` with each selected application, and reports all failures together.
fn check_each_application(check: impl FnMut(&'static Application) -> Option<Result<(), String>>) {
    let wanted = env::var("TEST_FRAMEWORK").unwrap_or_default();
    let selected = APPLICATIONS.iter().filter(|application| application.path.contains(&wanted));
    let failures: Vec<String> = selected.filter_map(check).filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns the position of the node that owns a key. The cluster must be empty.
fn owner_of(cluster: &ClusterProcess, db: u8, key: &str) -> usize {
    send(&url(&cluster.nodes[0], db), &redis::Cmd::set(key, ""));
    let has_key = |node: &NodeProcess| node.admin_get("/metrics").expect("metrics").1.contains("\nrondache_keys 1\n");
    cluster.nodes.iter().position(has_key).expect("a node owns the key")
}

#[test]
fn frameworks_work_spread_over_three_nodes_or_ask_for_a_whole_database() {
    let cluster = ClusterProcess::start(3, &[]);
    let [entry, other] = [1, 2].map(|node| url(&cluster.nodes[node], SPREAD_DB));
    check_each_application(|application| {
        Some(match application.run(&entry, &[("REDIS_OTHER_URL", &other)], || ())? {
            Ok(()) if application.needs_whole_db => Err(format!("{} needs no whole database", application.path)),
            Err(errors) if application.needs_whole_db && application.is_advised_in(&errors) => Ok(()),
            result => result,
        })
    });

    // The queues for Node.js also work with a hash tag in their prefix.
    check_each_application(|application| {
        let has_prefix = application.needs_whole_db && application.path.starts_with("node/");
        has_prefix.then(|| application.run(&entry, &[("QUEUE_PREFIX", "{jobs}")], || ()))?
    });
}

#[test]
fn frameworks_work_in_a_whole_database_through_another_node() {
    let cluster = ClusterProcess::start(3, &[]);
    let entry = &cluster.nodes[(owner_of(&cluster, WHOLE_DB, "key") + 1) % 3];
    check_each_application(|application| application.run(&url(entry, WHOLE_DB), &[], || ()));
}

#[test]
fn frameworks_work_on_one_node() {
    let cluster = ClusterProcess::start(1, &[]);
    let [spread, whole] = [SPREAD_DB, WHOLE_DB].map(|db| url(&cluster.nodes[0], db));

    check_each_application(|application| application.run(&spread, &[], || ()));
    check_each_application(|application| application.needs_whole_db.then(|| application.run(&whole, &[], || ()))?);
}

#[test]
fn locks_counters_renewals_and_tags_stay_exact_when_all_keys_get_jitter() {
    let node = NodeProcess::start_standalone(&["--ttl-jitter-keys", "all"]);
    for path in ["python/exact_ttls_app.py", "node/redlock.js", "node/rate_limiter.js", "python/cashews_app.py"] {
        let Some(result) = Application::new(path).run(&url(&node, SPREAD_DB), &[], || ()) else { return };
        // Only the last one stores cached values. It checks that their tags outlive them.
        let is_exact = node.connect_raw().query_text("INFO stats").contains("ttls_jittered:0\r");
        assert_eq!((result, is_exact), (Ok(()), !path.contains("cashews")), "{path}");
    }
}

fn check_queues_survive_owner_death(db: u8) {
    check_each_application(|application| {
        let key = application.queue_key.filter(|_| db == WHOLE_DB || !application.needs_whole_db)?;
        let mut cluster = ClusterProcess::start(3, &["--write-acks", "1"]);
        let owner = owner_of(&cluster, db, key);
        let result = application.run(&url(&cluster.nodes[(owner + 1) % 3], db), &[], || cluster.nodes[owner].kill())?;
        assert!(result.is_err() || !cluster.nodes[owner].is_running(), "{} has no midway", application.path);
        Some(result)
    });
}

#[test]
fn spread_queues_lose_no_job_when_their_owner_is_killed() {
    check_queues_survive_owner_death(SPREAD_DB);
}

#[test]
fn queues_in_a_whole_database_lose_no_job_when_its_owner_is_killed() {
    check_queues_survive_owner_death(WHOLE_DB);
}

#[test]
fn celery_on_one_node_is_told_what_to_do_and_goes_on_with_three() {
    let celery = Application::new("python/celery_app.py");
    let mut cluster = ClusterProcess::start(1, &[]);
    let node = &mut cluster.nodes[0];
    let Some(result) = celery.run(&url(node, SPREAD_DB), &[], || ()) else { return };
    assert_eq!(result, Ok(()));

    let doctor = |node: &NodeProcess| {
        let output = programs::run(Command::new(binary()).args(["doctor", "--node", &node.addr().to_string()]), b"");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    node.wait_until("names the remedy", |node| doctor(node).contains("--whole-databases 0,8-15"));

    let keys = node.connect_raw().query_text("DBSIZE");
    node.terminate();
    node.wait();
    node.start_again(&["--whole-databases=0,8-15".to_owned()]);
    node.wait_ready();
    assert!(doctor(node).contains("Can I add a node? Yes"));

    (0..2).for_each(|_| _ = cluster.add());
    cluster.wait_settled(3);
    let results = cluster.nodes[2].connect_raw().query_text("EVAL return(#redis.call('KEYS','celery-task-meta-*')) 0");
    assert!(results.parse::<u32>().is_ok_and(|results| results > 40), "{results} of {keys} keys");
    assert_eq!(celery.run(&url(&cluster.nodes[2], SPREAD_DB), &[], || ()), Some(Ok(())));
}

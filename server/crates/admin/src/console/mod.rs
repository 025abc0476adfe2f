//! The console: the files of `server/crates/admin/console/`, and the JSON that they fetch. It only reads.

pub(crate) mod history;
mod login;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{RawQuery, State},
    http::{HeaderValue, StatusCode, header},
    middleware,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use rondache_advice::{Advice, AdvisedCommand, Severity};
use rondache_config::tls::ClientCertPolicy;
use rondache_node::{
    Node,
    state::survey::{GatheredDetails, may_read, may_run},
};
use rondache_protocol::slot::SLOTS;
use rondache_status::{
    ClusterStatus, MemberState, MemberStatus,
    problems::{self, Problem},
    survey::RuleCounts,
};
use rondache_store::DATABASES;
use rondache_system::clock;
use serde_json::{Value, json};

use self::{
    history::History,
    login::{Logins, RequestUser},
};

/// The path, the content type and the text of each file.
macro_rules! files {
    ($($kind:literal: $($name:literal)+;)+) => {
        [$($((concat!("/console/", $name), $kind, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/console/", $name))),)+)+]
    };
}

const STATIC_FILES: &[(&str, &str, &str)] = &files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "console.css" "vendor/uPlot.min.css";
    "text/javascript; charset=utf-8": "main.js" "dom.js" "charts.js" "overview.js" "ring.js" "size.js" "keys.js" "vendor/uPlot.iife.min.js";
    "image/svg+xml": "icon.svg";
    "text/plain; charset=utf-8": "vendor/LICENSE";
};

/// Security headers. The page may load and run only its own files, so a key's name cannot inject a script.
const SECURITY_HEADERS: [(header::HeaderName, &str); 3] = [
    (header::CONTENT_SECURITY_POLICY, "default-src 'self'; frame-ancestors 'none'"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
];

/// How often to check whether the other members have answered the request for their details.
const MEMBER_DETAILS_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The largest number of rows in the console's tables of hot keys and of slow commands.
const TABLE_ROWS_MAX: usize = 20;

struct Console {
    node: Arc<Node>,
    history: Arc<History>,
    logins: Logins,
}

/// The response to a request that is not served.
struct ErrorResponse(StatusCode, &'static str);

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}

/// The console's routes. Each request must have its peer's address as an extension.
pub(crate) fn router(node: Arc<Node>, history: Arc<History>) -> Router {
    let api = Router::new()
        .route("/api/session", post(login::log_in).delete(login::log_out))
        .route("/api/overview", get(serve_overview))
        .route("/api/advice", get(serve_advice))
        .route("/api/keys", get(serve_key_statistics))
        .route("/api/key", get(serve_key_lookup));

    let with_file = |router: Router<_>, &(path, kind, text): &(&'static str, &'static str, &'static str)| {
        let path = if path.ends_with("index.html") { "/" } else { path };
        router.route(path, get(move || async move { ([(header::CONTENT_TYPE, kind)], text) }))
    };
    let secure = async |mut response: Response| {
        response.headers_mut().extend(SECURITY_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    };

    let console = Arc::new(Console { node, history, logins: Logins::default() });
    STATIC_FILES.iter().fold(api, with_file).layer(middleware::map_response(secure)).with_state(console)
}

async fn gather_member_details(node: &Node) -> GatheredDetails {
    loop {
        match node.poll_member_details() {
            Some(gathered) => return gathered,
            None => tokio::time::sleep(MEMBER_DETAILS_POLL_INTERVAL).await,
        }
    }
}

/// Capitalises a clause and adds a full stop. A member's name at the start keeps its case.
fn as_sentence(clause: &str) -> String {
    let starts = [("this ", "This "), ("the ", "The "), ("slots ", "Slots "), ("replicas ", "Replicas ")];
    let capital = starts.iter().find_map(|(start, capital)| Some(format!("{capital}{}.", clause.strip_prefix(start)?)));
    capital.unwrap_or_else(|| format!("{clause}."))
}

/// Whether the cluster has a quorum and no suspect or dead member, so that any trouble comes from a join or a leave.
fn has_quorum_and_no_failed_member(status: &ClusterStatus) -> bool {
    let is_well = |member: &MemberStatus| !matches!(member.state, MemberState::Suspect | MemberState::Dead);
    status.has_majority && !status.is_searching_for_cluster() && status.members.iter().all(is_well)
}

fn health_summary(status: &ClusterStatus, problems: usize) -> (Severity, String) {
    let dead = status.members.iter().filter(|member| member.state == MemberState::Dead).count();
    let live = status.members.iter().filter(|member| !member.state.is_gone()).count();
    let is_serving =
        status.has_majority && !status.is_searching_for_cluster() && status.slots_served() == u32::from(SLOTS);

    let replicas = status.replicas.min(live.saturating_sub(1));
    let well = match (live, replicas) {
        (1, _) => "One node serves all keys, without a replica".to_owned(),
        (_, 0) => format!("All {live} nodes are up, without replicas"),
        (_, 1) => format!("All {live} nodes are up, and every key has a replica"),
        _ => format!("All {live} nodes are up, and every key has {replicas} replicas"),
    };

    match status.unhealthy_reason() {
        Some(trouble) if !is_serving => (Severity::Bad, as_sentence(&trouble)),
        trouble if dead > 0 => {
            let rest = trouble.map_or("the others serve all keys".to_owned(), |trouble| {
                format!("all keys are served, but {trouble}")
            });
            (
                Severity::Warn,
                format!("{dead} of {} nodes {} down; {rest}.", dead + live, if dead == 1 { "is" } else { "are" }),
            )
        }
        Some(_) if has_quorum_and_no_failed_member(status) && problems == 0 => {
            (Severity::Ok, "All keys are served while slots move to their places.".to_owned())
        }
        Some(trouble) => (Severity::Warn, format!("All keys are served, but {trouble}.")),
        None if problems == 1 => (Severity::Warn, format!("{well}, but there is a problem.")),
        None if problems > 1 => (Severity::Warn, format!("{well}, but there are {problems} problems.")),
        None => (Severity::Ok, format!("{well}.")),
    }
}

/// The problems that `rondache doctor` reports, except its checks of the members' ports.
fn problems_of(status: &ClusterStatus, gathered: &GatheredDetails) -> Vec<Value> {
    let mut found = BTreeMap::<Problem, Vec<&str>>::from_iter(
        problems::diagnose_cluster(status).into_iter().map(|it| (it, Vec::new())),
    );

    // Hide the problem that a planned join or leave causes. The health summary already mentions it.
    let passing = status.unhealthy_reason().filter(|_| has_quorum_and_no_failed_member(status));
    found.retain(|problem, _| Some(&problem.what) != passing.as_ref());

    for member in &gathered.members {
        member.problems.iter().for_each(|problem| found.entry(problem.clone()).or_default().push(&member.name));
    }

    found
        .iter()
        .map(|(it, members)| json!({ "members": members, "what": it.what, "remedy": it.remedy, "command": it.command }))
        .collect()
}

async fn serve_overview(State(console): State<Arc<Console>>, visitor: RequestUser) -> Json<Value> {
    let node = &console.node;
    let history = &console.history;
    let gathered = gather_member_details(node).await;
    let status = node.cluster_status_with_own_stats(node.count_keys().owned);
    let Advice { forecast, invalidators, .. } = node.advise(&gathered, &visitor.user);
    let problems = problems_of(&status, &gathered);
    let (level, sentence) = health_summary(&status, problems.len());

    let members = status.members.iter().zip(0..).map(|(member, place)| {
        json!({
            "name": member.name, "address": member.addrs.client, "admin": member.addrs.admin, "zone": member.zone,
            "state": member.state, "is_me": place == status.myself, "slots_owned": member.slots_owned,
            "slots_planned": member.slots_planned, "slots_copied": member.slots_copied, "keys": member.keys,
            "memory_bytes": member.memory_bytes, "memory_bytes_max": member.memory_bytes_max, "lag_ms": member.lag_ms,
        })
    });
    let moving = Some(status.rebalancing).filter(|moving| moving.slots_left > 0).map(|moving| {
        json!({ "slots_left": moving.slots_left, "slots_done": moving.slots_done, "seconds_left": moving.seconds_left() })
    });

    let mut overview = json!({
        "now_ms": clock::unix_time(), "version": env!("CARGO_PKG_VERSION"), "node": status.me().map(|me| &me.name),
        "cluster_name": status.cluster_name, "user": visitor.has_logged_in.then(|| &**visitor.user.name()),
        "replicas": status.replicas, "health": { "level": level, "sentence": sentence }, "problems": problems,
        "growth": status.growth, "invalidators": invalidators, "notes": node.evictions(&visitor.user).hints(),
        "members": Vec::from_iter(members), "moving": moving,
        "history": *history.points.lock(), "events": *history.events.lock(), "forecast": forecast,
    });
    write_command_lines(&mut overview, &target_flags(node, &visitor));
    Json(overview)
}

async fn serve_advice(State(console): State<Arc<Console>>, visitor: RequestUser) -> Json<Value> {
    let mut advice = json!(console.node.advise(&gather_member_details(&console.node).await, &visitor.user));
    write_command_lines(&mut advice, &target_flags(&console.node, &visitor));
    Json(advice)
}

/// The flags with which a tool reaches this node as the visitor. Files are those on the node's machine.
fn target_flags(node: &Node, visitor: &RequestUser) -> Vec<String> {
    let status = node.cluster_status();
    let settings = node.settings.load();
    let Some(me) = status.me() else { return Vec::new() };
    let addr = me.named(me.addrs.client).to_string();
    let user = visitor.user.name();
    let tls = &settings.tls;

    let mut flags = vec!["--node", &addr];
    if me.addrs.for_clients(false).is_none() {
        flags.extend([
            "--tls",
            "--cacert",
            if tls.ca_cert_file.is_empty() { &tls.cert_file } else { &tls.ca_cert_file },
        ]);
        if tls.client_certificates == ClientCertPolicy::Required {
            flags.extend(["--cert", &tls.cert_file, "--key", &tls.key_file]);
        }
    }
    if visitor.has_logged_in {
        flags.extend(["--user", user, "--askpass"]);
    }

    flags.into_iter().map(str::to_owned).collect()
}

/// Replaces each advised command in a report by its line for a shell.
fn write_command_lines(report: &mut Value, target: &[String]) {
    if let Some(field) = report.get_mut("command") {
        *field = json!(serde_json::from_value(field.take()).ok().map(|command: AdvisedCommand| command.line(target)));
    }
    match report {
        Value::Array(parts) => parts.iter_mut().for_each(|part| write_command_lines(part, target)),
        Value::Object(parts) => parts.values_mut().for_each(|part| write_command_lines(part, target)),
        _ => {}
    }
}

async fn serve_key_statistics(
    State(console): State<Arc<Console>>,
    RequestUser { user, .. }: RequestUser,
) -> Json<Value> {
    let gathered = gather_member_details(&console.node).await;
    let advice = console.node.advise(&gathered, &user);

    let mut hides_names = advice.hidden_families > 0;
    let mut may_see = |db, name: &[u8]| {
        let may = may_read(&user, db, name);
        hides_names |= !may;
        may
    };

    let mut hot = BTreeMap::<_, u64>::new();
    let mut rules = BTreeMap::<&str, RuleCounts>::new();
    let mut slow = Vec::new();
    for member in &gathered.members {
        for key in member.hot_keys.iter().filter(|key| may_see(Some(key.db), &key.name)) {
            *hot.entry((key.db, &key.name)).or_default() += key.reads_per_s;
        }
        for rule in member.rules.iter().filter(|rule| may_see(None, format!("{}*", rule.prefix).as_bytes())) {
            rules.entry(&rule.prefix).or_default().add(rule);
        }
        slow.extend(member.slow.iter().map(|command| (command, &member.name)));
    }

    if !may_run(&user, "shield", "list") {
        rules.clear();
    }
    slow.truncate(if may_run(&user, "slowlog", "get") { usize::MAX } else { 0 });

    let mut hot = Vec::from_iter(hot);
    hot.sort_by_key(|(_, reads_per_s)| std::cmp::Reverse(*reads_per_s));
    slow.sort_by_key(|(command, _)| std::cmp::Reverse(command.time));

    let hot = hot.into_iter().take(TABLE_ROWS_MAX).map(|((db, name), reads_per_s)| {
        json!({ "db": db, "name": String::from_utf8_lossy(name), "reads_per_s": reads_per_s })
    });
    let slow = Vec::from_iter(slow.into_iter().take(TABLE_ROWS_MAX).map(|(slow, member)| {
        let key = slow.key.as_deref().filter(|key| may_see(None, key)).map(String::from_utf8_lossy);
        json!({ "at_ms": slow.time, "member": member, "duration_us": slow.duration_us, "command": slow.command, "key": key })
    }));

    Json(json!({
        "families": advice.families, "hidden_families": advice.hidden_families, "hot_keys": Vec::from_iter(hot),
        "rules": Vec::from_iter(rules.into_values()), "slow": slow, "hides_names": hides_names, "silent_members": gathered.silent,
    }))
}

async fn serve_key_lookup(
    State(console): State<Arc<Console>>,
    visitor: RequestUser,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, ErrorResponse> {
    let node = &console.node;
    let query = query.unwrap_or_default().replace('+', " ");
    let field = |name| query.split('&').find_map(|pair| pair.strip_prefix(name));
    let db = field("db=").map_or(Some(0), |db| db.parse().ok()).filter(|db| *db < DATABASES);
    let db = db.ok_or(ErrorResponse(StatusCode::BAD_REQUEST, "The database must be a number from 0 to 15."))?;
    let name = field("name=").ok_or(ErrorResponse(StatusCode::BAD_REQUEST, "The key's name is missing."))?;
    let name: Vec<u8> = percent_encoding::percent_decode_str(name).collect();

    if !may_read(&visitor.user, Some(db), &name) {
        return Err(ErrorResponse(StatusCode::FORBIDDEN, "This user may not read that key."));
    }

    let found = node
        .fetch_key_facts(db, &name)
        .await
        .map_err(|reason| ErrorResponse(StatusCode::SERVICE_UNAVAILABLE, reason))?;

    let status = node.cluster_status();
    let settings = node.settings.load();
    let slot = node.store.key(db, &name).slot;
    let range = status.ranges.iter().find(|range| range.last >= slot);
    let name_of = |place: &u16| status.member(*place).map(|member| &member.name);
    Ok(Json(json!({
        "name": String::from_utf8_lossy(&name), "db": db, "slot": slot,
        "owner": range.and_then(|range| name_of(&range.owner?)),
        "replicas": Vec::from_iter(range.into_iter().flat_map(|range| &range.replicas).filter_map(name_of)),
        "exists": found.is_some(), "type": found.as_ref().map(|key| &key.kind),
        "ttl_ms": found.as_ref().and_then(|key| key.ttl_ms), "bytes": found.as_ref().map(|key| key.bytes),
        "rule": settings.shield.applying_rule(db, &name).map(|rule| String::from_utf8_lossy(&rule.prefix)),
    })))
}

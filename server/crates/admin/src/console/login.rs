//! The console's login, with the cluster's users. The console requires a login whenever the client port does.
//!
//! A login gives a random token, which the page sends in a header. No cookie is set, so another site cannot use it.
//! Each request checks the user again: a token becomes invalid when its password or its user is removed. Scripts may
//! send the password itself.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Extension, Json,
    extract::{FromRequestParts, State},
    http::{HeaderMap, StatusCode, header, request::Parts},
};
use base64ct::{Base64, Encoding};
use parking_lot::Mutex;
use rondache_acl::user::{DEFAULT_USER, PasswordHash, User};
use rondache_node::Node;
use rondache_system::secret::secure_random_u64;
use serde_json::{Value, json};

use super::{Console, ErrorResponse};

const TOKEN_LIFETIME: Duration = Duration::from_hours(12);
/// The largest number of sessions per user. A further login ends the user's oldest session.
const TOKENS_PER_USER_MAX: usize = 32;

const NEEDS_LOGIN: ErrorResponse = ErrorResponse(StatusCode::UNAUTHORIZED, "Log in first.");
const WRONG_PASSWORD: ErrorResponse = ErrorResponse(StatusCode::UNAUTHORIZED, "The user or the password is wrong.");

/// The logins at this node, the oldest first.
#[derive(Default)]
pub(super) struct Logins(Mutex<VecDeque<Login>>);

struct Login {
    token: PasswordHash,
    user: Arc<str>,
    password: PasswordHash,
    since: Instant,
}

/// The user of a request.
pub(super) struct RequestUser {
    pub(super) user: Arc<User>,
    /// `false`: the request runs as the default user, which needs no password.
    pub(super) has_logged_in: bool,
}

fn authorization_credential<'h>(headers: &'h HeaderMap, scheme: &str) -> Option<&'h str> {
    let (given, credential) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    given.eq_ignore_ascii_case(scheme).then_some(credential)
}

/// Checks `user:password` in Base64 (RFC 7617). As in AUTH, a failure is logged, and repeated failures are delayed.
async fn check_password(
    node: &Node,
    basic: &str,
    peer: SocketAddr,
) -> Result<(Arc<User>, PasswordHash), ErrorResponse> {
    let mut buffer = vec![0; basic.len()];
    let mut parts = Base64::decode(basic, &mut buffer).map_err(|_| WRONG_PASSWORD)?.splitn(2, |byte| *byte == b':');
    let name = parts.next().filter(|name| !name.is_empty()).unwrap_or(DEFAULT_USER.as_bytes());
    let password = parts.next().unwrap_or_default();

    if let Some(user) = node.settings.load().users.log_in(name, password) {
        node.note_login_from(peer, user);
        return Ok((user.clone(), PasswordHash::of(password)));
    }

    tokio::time::sleep(Duration::from_millis(node.note_failed_console_login(peer, name))).await;
    Err(WRONG_PASSWORD)
}

impl FromRequestParts<Arc<Console>> for RequestUser {
    type Rejection = ErrorResponse;

    async fn from_request_parts(request: &mut Parts, console: &Arc<Console>) -> Result<Self, ErrorResponse> {
        if let (Some(basic), Some(peer)) =
            (authorization_credential(&request.headers, "Basic"), request.extensions.get())
        {
            return Ok(Self { user: check_password(&console.node, basic, *peer).await?.0, has_logged_in: true });
        }

        let users = console.node.settings.load().users.clone();
        let Some(token) =
            authorization_credential(&request.headers, "Bearer").map(|token| PasswordHash::of(token.as_bytes()))
        else {
            let user =
                Some(users.default_user()).filter(|user| user.allows_login_without_password()).ok_or(NEEDS_LOGIN)?;
            return Ok(Self { user: user.clone(), has_logged_in: false });
        };

        let mut logins = console.logins.0.lock();
        logins.retain(|login| {
            let is_valid = users.get(&login.user).is_some_and(|user| user.is_on() && user.accepts(&login.password));
            is_valid && login.since.elapsed() < TOKEN_LIFETIME
        });

        let user =
            logins.iter().find(|login| login.token.constant_time_eq(&token)).and_then(|login| users.get(&login.user));
        Ok(Self { user: user.ok_or(NEEDS_LOGIN)?.clone(), has_logged_in: true })
    }
}

/// `POST /api/session`
pub(super) async fn log_in(
    State(console): State<Arc<Console>>,
    Extension(peer): Extension<SocketAddr>,
    headers: HeaderMap,
) -> Result<Json<Value>, ErrorResponse> {
    let (user, password) =
        check_password(&console.node, authorization_credential(&headers, "Basic").ok_or(NEEDS_LOGIN)?, peer).await?;
    let token = format!("{:016x}{:016x}", secure_random_u64(), secure_random_u64());

    let mut logins = console.logins.0.lock();
    let own = || logins.iter().enumerate().filter(|(_, login)| login.user == *user.name()).map(|(at, _)| at);
    if let Some(oldest) = own().next().filter(|_| own().count() >= TOKENS_PER_USER_MAX) {
        logins.remove(oldest);
    }

    logins.push_back(Login {
        token: PasswordHash::of(token.as_bytes()),
        user: user.name().clone(),
        password,
        since: Instant::now(),
    });
    Ok(Json(json!({ "token": token })))
}

/// `DELETE /api/session`
pub(super) async fn log_out(State(console): State<Arc<Console>>, headers: HeaderMap) -> Json<Value> {
    let token = PasswordHash::of(authorization_credential(&headers, "Bearer").unwrap_or_default().as_bytes());
    console.logins.0.lock().retain(|login| !login.token.constant_time_eq(&token));
    Json(json!({}))
}

//! Records failed logins and denied calls: for ACL LOG, for the audit log, and as log lines.

use std::{net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use rondache_acl::{
    call::{Call, Denial},
    failed_logins::FailedLogins,
    log::{AclLog, Context, Event, Reason},
    user::User,
};
use rondache_config::settings::SettingsCell;
use rondache_connections::client::{Client, write_client_list_line};
use rondache_protocol::command::lookup;
use rondache_request::{args::Args, error::CommandError, table::LastCommand};
use rondache_system::clock;

use super::Node;
use crate::{
    report::audit::{self, Audit},
    session::Session,
};

/// The user name of a failed login is truncated to this many bytes before it is recorded.
const LOGGED_USER_NAME_LEN_MAX: usize = 128;

impl Node {
    /// Records a denied call, and returns the error for the client.
    #[cold]
    pub fn deny(
        &self,
        client: &Client,
        user: &User,
        call: &Call<'_>,
        denial: Denial,
        context: Context,
    ) -> CommandError {
        let (index, args) = call.command();
        self.note_denial(client, user, call, denial, context, LastCommand::of(index, args));
        CommandError::Other(format!("NOPERM {}", denial.reason(user.name(), call)).into())
    }

    /// Records a denied call. `running` is what the client has sent: the call itself, or the transaction or script that
    /// contains it.
    #[cold]
    pub fn note_denial(
        &self,
        client: &Client,
        user: &User,
        call: &Call<'_>,
        denial: Denial,
        context: Context,
        running: LastCommand,
    ) {
        let reason = Reason::from(denial);
        let object = denial.denied_name(call);

        let audit = &self.records.audit;
        if audit.is_on() {
            audit.add(&audit::Event::Denied {
                user: user.name(),
                client: client.addr.to_string(),
                command: &call.name(),
                reason: reason.name(),
                object: audit.denied_object_if_enabled(&object),
            });
        }

        self.add_acl_log_entry(client, Some(running), Event { reason, context, object, user: user.name().to_string() });
    }

    /// Records a login.
    pub fn note_login(&self, client: &Client, user: &User) {
        self.note_login_from(client.addr, user);
    }

    /// Records a login from an address.
    pub fn note_login_from(&self, addr: SocketAddr, user: &User) {
        if self.records.audit.is_on() {
            self.records.audit.add(&audit::Event::Login { user: user.name(), client: addr.to_string() });
        }
    }

    /// Logs a client in as the first enabled user that its certificate names. If no name matches, records a failed
    /// login and leaves the session unchanged.
    pub fn log_in_by_certificate(&self, session: &mut Session, names: &[String]) {
        let users = self.settings.load().users.clone();
        if let Some(user) = names.iter().filter_map(|name| users.get(name)).find(|user| user.is_on()) {
            session.log_in(user, &users);
            self.note_login(&session.client, user);
        } else if let Some(name) = names.first() {
            let client = &session.client;
            let user = name[..name.floor_char_boundary(LOGGED_USER_NAME_LEN_MAX)].to_owned();
            self.records.audit.add(&audit::Event::LoginFailed { user: &user, client: client.addr.to_string() });
            let event = Event { reason: Reason::Certificate, context: Context::TopLevel, object: String::new(), user };
            self.add_acl_log_entry(client, None, event);
        }
    }

    /// Records a failed login. `args` are those of AUTH or HELLO. Returns how long the error must be delayed, in ms.
    #[cold]
    pub fn note_failed_login(&self, client: &Client, args: &Args<'_>, name: &[u8]) -> u64 {
        let (user, delay_ms) = self.note_wrong_password(client.addr, name);
        let object = String::from_utf8_lossy(args.get(0)).into_owned();
        let running = LastCommand::of(lookup(args.get(0)).unwrap_or_default(), args);
        self.add_acl_log_entry(
            client,
            Some(running),
            Event { reason: Reason::Auth, context: Context::TopLevel, object, user },
        );
        delay_ms
    }

    /// Records a failed login at the console. Returns how long the error must be delayed, in ms.
    pub fn note_failed_console_login(&self, addr: SocketAddr, name: &[u8]) -> u64 {
        let (user, delay_ms) = self.note_wrong_password(addr, name);
        let event = Event { reason: Reason::Auth, context: Context::TopLevel, object: "console".to_owned(), user };
        self.records.log.push(
            event,
            || format!("addr={addr}"),
            clock::unix_time(),
            self.settings.load().acl_log_len_max,
        );
        delay_ms
    }

    /// Records a failed login in the log, the audit log and the count for its address. Returns the truncated user name,
    /// and the delay of the error in ms.
    fn note_wrong_password(&self, addr: SocketAddr, name: &[u8]) -> (String, u64) {
        self.incidents.log_wrong_password(addr);
        let name = String::from_utf8_lossy(&name[..name.len().min(LOGGED_USER_NAME_LEN_MAX)]).into_owned();
        if self.records.audit.is_on() {
            self.records.audit.add(&audit::Event::LoginFailed { user: &name, client: addr.to_string() });
        }
        (name, self.records.failed_logins.lock().record_and_get_delay_ms(addr.ip(), clock::boot_time()))
    }

    fn add_acl_log_entry(&self, client: &Client, running: Option<LastCommand>, event: Event) {
        let now = clock::unix_time();
        let shown = || {
            let mut text = String::new();
            write_client_list_line(&mut text, client, now, running);
            text
        };
        self.records.log.push(event, shown, now, self.settings.load().acl_log_len_max);
    }
}

/// A node's records about its clients' logins and calls.
#[derive(Debug)]
pub struct AccessRecords {
    /// ACL LOG.
    pub log: AclLog,
    /// The audit log.
    pub audit: Arc<Audit>,
    /// Addresses with failed logins.
    pub(crate) failed_logins: Mutex<FailedLogins>,
}

impl AccessRecords {
    /// Empty records, which follow changes of the settings.
    pub(crate) fn new(settings: &SettingsCell) -> Self {
        Self { log: AclLog::default(), audit: Audit::new(settings), failed_logins: Mutex::default() }
    }
}

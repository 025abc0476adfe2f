//! Parameters of sockets, clients and threads.

use rondache_common::DATABASES;
use rondache_protocol::resp::request::RequestLimits;

use super::{Parameter, ValueFormat, texts};
use crate::{secret_file::SecretFile, settings::DebugCommandAccess};

/// The limits on the length of a request cannot be set below this.
const REQUEST_LIMIT_BYTES_MIN: i64 = 1024 * 1024;

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "listen",
        ValueFormat::Text("ADDRESS:PORT, several separated by commas"),
        |s| if s.has_plain_port { texts::show_listen(&s.listen) } else { String::new() },
        |s, text| {
            s.has_plain_port = !text.is_empty();
            if s.has_plain_port {
                s.listen = texts::read_listen(text)?;
            }
            Ok(())
        },
        "The addresses for clients. With port 0 the node uses any free ports; the log shows which. Empty: clients can connect \
         only with TLS or by the Unix socket.",
    )
    .startup_only(),
    Parameter::number(
        "port",
        ValueFormat::Integer { min: 0, max: 65_535 },
        |s| s.listen.first().filter(|_| s.has_plain_port).map_or(0, |addr| i64::from(addr.port())),
        |s, port| {
            s.has_plain_port = port != 0;
            if s.has_plain_port {
                s.listen.iter_mut().for_each(|addr| addr.set_port(port as u16));
            }
        },
        "The port of `listen`, by the name that Redis uses. 0: clients can connect only with TLS or by the Unix socket.",
    )
    .startup_only(),
    Parameter::text(
        "bind",
        ValueFormat::Text("addresses, separated by blanks"),
        |s| texts::show_bind(&s.listen),
        |s, text| texts::read_bind(text, &s.listen).map(|listen| s.listen = listen),
        "The addresses of `listen`, by the name that Redis uses. `*` and `::*` are all of IPv4 and of IPv6. An address after \
         `-` is left out if the machine does not have it.",
    )
    .startup_only(),
    Parameter::text(
        "unixsocket",
        ValueFormat::Text("a path"),
        |s| s.unix_socket.clone(),
        |s, path| {
            s.unix_socket = path.to_owned();
            Ok(())
        },
        "The path of a Unix socket for clients on the same machine. Empty: none.",
    )
    .startup_only(),
    Parameter::text(
        "unixsocketperm",
        ValueFormat::Text("an octal mode such as 700"),
        |s| format!("{:o}", s.unix_socket_mode),
        |s, text| texts::read_octal_file_mode(text).map(|mode| s.unix_socket_mode = mode),
        "The permissions of the Unix socket. Who may write to it may connect. 0: as the process's umask has it, which \
         usually allows only the node's own user.",
    )
    .startup_only(),
    Parameter::number(
        "threads",
        ValueFormat::Integer { min: 1, max: 1024 },
        |s| s.threads as i64,
        |s, count| s.threads = count as usize,
        "The number of threads that serve clients. By default one per CPU.",
    )
    .alias("io-threads")
    .startup_only(),
    Parameter::number(
        "tcp-backlog",
        ValueFormat::i32_at_least(0),
        |s| i64::from(s.tcp_backlog),
        |s, len| s.tcp_backlog = len as i32,
        "The number of connections that the kernel queues before they are accepted.",
    )
    .startup_only(),
    Parameter::number(
        "tcp-keepalive",
        ValueFormat::i32_at_least(0),
        |s| s.tcp_keepalive_s as i64,
        |s, seconds| s.tcp_keepalive_s = seconds as u64,
        "After this many seconds of silence the kernel checks whether a client is still there. 0: never. Applies to \
         new connections.",
    ),
    Parameter::number(
        "maxclients",
        ValueFormat::Integer { min: 1, max: u32::MAX as i64 },
        |s| s.clients_max as i64,
        |s, count| s.clients_max = count as usize,
        "The largest number of connections. Lowered at the start if the system allows fewer files. A quarter of \
         the files, up to 4096, is kept for other nodes and the admin port.",
    ),
    Parameter::number(
        "timeout",
        ValueFormat::i32_at_least(0),
        |s| s.idle_timeout_s as i64,
        |s, seconds| s.idle_timeout_s = seconds as u64,
        "The connection of an idle client is closed after this many seconds. 0: never.",
    ),
    Parameter::text(
        "requirepass-file",
        ValueFormat::Text("a path"),
        |s| s.password_file.path().to_owned(),
        |s, path| {
            if path != s.password_file.path() {
                let file = SecretFile::read(path)?;
                std::sync::Arc::make_mut(&mut s.users).set_default_passwords(file.lines()).map_err(|error| error.to_string())?;
                s.password_file = file;
            }
            Ok(())
        },
        "A file that contains `requirepass`. Further lines are further passwords, for the time in which clients switch to a \
         new one. It is read at the start and at a reload. It outranks the passwords that `user` and `aclfile` \
         give to `default`.",
    )
    .startup_only(),
    Parameter::text(
        "requirepass",
        ValueFormat::Text("a password"),
        |s| s.users.requirepass_value(),
        |s, text| s.set_password(text).map_err(|error| error.to_string()),
        "The password of the user `default`, which clients have to send with AUTH. `#` and its SHA-256 in hexadecimal \
         are accepted, too. Empty: none. Like all users, it is the same on all nodes. A cluster with a password needs a \
         `cluster-secret`.",
    )
    .hidden(),
    Parameter::number(
        "protected-mode",
        ValueFormat::Switch,
        |s| i64::from(s.protected_mode),
        |s, on| s.protected_mode = on != 0,
        "Rejects clients from other machines if there is no password, whatever the cluster's settings are.",
    ),
    Parameter::number(
        "enable-debug-command",
        ValueFormat::Choice(&["no", "yes", "local"]),
        |s| s.debug_command as i64,
        |s, index| {
            s.debug_command = match index {
                1 => DebugCommandAccess::Yes,
                2 => DebugCommandAccess::Local,
                _ => DebugCommandAccess::No,
            };
        },
        "Which clients may call DEBUG, which is made for tests and can stop the node: none (`no`), all (`yes`), or \
         those on the same machine (`local`).",
    )
    .startup_only(),
    Parameter::text(
        "admin-hosts",
        ValueFormat::Text("host names, separated by blanks; `*` stands for any part"),
        |s| s.admin_hosts.join(" "),
        |s, text| {
            s.admin_hosts = text.split_ascii_whitespace().map(str::to_owned).collect();
            Ok(())
        },
        "Public host names under which the console and `/cluster` are served without TLS, besides that of `advertise`. \
         Others are rejected, because a malicious web page could use them. IP addresses, names without a dot, and names \
         that end in `.svc`, `.local`, `.internal`, `.lan`, `.home.arpa`, `.localhost` or `_default` need no entry.",
    ),
    Parameter::number(
        "proto-max-bulk-len",
        ValueFormat::Size { min: REQUEST_LIMIT_BYTES_MIN },
        |s| s.bulk_len_max as i64,
        |s, bytes| s.bulk_len_max = RequestLimits::BULK_LEN_CEILING.min(bytes as usize),
        "The longest argument of a request, and the longest string. A value above 1000mb counts as 1000mb.",
    ),
    Parameter::number(
        "client-query-buffer-limit",
        ValueFormat::Size { min: REQUEST_LIMIT_BYTES_MIN },
        |s| s.query_buffer_len_max as i64,
        |s, bytes| s.query_buffer_len_max = bytes as usize,
        "The longest request, and the largest queue of a transaction.",
    ),
    Parameter::text(
        "client-output-buffer-limit",
        ValueFormat::Text("class, hard limit, soft limit, seconds; for several classes"),
        |s| texts::show_output_limits(&s.output_limits),
        |s, text| texts::read_output_limits(text, s.output_limits).map(|limits| s.output_limits = limits),
        "How many unread bytes a client may have before its connection is closed: at once beyond the hard limit, and \
         beyond the soft limit after the given number of seconds.",
    ),
    Parameter::number(
        "tracking-table-max-keys",
        ValueFormat::integer_at_least(0),
        |s| s.tracking_keys_max as i64,
        |s, count| s.tracking_keys_max = count as usize,
        "The number of keys that the node remembers for client-side caches; fewer if their names average more than 128 \
         bytes. 0: no limit.",
    ),
    Parameter::number(
        "shutdown-timeout",
        ValueFormat::i32_at_least(0),
        |s| s.shutdown_timeout_s as i64,
        |s, seconds| s.shutdown_timeout_s = seconds as u64,
        "How many seconds a shutdown waits for clients to read their replies, and for a script that has written.",
    ),
    Parameter::text(
        "dir",
        ValueFormat::Text("a path"),
        |s| s.dir.clone(),
        |s, text| texts::validate_directory(text).map(|dir| s.dir = dir),
        "The working directory, in which the node saves its members, users and rules. If it is set, it must be writable, \
         and a planned stop saves the keys there.",
    )
    .startup_only(),
    Parameter::number(
        "daemonize",
        ValueFormat::Switch,
        |s| i64::from(s.process.is_daemon),
        |s, on| s.process.is_daemon = on != 0,
        "Whether the command returns at once, and the node runs in the background. It does not under systemd's `Type=notify`.",
    )
    .startup_only(),
    Parameter::text(
        "pidfile",
        ValueFormat::Text("a path"),
        |s| s.process.pid_file.clone(),
        |s, path| {
            s.process.pid_file = path.to_owned();
            Ok(())
        },
        "A file that contains the process's id while the node runs. Empty: none.",
    )
    .startup_only(),
    Parameter::text(
        "logfile",
        ValueFormat::Text("a path"),
        |s| s.process.log_file.clone(),
        |s, path| {
            s.process.log_file = path.to_owned();
            Ok(())
        },
        "The file to which the log is appended. It is opened for each line, so it may be rotated. Empty: standard error, or \
         standard output for a node that is started as Redis.",
    )
    .startup_only(),
    Parameter::number(
        "databases",
        ValueFormat::Integer { min: DATABASES as i64, max: DATABASES as i64 },
        |_| DATABASES as i64,
        |_, _| {},
        "The number of databases for SELECT.",
    )
    .startup_only(),
];

//! Parameters of users, and of the logs about what they do.

use std::sync::Arc;

use super::{Parameter, ValueFormat};

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::number(
        "acl-pubsub-default",
        ValueFormat::Choice(&["resetchannels", "allchannels"]),
        |s| i64::from(s.new_users_get_channels),
        |s, index| s.new_users_get_channels = index == 1,
        "Whether new users may use no channels or all.",
    ),
    Parameter::text(
        "user",
        ValueFormat::Lines("a name and rules, such as `app on >secret ~cache:* +@read`"),
        |s| if s.acl_file.is_empty() { s.users.to_config_lines() } else { String::new() },
        |s, lines| {
            let all_channels = s.new_users_get_channels;
            Arc::make_mut(&mut s.users).replace_from_config_lines(lines, all_channels).map_err(|error| error.to_string())
        },
        "Users and what they may do. The rules are those of [Valkey](https://valkey.io/topics/acl/). A node that joins \
         takes the users of the cluster instead. ACL SETUSER changes them while the node runs.",
    )
    .hidden()
    .startup_only(),
    Parameter::text(
        "aclfile",
        ValueFormat::Text("a path"),
        |s| s.acl_file.clone(),
        |s, path| {
            s.acl_file = path.to_owned();
            Ok(())
        },
        "A file with all users, one a line, as ACL LIST shows them. It replaces `user`. ACL LOAD reads it again, and ACL \
         SAVE writes it.",
    )
    .startup_only(),
    Parameter::number(
        "acllog-max-len",
        ValueFormat::integer_at_least(0),
        |s| s.acl_log_len_max as i64,
        |s, len| s.acl_log_len_max = len as usize,
        "The number of entries in ACL LOG. The oldest are removed first.",
    ),
    Parameter::text(
        "audit-log",
        ValueFormat::Text("a path, or stdout"),
        |s| s.audit_log.clone(),
        |s, path| {
            s.audit_log = path.to_owned();
            Ok(())
        },
        "Where the audit log is written: one JSON line for each login, denied command, command for operators, change of a \
         user or a setting, and member that joins or leaves. Empty: nowhere.",
    )
    // Not changeable at run time. Otherwise a client could turn the log off to hide what it does. It could also point
    // the log at any file that the process may write, and so append text of its choice to that file.
    .startup_only(),
    Parameter::number(
        "audit-log-keys",
        ValueFormat::Switch,
        |s| i64::from(s.audits_keys),
        |s, on| s.audits_keys = on != 0,
        "Whether the audit log names the keys and channels that were denied.",
    ),
];

//! The differences from Valkey that are intended.

use rondache_protocol::resp::value::Value;

/// The accepted differences in Lua. Each entry has substrings of the call, of Valkey's result and of Rondache's result.
const ACCEPTED_LUA_DIFFERENCES: &[(&str, &str, &str)] = &[
    // Valkey's `pcall` returns an extra `nil` if the error is a table. Without arguments it tries to call a boolean.
    ("pcall(", "}, nil", "returns false, {"),
    ("pcall()", "attempt to call a boolean value", "value expected"),
    // Both servers refuse malformed input, but may report different errors or positions.
    ("cjson.decode(", "raises", "raises"),
    ("struct.", "raises", "raises"),
    // Valkey's `struct.size` skips letters that `pack` refuses. With an empty format its `unpack` checks no offset.
    ("struct.size(", "returns", "invalid format option"),
    ("struct.unpack(''", "returns", "raises"),
    // For the `struct` format `c0`, Valkey rounds a length that is not an integer.
    ("c0", "returns", "data string too short"),
    // Rondache also reads MessagePack's type for binary strings.
    ("\\196", "raises", ""),
    // Valkey cuts a text at a zero byte, rounds the digits of −2⁶³, and shows the sign of a NaN.
    ("\\0b", "", "\\x00b"),
    ("\\0b", "", "a\\0b"),
    ("\\0b", "invalid option", "invalid option"),
    ("-2^63", "-9223372036854776000", "-9223372036854775808"),
    ("0/0", "-nan", "nan"),
    // Rondache's error messages quote bytes that are not UTF-8 as U+FFFD.
    ("\\255", "raises", "\\xef\\xbf\\xbd"),
    // Rondache adds `ignore_error_stats_update` to errors that it has already counted. If Lua's `error` gets a high
    // stack level as its second argument, the message's position is in Rondache's own Lua prelude.
    ("redis.pcall(", "{\"err\"=", "ignore_error_stats_update"),
    ("error(", "", "prelude:"),
];

pub(crate) fn is_accepted_in_lua(call: &str, expected: &str, found: &str) -> bool {
    ACCEPTED_LUA_DIFFERENCES
        .iter()
        .any(|parts| call.contains(parts.0) && expected.contains(parts.1) && found.contains(parts.2))
}

/// Removes the name of the failed script or function from an error. Rondache and Redis show it, Valkey 9.1.0 does not.
pub(crate) fn without_script_name(error: &str) -> String {
    let parts = error.rsplit_once(" script: ").and_then(|(text, place)| Some((text, place.split_once(", on ")?.1)));
    parts.map_or_else(|| error.to_owned(), |(text, place)| format!("{text} script: on {place}"))
}

/// Sets the subscriber counts of `PUBLISH` to 0 in the reply to `EXEC`. They cannot be compared: in a transaction,
/// `PUBLISH` runs at the keys' owner, which does not count the entry node's newest subscribers.
pub(crate) fn zero_publish_counts(commands: &[String], replies: &mut [Value]) {
    if let ([multi, queued @ ..], Some(Value::Array(executed))) = (commands, replies.last_mut())
        && multi == "MULTI"
    {
        for (_, reply) in queued.iter().zip(executed).filter(|(command, _)| command.starts_with("PUBLISH")) {
            if let Value::Integer(count) = reply {
                *count = 0;
            }
        }
    }
}

//! Detects requests of other protocols. A web page can make its visitor's browser send them to a node.
//!
//! An HTTP request consists mostly of lines, and lines are commands on a client port: `FLUSHALL` in the body of a POST
//! would be executed. So the connection is closed at the first line of such a request, before anything is executed. The
//! same applies to the binary first messages of TLS, STUN and similar protocols, because a web page can choose parts of
//! them, including line ends.

use rondache_request::args::Args;

/// Detects HTTP as Redis does: a line starts with the method POST, or with the header `Host:`, which every HTTP request
/// has.
pub(super) fn is_http_command(args: &Args<'_>) -> bool {
    args.is(0, "post") || args.is(0, "host:")
}

/// The reply to a client that uses TLS or another binary protocol on a plaintext port. The request may come from a
/// browser, on behalf of a malicious web page. Replying is still safe, because the page cannot read the reply.
pub(super) const PLAINTEXT_PORT_ERROR: &[u8] = b"-ERR Protocol error: this port speaks RESP, without TLS\r\n";

/// Whether a line is the start of a binary message, such as that of TLS.
pub(super) fn is_binary(args: &Args<'_>) -> bool {
    args.get(0).first().is_some_and(|&byte| byte < b' ')
}

/// Whether a line belongs to another protocol. The first word alone is not sufficient, because a web page can choose
/// the HTTP method: `SET /key HTTP/1.1` is a request line.
pub(super) fn is_other_protocol_line(args: &Args<'_>) -> bool {
    let is_request_line = args.len() >= 3 && args.get(args.len() - 1).starts_with(b"HTTP/");
    is_binary(args) || is_request_line || is_http_command(args)
}

#[cfg(test)]
mod tests {
    use rondache_request::args::OwnedArgs;

    use super::*;

    fn is_foreign(line: &str) -> bool {
        is_other_protocol_line(&OwnedArgs::from_parts(line.split(' ')).as_args())
    }

    #[test]
    fn request_lines_of_any_method_are_foreign() {
        for line in ["GET / HTTP/1.1", "SET /key HTTP/1.1", "PRI * HTTP/2.0", "GET /a b HTTP/1.0", "post x", "Host: h"]
        {
            assert!(is_foreign(line), "{line}");
        }
    }

    #[test]
    fn first_messages_of_binary_protocols_are_foreign() {
        for line in ["\x16\x03\x01\x02 x", "\0\x01\0\x5c!"] {
            assert!(is_foreign(line), "{line:?}");
        }
    }

    #[test]
    fn commands_are_not_foreign() {
        for line in ["GET HTTP/1.1", "SET key /", "PING", "SET post host:", "ECHO \x16"] {
            assert!(!is_foreign(line), "{line:?}");
        }
    }
}

//! For any bytes the parser neither panics nor hangs, and the result does not depend on how the stream is cut.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_protocol::resp::request::{ParseStep, ProtocolError, RequestLimits, RequestParser};

/// Small enough that inputs can reach every limit.
const LIMITS: RequestLimits = RequestLimits { bulk_len_max: 200, args_max: 50, inline_len_max: 100 };

type Outcome = (Vec<Vec<Vec<u8>>>, Option<ProtocolError>);

fn parse(stream: &[u8], piece_len: usize) -> Outcome {
    let mut parser = RequestParser::new(LIMITS);
    let mut buf = Vec::new();
    let mut args = Vec::new();
    let mut requests = Vec::new();

    for piece in stream.chunks(piece_len.max(1)) {
        buf.extend_from_slice(piece);
        let mut from = 0;
        loop {
            args.clear();
            let behind = match parser.next(&buf, from, &mut args) {
                Ok(ParseStep::Request { argc, end }) => {
                    assert_eq!(argc, args.len());
                    if argc > 0 {
                        requests.push(args.iter().map(|arg| arg.bytes_in(&buf).to_vec()).collect());
                    }
                    end
                }
                Ok(ParseStep::Inline { args, end }) => {
                    requests.push(args);
                    end
                }
                Ok(ParseStep::Incomplete) => break,
                Err(error) => return (requests, Some(error)),
            };

            assert!(behind > from && behind <= buf.len(), "no progress");
            from = behind;
        }
        buf.drain(..from);
    }
    (requests, None)
}

fuzz_target!(|input: &[u8]| {
    if let Some((cut, stream)) = input.split_first() {
        assert_eq!(parse(stream, usize::from(*cut)), parse(stream, stream.len()));
    }
});

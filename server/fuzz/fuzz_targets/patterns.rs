//! Checks that Lua's `find`, `match` and `gsub` either reject a pattern, or agree on whether it matches.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::{assert_script_returns_true, pieces};

/// Patterns and subjects are cut to this length, because the time of a match can grow exponentially.
const LEN_MAX: usize = 16;

fuzz_target!(|input: &[u8]| {
    let script = "local subject, pattern, replacement = ARGV[1] or '', ARGV[2] or '', ARGV[3] or ''
        pcall(function() for _ in subject:gmatch(pattern) do end end)
        local is_found, first, last = pcall(string.find, subject, pattern)
        local is_matched, match = pcall(string.match, subject, pattern)
        local is_replaced, _, count = pcall(string.gsub, subject, pattern, replacement)
        -- In Lua 5.1 a pattern ends at a zero byte, unless `find` takes it as plain text.
        if not (is_found and is_matched and is_replaced) or pattern:find('%z') then return true end
        return (first ~= nil) == (match ~= nil) and (first ~= nil) == (count > 0) and (last or 0) <= #subject";
    assert_script_returns_true(
        script,
        &pieces(input).map(|piece| &piece[..piece.len().min(LEN_MAX)]).collect::<Vec<_>>(),
    );
});

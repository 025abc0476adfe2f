//! Checks that Lua's `struct.unpack` either rejects a format, or reads no further than the end of the data.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::{assert_script_returns_true, pieces};

fuzz_target!(|input: &[u8]| {
    let script = "local format, data = ARGV[1] or '', ARGV[2] or ''
        pcall(struct.size, format)
        pcall(struct.pack, format, unpack(ARGV, 2))
        local values = {pcall(struct.unpack, format, data, ARGV[3])}
        if not values[1] then return type(values[2]) == 'string' end
        return ARGV[3] ~= nil or values[#values] <= #data + 1";
    assert_script_returns_true(script, &pieces(input).collect::<Vec<_>>());
});

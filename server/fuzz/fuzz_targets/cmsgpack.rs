//! Checks that `cmsgpack` either rejects the input, or gives a value that can be packed and unpacked again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::assert_script_returns_true;

fuzz_target!(|input: &[u8]| {
    let script = "pcall(cmsgpack.unpack_limit, ARGV[1], 3, ARGV[1]:byte() or 0)
        local is_unpacked, value = pcall(cmsgpack.unpack, ARGV[1])
        if not is_unpacked then return type(value) == 'string' end
        return type((cmsgpack.unpack(cmsgpack.pack(value)))) == type(value)";
    assert_script_returns_true(script, &[input]);
});

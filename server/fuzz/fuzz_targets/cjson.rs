//! Checks that `cjson.decode` either rejects the input, or gives a value whose encoding can be decoded again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::assert_script_returns_true;

fuzz_target!(|input: &[u8]| {
    let script = "local is_decoded, value = pcall(cjson.decode, ARGV[1])
        if not is_decoded then return type(value) == 'string' end
        local is_encoded, text = pcall(cjson.encode, value)
        return not is_encoded or type(cjson.decode(text)) == type(value)";
    assert_script_returns_true(script, &[input]);
});

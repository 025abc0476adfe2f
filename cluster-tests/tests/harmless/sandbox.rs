//! A script finds nothing of earlier scripts, and Lua's libraries follow Lua's rules.

use std::time::Duration;

use rondache_test_kit::{process::NodeProcess, wire::Wire};

use super::{assert_contains, eval};

/// With one thread, all scripts share an interpreter.
fn start_single_interpreter_node() -> (NodeProcess, Wire) {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let wire = node.connect_raw();
    (node, wire)
}

#[test]
fn script_may_hold_any_number_of_values() {
    let (_node, mut wire) = start_single_interpreter_node();
    for number in 0..1000 {
        assert_eq!(eval(&mut wire, &format!("return {number}"), "k"), number.to_string());
    }
    for (script, expected) in [
        ("local t = {} for i = 1, 4000 do t[i] = ('a'):gmatch('a') end return #t", "4000"),
        ("local n = 0 for i = 1, 30000 do for _ in ('a b'):gmatch('%a') do n = n + 1 end end return n", "60000"),
        ("local t = {} for i = 1, 7000 do t[i] = 'e' .. i end return redis.call('RPUSH', KEYS[1], unpack(t))", "7000"),
        ("local t = {} for i = 1, 9000 do t[i] = cjson.new() end return #t", "9000"),
        ("local t = {} for i = 1, 20000 do t[i] = {'e' .. i} end return #cjson.decode(cjson.encode(t))", "20000"),
        ("local t = {} for i = 1, 20000 do t['k' .. i] = 'v' end return cmsgpack.unpack(cmsgpack.pack(t)).k9", "v"),
    ] {
        assert_eq!(eval(&mut wire, script, "k"), expected, "{script}");
    }
}

#[test]
fn failed_script_leaves_a_working_interpreter() {
    let (_node, mut wire) = start_single_interpreter_node();
    for script in [
        "local t = {} for i = 1, 1e4 do t[i] = ('x'):rep(2^20) .. i end",
        "local function f() return f() + 1 end return f()",
        "local function f() return ('x'):gsub('x', f) end return f()",
        "local t = {} t[1] = t return cjson.encode(t)",
        "return ('a'):rep(3e5):find(('a?'):rep(3e5))",
    ] {
        assert!(eval(&mut wire, script, "k").starts_with("ERR"), "{script}");
        assert_eq!(eval(&mut wire, "return redis.call('ECHO', cjson.encode({1}))", "k"), "[1]", "after {script}");
    }
}

#[test]
fn error_of_one_script_is_not_shown_to_the_next() {
    let (_node, mut wire) = start_single_interpreter_node();
    for failing in ["redis.call('secret')", "pcall(redis.call, 'secret')", "cjson.decode_max_depth('secret')"] {
        eval(&mut wire, failing, "k");
        assert_eq!(eval(&mut wire, "return tostring(select(2, pcall(error, cjson.null)))", "k"), "userdata: (nil)");
    }
}

#[test]
fn handler_of_xpcall_gets_the_error() {
    let (_node, mut wire) = start_single_interpreter_node();
    let handled = |call, handler| format!("return select(2, xpcall(function() {call} end, {handler}))");
    assert_eq!(eval(&mut wire, &handled("cjson.decode('{')", "type"), "k"), "string");
    let script = handled("redis.call('INCRBY', KEYS[1], 'x')", "function(error) return error.err end");
    assert_eq!(eval(&mut wire, &script, "k"), "ERR value is not an integer or out of range");
}

#[test]
fn script_leaves_no_values_and_no_options_behind() {
    let (_node, mut wire) = start_single_interpreter_node();
    for (change, probe) in [
        ("cjson.encode_number_precision(2)", "cjson.encode(3.14159)"),
        ("cjson.new().encode_max_depth(1)", "cjson.encode({{1}})"),
        ("collectgarbage('setpause', 1e6)", "collectgarbage('setpause', 200)"),
        ("rawset(string, 'left', 1)", "string.left"),
        ("table.insert(math, 1)", "math[1]"),
        ("table.insert(_G, 1)", "rawget(_G, 1)"),
        ("getmetatable('').left = 1", "getmetatable('').left"),
        ("setmetatable(redis, {__index = {left = 1}})", "redis.left"),
        ("rawset(getmetatable(_G), 'left', 1)", "getmetatable(_G).left"),
        ("ARGV.left = 1", "ARGV.left"),
    ] {
        let probe = format!("return tostring(({probe}))");
        let before = eval(&mut wire, &probe, "k");
        eval(&mut wire, change, "k");
        assert_eq!(eval(&mut wire, &probe, "k"), before, "{change}");
    }

    let mut after_seed =
        || ["math.randomseed(7)", "return math.random(2^30)"].map(|script| eval(&mut wire, script, "k"));
    assert_ne!(after_seed(), after_seed());
}

/// The reader function passed to Lua's `load` runs the garbage collector while only the parser refers to the chunk's
/// name. The collector must not free that name.
#[test]
fn cve_2025_49844_name_of_a_chunk_outlasts_a_collection() {
    let (_node, mut wire) = start_single_interpreter_node();
    let script = "local calls, kept = 0, {}
        return select(2, load(function()
            calls = calls + 1
            if calls ~= 2 then return nil end
            collectgarbage()
            for i = 1000000, 1001000 do kept[#kept + 1] = tostring(i) end
            return 'return ('
        end))";
    assert_eq!(eval(&mut wire, script, "k"), "(load):1: unexpected symbol near '<eof>'");
}

#[test]
fn cve_2025_46817_unpack_counts_without_overflow() {
    let (_node, mut wire) = start_single_interpreter_node();
    for range in ["-2, 2147483647", "0, 2147483647", "-2147483648, -2", "-2147483648, 2147483647"] {
        assert_contains(&eval(&mut wire, &format!("return unpack({{1, 2}}, {range})"), "k"), "too many results");
    }
}

#[test]
fn cve_2025_46819_long_brackets_of_any_length_are_read_or_refused() {
    let (_node, mut wire) = start_single_interpreter_node();
    let with_level = |level| {
        let load = "local chunk, problem = loadstring('return [' .. e .. '[x]' .. e .. ']')";
        format!("local e = ('='):rep({level}) {load} return chunk and chunk() or problem")
    };
    assert_eq!(eval(&mut wire, &with_level("60000"), "k"), "x");
    assert_contains(&eval(&mut wire, &with_level("2^20"), "k"), "invalid long string delimiter");
}

#[test]
fn bytecode_is_not_loaded() {
    let (_node, mut wire) = start_single_interpreter_node();
    assert_eq!(eval(&mut wire, "return tostring((loadstring(string.dump(function() end))))", "k"), "nil");
}

#[test]
fn numbers_may_be_given_as_strings() {
    let (_node, mut wire) = start_single_interpreter_node();
    assert_eq!(eval(&mut wire, "return string.find('abcabc', 'b', '3')", "k"), "5");
    assert_eq!(eval(&mut wire, "return (('aaa'):gsub('a', 'b', '2'))", "k"), "bba");
}

/// Unpatched Lua 5.1 hashes at most 32 bytes of a string. Strings that differ only in the other bytes would collide in
/// its string table, which makes creating them slow.
#[test]
fn similar_rows_take_no_longer_than_different_ones() {
    let (node, mut wire) = start_single_interpreter_node();
    let mut time_of = |key, row| {
        let fill = format!("local p = ('x'):rep(2000) for i = 10001, 30000 do redis.call('RPUSH', KEYS[1], {row}) end");
        eval(&mut wire, &fill, key);
        let before = node.cpu_time();
        assert_eq!(eval(&mut wire, "return #redis.call('LRANGE', KEYS[1], 0, -1)", key), "20000");
        node.cpu_time() - before
    };
    let different = time_of("different", "p:sub(1, i % 1000 + 1000) .. i");
    let similar = time_of("similar", "p .. i .. '}'");
    assert!(similar < different * 5, "{similar:?} against {different:?}");
}

#[test]
fn long_chain_of_conditions_compiles_as_fast_as_a_sum() {
    let (node, mut wire) = start_single_interpreter_node();
    let mut time_of = |chain: &str, expected: &str| {
        let before = node.cpu_time();
        let script = format!("local a, b = 0, nil return {}7", chain.repeat(30_000));
        assert_eq!(eval(&mut wire, &script, "k"), expected);
        node.cpu_time() - before
    };
    let sum = time_of("a + ", "7");
    let conditions = time_of("b or ", "7");
    assert!(conditions < sum * 5 + Duration::from_millis(200), "{conditions:?} against {sum:?}");
}

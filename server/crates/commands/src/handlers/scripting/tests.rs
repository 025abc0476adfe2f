//! Tests of scripts and their replies, without a socket.

use std::cell::RefCell;

use crate::executor::harness::Harness;

thread_local! {
    /// A shared node for scripts without side effects. A new node for each script would take most of a test's time.
    static NODE: RefCell<Harness> = RefCell::new(Harness::without_ttl_jitter());
}

/// The reply to a script without keys.
fn eval(script: &str) -> String {
    NODE.with_borrow_mut(|node| node.eval(script, "0"))
}

#[test]
fn a_script_calls_commands_on_its_keys() {
    let mut node = Harness::without_ttl_jitter();
    assert_eq!(node.eval("return redis.call('SET', KEYS[1], ARGV[1])", "1 k v"), "+OK|");
    assert_eq!(node.eval("return redis.call('GET', KEYS[1])", "1 k"), "$1|v|");
    assert_eq!(node.take_effects(), ["SET k v"]);
}

#[test]
fn arguments_of_a_call_keep_their_order_whatever_their_types() {
    let mut node = Harness::without_ttl_jitter();
    for before in 0..5 {
        let push = |odd| format!("return redis.call('RPUSH', KEYS[1], {}{odd}, 'z')", "'a', ".repeat(before));
        for (odd, word) in [("2^53", "9007199254740992".to_owned()), ("('x'):rep(2000)", "x".repeat(2000))] {
            node.eval(&push(odd), "1 k");
            assert_eq!(node.take_effects(), [format!("RPUSH k {}{word} z", "a ".repeat(before))]);
        }
        assert!(node.eval(&push("nil"), "1 k").contains("must be strings or integers"));
    }
}

#[test]
fn effects_are_those_of_the_commands_and_not_the_script() {
    let mut node = Harness::without_ttl_jitter();
    node.run("SADD s a");
    node.take_effects();
    node.eval(
        "redis.call('INCRBYFLOAT', KEYS[1], '0.5') redis.call('SPOP', KEYS[2]) return redis.call('GET', KEYS[1])",
        "2 f s",
    );
    assert_eq!(node.take_effects(), ["SET f 0.5 KEEPTTL", "SREM s a"]);
    node.eval("return redis.call('GET', KEYS[1])", "1 f");
    assert!(node.take_effects().is_empty());
}

#[test]
fn what_was_written_before_an_error_stays() {
    let mut node = Harness::without_ttl_jitter();
    let reply = node.eval("redis.call('SET', KEYS[1], 1) return redis.call('LPUSH', KEYS[1], 1)", "1 k");
    assert!(
        reply.starts_with("-WRONGTYPE Operation against a key holding the wrong kind of value script: "),
        "{reply}"
    );
    assert!(reply.ends_with(", on @user_script:1.|"), "{reply}");
    assert_eq!(node.take_effects(), ["SET k 1"]);
}

#[test]
fn results_become_replies() {
    for (script, reply) in [
        ("return 3.99", ":3|"),
        ("return 'text'", "$4|text|"),
        ("return true", ":1|"),
        ("return false", "$-1|"),
        ("return nil", "$-1|"),
        ("return {1, 'a', {2}, nil, 3}", "*3|:1|$1|a|*1|:2|"),
        ("return {ok='fine'}", "+fine|"),
        ("return {err='ERR bad'}", "-ERR bad|"),
        ("return {double=3.5}", "$3|3.5|"),
        ("return redis.status_reply('fine')", "+fine|"),
        ("return redis.error_reply('MY bad')", "-MY bad|"),
        ("return redis.error_reply('bad')", "-ERR bad|"),
        ("return _G", "*0|"),
    ] {
        assert_eq!(eval(script), reply, "{script}");
    }
}

#[test]
fn replies_in_resp3_have_their_types() {
    let mut node = Harness::without_ttl_jitter().with_resp3();
    node.run("HSET h f v");
    assert_eq!(node.eval("redis.setresp(3) return redis.call('HGETALL', KEYS[1])", "1 h"), "%1|$1|f|$1|v|");
    assert_eq!(node.eval("return redis.call('HGETALL', KEYS[1])", "1 h"), "*2|$1|f|$1|v|");
    assert_eq!(node.eval("redis.setresp(3) return redis.call('GET', 'none')", "1 none"), "_|");
    assert_eq!(node.eval("return {double=3.5}", "0"), ",3.5|");
    assert_eq!(node.eval("return true", "0"), ":1|");
    assert_eq!(node.eval("redis.setresp(3) return true", "0"), "#t|");
}

#[test]
fn errors_say_what_is_wrong_and_where() {
    for (script, beginning) in [
        ("redis.call('nosuchcommand')", "-ERR Unknown command called from script script: "),
        ("redis.call('get')", "-ERR Wrong number of args calling command from script script: "),
        ("redis.call('subscribe', 'c')", "-ERR This Redis command is not allowed from script script: "),
        ("redis.call()", "-ERR Please specify at least one argument for this call script: "),
        ("redis.call('ping', {})", "-ERR Command arguments must be strings or integers script: "),
        ("return a", "-ERR user_script:1: Script attempted to access nonexistent global variable \\'a\\' script: "),
        ("error('x')", "-ERR user_script:1: x script: "),
        ("error({err='X y'})", "-X y script: "),
        ("return foo bar", "-ERR Error compiling script (new function): user_script:1: "),
        ("redis.sha1hex()", "-ERR wrong number of arguments script: "),
        ("return redis.pcall('nosuchcommand')", "-ERR Unknown command called from script|"),
    ] {
        let reply = eval(script);
        assert!(reply.starts_with(beginning), "{script}: {reply}");
    }
}

#[test]
fn script_cannot_modify_globals_or_libraries() {
    for script in [
        "a = 10",
        "redis = 1",
        "_G = {}",
        "redis.call = 1",
        "cjson.encode = 1",
        "string.len = 1",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = 1",
        "rawset(_G, 'a', 1)",
        "table.insert(_G, 1)",
        "table.insert(redis, 1)",
        "local _, t = pairs(redis) t.call = 1",
    ] {
        let reply = eval(script);
        assert!(reply.starts_with("-ERR") && reply.contains("Attempt to modify a readonly table"), "{script}: {reply}");
    }
}

#[test]
fn sandbox_has_no_io_debug_or_module_functions() {
    for name in
        ["print", "dofile", "loadfile", "io", "debug", "require", "package", "getfenv", "setfenv", "newproxy", "module"]
    {
        let reply = eval(&format!("return {name}"));
        assert!(reply.contains("nonexistent global variable"), "{name}: {reply}");
    }
    assert_eq!(eval("local t = {} for k in pairs(os) do t[#t + 1] = k end return t"), "*1|$5|clock|");
    assert_eq!(eval("return tostring(loadstring(string.dump(function() end)))"), "$3|nil|");
    assert_eq!(eval("return loadstring('return 1 + 1')()"), ":2|");
}

#[test]
fn caught_errors_are_texts() {
    assert_eq!(eval("return {pcall(function() return 1 end)}"), "*2|:1|:1|");
    assert_eq!(
        eval("local ok, e = pcall(redis.call, 'nosuch') return e"),
        "$38|ERR Unknown command called from script|"
    );
    assert_eq!(eval("local ok, e = pcall(cjson.decode, '[') return type(e)"), "$6|string|");
}

#[test]
fn json_follows_lua_cjson() {
    for (script, reply) in [
        ("cjson.encode({1, 2, {a=1.5}, cjson.null, 1e20, 0.1})", "[1,2,{\"a\":1.5},null,1e+20,0.1]"),
        ("cjson.encode({})", "{}"),
        ("cjson.encode('a/\"\\n\\1')", "\"a\\/\\\"\\n\\u0001\""),
        ("table.concat(cjson.decode('[0.0, -5e3, -1, 0.3e-3, 1023.2, 0e10]'), ' ')", "0 -5000 -1 0.0003 1023.2 0"),
        ("cjson.decode('{\"a\":{\"b\":\"\\\\u00e9\"}}').a.b", "\u{e9}"),
        ("tostring(cjson.decode('null') == cjson.null)", "true"),
        ("select(2, pcall(cjson.decode, '[1, 2'))", "Expected comma or array end but found T_END at character 6"),
        ("select(2, pcall(cjson.encode, {[1]=1, [100]=2}))", "Cannot serialise table: excessively sparse array"),
        ("select(2, pcall(cjson.encode, {1, print=type}))", "Cannot serialise function: type not supported"),
    ] {
        let shown = format!("${}|{}|", reply.len(), reply.escape_default());
        let shown = shown.replace("\\u{e9}", "\\xc3\\xa9");
        assert_eq!(eval(&format!("return {script}")), shown, "{script}");
    }
}

#[test]
fn packed_values_are_those_of_the_c_libraries() {
    let hex = "local function hex(s) return (s:gsub('.', function(c) return string.format('%02x', c:byte()) end)) end ";
    for (script, reply) in [
        ("hex(cmsgpack.pack(0.1))", "cb3fb999999999999a"),
        ("hex(cmsgpack.pack(-1099511627776))", "d3ffffff0000000000"),
        ("hex(cmsgpack.pack({1, 'a', {x=true}}))", "9301a16181a178c3"),
        ("cmsgpack.unpack(cmsgpack.pack({a={1, 2, 'x'}})).a[3]", "x"),
        ("hex(struct.pack('>HBs', 258, 3, 'ab'))", "010203616200"),
        ("table.concat({struct.unpack('>HBs', '\\1\\2\\3ab\\0')}, ' ')", "258 3 ab 7"),
        ("tostring(struct.size('!4 b i4'))", "8"),
        ("bit.tohex(65535, -2147483648)", "0000FFFF"),
        ("tostring(bit.band(0xff, 0x0f, -1))", "15"),
        ("tostring(bit.lshift(1, 31))", "-2147483648"),
    ] {
        assert_eq!(eval(&format!("{hex} return {script}")), format!("${}|{reply}|", reply.len()), "{script}");
    }
}

#[test]
fn patterns_match_as_in_lua() {
    for (script, reply) in [
        ("('hello world'):find('o w')", "5"),
        ("select(2, ('hello world'):find('l+'))", "4"),
        ("('key = value'):match('^(%w+)%s*=%s*(%w+)$')", "key"),
        ("select(2, ('key = value'):match('^(%w+)%s*=%s*(%w+)$'))", "value"),
        ("('a.b-c'):gsub('[%.%-]', '_')", "a_b_c"),
        ("('hello'):gsub('', '-')", "-h-e-l-l-o-"),
        ("('abc'):gsub('%w', '%0%0', 2)", "aabbc"),
        ("('$name is $age'):gsub('%$(%w+)', {name='x', age=7})", "x is 7"),
        ("('abc'):gsub('.', function(c) if c == 'b' then return 'B' end end)", "aBc"),
        ("('THE (quick) fox'):find('%((%a+)%)')", "5"),
        ("('f(a(b)c)d'):match('%b()')", "(a(b)c)"),
        ("('one two'):match('()two')", "5"),
        ("('<<a>><<b>>'):match('<<(.-)>>$')", "a>><<b"),
        ("('x=1, y=2'):match('(%w)=(%d), (%w)=%2') or 'none'", "none"),
        ("('THE fox'):gsub('%f[%a]%a+', 'w')", "w w"),
        ("('a]b'):match('[]]')", "]"),
        ("('a-b'):match('[a%-]+')", "a-"),
        (
            "table.concat((function() local t = {} for w in ('a bc d'):gmatch('%a+') do t[#t + 1] = w end return t end)(), '|')",
            "a|bc|d",
        ),
        ("('a,b'):find(',', 1, true)", "2"),
        ("('abc'):sub(-2)", "bc"),
    ] {
        assert_eq!(eval(&format!("return tostring(({script}))")), format!("${}|{reply}|", reply.len()), "{script}");
    }

    assert!(eval("return ('a'):match('(')").contains("unfinished capture"));
    assert!(eval("return ('a'):match('[a')").contains("malformed pattern (missing \\']\\')"));
    assert!(eval("return ('a'):match('%')").contains("malformed pattern (ends with \\'%\\')"));
}

#[test]
#[ignore = ".ci/ignored long"]
fn script_over_memory_or_stack_limit_fails_and_next_script_runs() {
    for script in [
        "return string.rep('x', 1e10)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 1e6) .. #t end",
        "local function f() return f() + 1 end return f()",
        "return table.concat({}, 'x', 1, 1e9)",
        "return cjson.decode(string.rep('[', 1e6))",
        "local x = string.rep('x', 1e6) local t = {x, x} for i = 1, 60 do t = {t, t} end return t",
    ] {
        // The same stack size as on the node's threads.
        let run = move || {
            let mut node = Harness::without_ttl_jitter();
            let reply = node.eval(script, "0");
            assert!(reply.starts_with('-'), "{script}: {}", &reply[..reply.len().min(200)]);
            assert_eq!(node.eval("return 1", "0"), ":1|");
        };
        let thread = std::thread::Builder::new().stack_size(8 * 1024 * 1024).spawn(run);
        thread.expect("a thread").join().expect("no panic");
    }
}

#[test]
fn a_result_that_contains_itself_ends_with_an_error() {
    let reply = eval("local a = {} local b = {a} a[1] = b return a");
    assert!(reply.starts_with("*1|*1|") && reply.ends_with("|-ERR reached lua stack limit|"));
}

#[test]
fn shebang_flags_are_validated_and_enforced() {
    let mut node = Harness::without_ttl_jitter();
    let reply = node.eval("#!lua flags=no-writes\nreturn redis.call('SET', KEYS[1], 1)", "1 k");
    assert!(reply.starts_with("-ERR Write commands are not allowed from read-only scripts."), "{reply}");
    assert!(node.eval("#!lua badger=data\nreturn 1", "0").starts_with("-ERR Unknown lua shebang option"));
    assert_eq!(node.eval("#!lua\nreturn 1", "0"), ":1|");
}

#[test]
fn the_client_keeps_its_database() {
    let mut node = Harness::without_ttl_jitter();
    node.run("SET k 0");
    assert_eq!(
        node.eval("redis.call('SELECT', 3) redis.call('SET', 'k', 3) return redis.call('GET', 'k')", "1 k"),
        "$1|3|"
    );
    assert_eq!(node.run("GET k"), "$1|0|");
}

#[test]
fn undeclared_keys_may_be_used_on_a_node_that_is_alone() {
    let mut node = Harness::without_ttl_jitter();
    let script = "if ARGV[1] == 'early' then redis.call('SET', 'early', 1) end redis.call('SET', KEYS[1], 1) \
                  if ARGV[1] == 'late' then redis.call('SET', 'late', 1) end \
                  if ARGV[1] == 'read' then redis.call('GET', KEYS[1]) end \
                  if ARGV[1] == 'walk' then return redis.call('DBSIZE') end return 1";
    // The first run uses only the declared key, so the next run starts with only that key's shard locked.
    for (arg, reply) in [("none", ":1|"), ("late", ":1|"), ("early", ":1|"), ("walk", ":3|")] {
        assert_eq!(node.eval(script, &format!("1 k {arg}")), reply, "{arg}");
    }
    let reader = "local v = redis.call('GET', KEYS[1]) if ARGV[1] == 'more' then return {v, redis.call('GET', 'late')} end return v";
    assert_eq!(node.eval(reader, "1 k none"), "$1|1|");
    assert_eq!(node.eval(reader, "1 k more"), "*2|$1|1|$1|1|");
}

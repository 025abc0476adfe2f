use super::*;
use std::collections::HashSet;

fn spec_named(name: &str) -> &'static CommandSpec {
    spec(lookup(name.as_bytes()).unwrap_or_else(|| panic!("{name} is missing")))
}

/// The keys of a call written as a line of words, each as `index:access`.
fn describe_keys(line: &str) -> Result<String, KeysError> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let keys = keys_of(spec_named(line.split(' ').next().unwrap_or_default()), words.len(), |index| words[index])?;
    let show = |key: &KeyArgument| format!("{}:{}", key.index, key.access.reply_names().collect::<Vec<_>>().join("+"));
    Ok(keys.iter().map(show).collect::<Vec<_>>().join(" "))
}

#[test]
fn names_are_unique_and_lowercase() {
    let mut seen = HashSet::new();
    for command in all() {
        assert!(seen.insert(command.name), "{} stands twice", command.name);
        let mut subcommands = HashSet::new();
        for sub in command.subcommands {
            assert!(subcommands.insert(sub.name), "{} {} stands twice", command.name, sub.name);
        }
        for entry in command.subcommands.iter().chain([command]) {
            assert_eq!(entry.name, entry.name.to_ascii_lowercase());
        }
    }
    assert_eq!(seen.len(), COUNT);
}

#[test]
fn entries_are_complete_and_consistent() {
    for command in all().flat_map(|command| command.subcommands.iter().chain([command])) {
        let name = command.name;
        assert!(command.summary.ends_with('.') && !command.complexity.is_empty(), "{name} lacks documentation");
        assert!(command.since.split('.').count() == 3, "{name}");
        assert!(command.arity != 0, "{name}");

        let least = command.arity.abs();
        assert!(
            command.first_key < least || command.arity == -1 || command.flags.contains(Flags::NO_MANDATORY_KEYS),
            "{name}: the first key isn't among the arguments that must be there"
        );
        assert!(!command.flags.contains(Flags::WRITE | Flags::READONLY), "{name} both reads only and writes");
        assert!(!command.single_key || command.first_key > 0, "{name}");
        assert_ne!(
            command.acl.contains(AclCategories::FAST),
            command.acl.contains(AclCategories::SLOW),
            "{name} is both fast and slow, or neither"
        );

        if command.flags.contains(Flags::WRITE) && command.keys.is_empty() {
            let writes = Flags::WHOLE_KEYSPACE | Flags::CONTAINS_WRITES;
            assert!(command.flags.intersects(writes), "{name} writes nothing");
        }
        let has_timeout = command.timeout != TimeoutArg::None;
        assert_eq!(
            command.flags.contains(Flags::BLOCKING),
            has_timeout,
            "{name}: only blocking commands have a timeout"
        );
    }
}

#[test]
fn subcommands_count_their_container_as_an_argument() {
    for (command, sub) in all().flat_map(|command| command.subcommands.iter().map(move |sub| (command, sub))) {
        assert!(sub.arity.abs() >= 2, "{} {}", command.name, sub.name);
    }
}

#[test]
fn lookup_finds_every_name_in_any_case() {
    for (index, command) in all().enumerate() {
        let mixed: String =
            command.name.char_indices().map(|(at, c)| if at % 2 == 0 { c.to_ascii_uppercase() } else { c }).collect();
        for name in [command.name.to_owned(), command.name.to_ascii_uppercase(), mixed] {
            assert_eq!(lookup(name.as_bytes()), Some(index as u16), "{name}");
        }
    }
}

#[test]
fn lookup_refuses_similar_names() {
    for name in [
        "",
        "g",
        "gett",
        "ge\0",
        "get\0",
        "get ",
        "g%t",
        "\x07et",
        "gEu",
        "zrangebylexx",
        "georadiusbymembex_ro",
        "georadiusbymemb3r_ro",
        "sort\x1fro",
        "sort\x7fro",
        "hello\u{e9}",
        "xadds",
        "evals",
        "acls",
        "clusters",
        "a very long name that is nothing",
    ] {
        assert_eq!(lookup(name.as_bytes()), None, "{name:?}");
    }

    for command in all() {
        for at in 0..command.name.len() {
            let mut bytes = command.name.as_bytes().to_vec();
            bytes[at] ^= 0x80;
            assert_eq!(lookup(&bytes), None);
        }
    }
}

#[test]
fn constants_can_name_commands() {
    const GET: u16 = index_of("get");
    const TIME: u16 = index_of("time");
    assert_eq!((spec(GET).name, spec(TIME).name), ("get", "time"));
}

#[test]
fn arity_counts_the_name() {
    assert!(
        spec_named("get").accepts_arg_count(2)
            && !spec_named("get").accepts_arg_count(1)
            && !spec_named("get").accepts_arg_count(3)
    );
    assert!(
        spec_named("mget").accepts_arg_count(2)
            && spec_named("mget").accepts_arg_count(100)
            && !spec_named("mget").accepts_arg_count(1)
    );
}

#[test]
fn keys_are_found_in_every_form() {
    let cases = [
        ("get k", "1:RO+access"),
        ("ping", ""),
        ("mset a 1 b 2", "1:OW+update 3:OW+update"),
        ("mget a b c", "1:RO+access 2:RO+access 3:RO+access"),
        ("blpop a b 0", "1:RW+access+delete 2:RW+access+delete"),
        ("rename a b", "1:RW+access+delete 2:OW+update"),
        ("zunionstore d 2 a b weights 1 2", "1:OW+update 3:RO+access 4:RO+access"),
        ("lmpop 1 a left", "2:RW+access+delete"),
        ("blmpop 0 2 a b left", "3:RW+access+delete 4:RW+access+delete"),
        ("georadius k 1 2 3 m store d storedist e", "1:RO+access 9:OW+update"),
        ("georadius k 1 2 3 m store d store e", "1:RO+access 9:OW+update"),
        ("georadiusbymember k m 3 m store storedist", "1:RO+access 6:OW+update"),
        ("georadius k 1 2 3 m store", "1:RO+access"),
        ("set k v", "1:OW+update"),
        ("set k get", "1:OW+update"),
        ("set k v nx GET", "1:RW+access+update"),
        ("bitfield k get u8 0", "1:RO+access"),
        ("bitfield k get u8 0 incrby u8 0 1", "1:RW+access+update"),
        ("sort k by store get store store d", "1:RO+access 7:OW+update"),
        ("sort k", "1:RO+access"),
        ("spublish c m", "1:not_key"),
        ("sunsubscribe", ""),
        ("pfmerge d", "1:RW+access+insert"),
        ("xread count 2 block 5 streams a b 0 $", "6:RO+access 7:RO+access"),
        ("xreadgroup group streams block noack STREAMS a >", "6:RO+access"),
        ("xgroup create k g $", "2:RW+insert"),
        ("xgroup help", ""),
        ("xinfo stream k full", "2:RO+access"),
    ];
    for (line, expected) in cases {
        assert_eq!(describe_keys(line).as_deref(), Ok(expected), "{line}");
    }
}

#[test]
fn impossible_key_counts_are_errors() {
    for line in [
        "zunion 3 a b",
        "zunion 0 a",
        "zunion -1 a",
        "zunion x a",
        "zunion 9223372036854775807 a",
        "blpop 0",
        "xread streams a b 0",
        "xread count 1 streams",
        "xread count streams a 0",
    ] {
        assert_eq!(describe_keys(line), Err(KeysError), "{line}");
    }
}

#[test]
fn timeout_is_found_where_its_command_has_it() {
    for (line, expected) in [
        ("blpop a b 5", Some(3)),
        ("blmpop 5 1 a left", Some(1)),
        ("blmove a b left left 5", Some(5)),
        ("brpoplpush a b 5", Some(3)),
        ("bzpopmin a 5", Some(2)),
        ("wait 1 5", Some(2)),
        ("xread BLOCK 5 streams a $", Some(2)),
        ("xreadgroup group block c count 1 block 5 streams a >", Some(7)),
        ("xread streams a 0", None),
        ("xread streams block 5", None),
        ("lpop a 5", None),
        ("wait 1", None),
    ] {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = spec_named(line.split(' ').next().unwrap_or_default());
        assert_eq!(spec.timeout_index(words.len(), |index| words[index]), expected, "{line}");
    }
}

#[test]
fn the_first_key_is_known_without_a_walk() {
    for (name, first_key, single_key) in [
        ("get", 1, true),
        ("set", 1, true),
        ("mget", 1, false),
        ("lmpop", 2, false),
        ("blmpop", 3, false),
        ("ping", 0, false),
        ("zunionstore", 1, false),
        ("bitop", 2, false),
        ("sort", 1, false),
        ("ssubscribe", 1, false),
        ("hgetex", 1, true),
        ("xadd", 1, true),
        ("xread", 0, false),
    ] {
        assert_eq!((spec_named(name).first_key, spec_named(name).single_key), (first_key, single_key), "{name}");
    }
}

#[test]
fn legacy_key_ranges_equal_those_of_redis() {
    for (name, first, last, step, movable) in [
        ("get", 1, 1, 1, false),
        ("mset", 1, -1, 2, false),
        ("blpop", 1, -2, 1, false),
        ("rename", 1, 2, 1, false),
        ("zunionstore", 1, 1, 1, true),
        ("lmpop", 0, 0, 0, true),
        ("sort", 1, 1, 1, true),
        ("bitop", 2, -1, 1, false),
        ("smove", 1, 2, 1, false),
        ("georadius", 1, 1, 1, true),
        ("ping", 0, 0, 0, false),
        ("xread", 0, 0, 0, true),
    ] {
        let command = spec_named(name);
        assert_eq!(command.legacy_keys, LegacyKeys { first, last, step }, "{name}");
        assert_eq!(command.flags.contains(Flags::MOVABLEKEYS), movable, "{name}");
    }
}

#[test]
fn legacy_key_ranges_equal_the_result_of_keys_of() {
    let lines = [
        "mget a",
        "mget a b c",
        "mset a 1 b 2",
        "mset a 1 b",
        "lcs a b",
        "bitop and d a b",
        "pfmerge d",
        "blpop a b 0",
    ];

    for line in lines {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = spec_named(line.split(' ').next().unwrap_or_default());
        assert!(spec.has_fixed_key_positions(), "{line}");
        let walked = keys_of(spec, words.len(), |index| words[index]).unwrap();
        let plain: Vec<usize> = spec.legacy_keys.indexes(words.len()).collect();
        assert_eq!(plain, walked.iter().map(|key| key.index).collect::<Vec<_>>(), "{line}");
    }

    for name in ["sort", "zunionstore", "set", "ping"] {
        assert!(!spec_named(name).has_fixed_key_positions(), "{name}");
    }
    assert_eq!(spec_named("mget").legacy_keys.indexes(1).count(), 0);
}

#[test]
fn calls_with_conditions_are_not_idempotent() {
    let idempotent = |line: &str| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        spec_named(line.split(' ').next().unwrap_or_default()).is_idempotent_call(words.len(), |index| words[index])
    };

    for line in ["get k", "set k v", "set k v ex 10", "del k", "expire k 10", "mget nx xx", "zadd k 1 m"] {
        assert!(idempotent(line), "{line}");
    }
    for line in ["incr k", "set k v NX", "set k v get", "expire k 10 gt", "zadd k incr 1 m", "lpush k v", "setnx k v"] {
        assert!(!idempotent(line), "{line}");
    }

    // The destination is also a source, so a second run has another result.
    for line in ["sdiffstore d a d", "zdiffstore d 2 a d", "zunionstore d 2 a d", "bitop xor d a d"] {
        assert!(!idempotent(line), "{line}");
    }
}

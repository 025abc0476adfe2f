//! Checks that ACL rules are either rejected, or give a user that is unchanged after formatting and parsing it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_acl::{rules, user::User};

/// An input byte of 128 or more selects one of these ACL keywords, which random mutation would rarely produce.
const WORDS: &str = "on off nopass resetpass reset clearselectors allkeys resetkeys allchannels resetchannels alldbs \
                     resetdbs db= %R~ %W~ %RW~ @all @read @admin @connection get set select config config|get client|";

fuzz_target!(|input: &[u8]| {
    let Some((first, input)) = input.split_first() else { return };
    let mut text = Vec::new();
    for &byte in input {
        match byte.checked_sub(128).and_then(|index| WORDS.split(' ').nth(index.into())) {
            Some(word) => text.extend_from_slice(word.as_bytes()),
            None => text.push(byte),
        }
    }
    let all_channels = first % 2 == 1;
    let mut user = User::new("app", all_channels);
    let rules: Vec<&[u8]> = text.split(|byte| *byte == u8::MAX).collect();
    if rules::apply_rules(&mut user, &rules, all_channels).is_ok() {
        // Check the round trip through text, because users reach other nodes and the ACL file as text.
        let described = rules::describe(&user);
        assert_eq!(rules::parse_user("app", &described, false), Ok(user), "{described}");
    }
});

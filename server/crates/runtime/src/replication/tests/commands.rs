//! Every write on two keys that keep expiring: owner and replica must hold the same data after each.

use rondache_protocol::command::{self, Flags};

use super::*;

/// Comma-separated command templates, one string per data type. [`expand_pattern`] replaces capital letters with random
/// arguments.
const PATTERNS_BY_TYPE: [&str; 6] = [
    "set K M, set K M px T, set K N nx get, set K M ifeq M, set K M keepttl, getex K px T, getex K persist, \
     getex K pxat 1, getdel K, psetex K T M, msetex 2 K M K M px T, msetnx K M K N, delifeq K M, delex K, \
     increx K px T, incr K, incrbyfloat K 0.1, append K M, setrange K N M, setbit K N 1, \
     bitfield K incrby u4 N 9, bitfield K overflow fail incrby u2 99 9, bitop not K K, pfadd K M, pfadd K, \
     pfmerge K K, pfcount K K, get K, strlen K, pfcount K, pfcount K, decr K, decrby K N, incrby K N, getset K M, \
     mset K M K N, setex K N M, setnx K M, pfdebug todense K",
    "hset K M N, hsetnx K M N, hsetex K px T fields 2 M N M N, hsetex K px T fields 1 M N, \
     hsetex K fnx px T fields 1 M N, hsetex K xx keepttl fields 1 M N, hsetex K nx fields 1 M N, \
     hsetex K pxat 1 fields 1 M N, hpexpire K T fields 2 M M, hpexpire K T lt fields 2 M M, \
     hpexpire K 0 fields 2 M M, hgetex K px T fields 2 M M, hgetex K persist fields 1 M, \
     hgetex K pxat 1 fields 2 M M, hpersist K fields 1 M, hgetdel K fields 2 M M, hdel K M M, hincrby K M 1, \
     hincrbyfloat K M 0.5, hrandfield K -3, hrandfield K, hgetall K, hrandfield K 2, hscan K 0, hmset K M N, \
     hexpire K N fields 1 M, hexpireat K N fields 1 M, hpexpireat K A fields 1 M",
    "rpush K N N, lpushx K N, lpop K N, lmpop 2 K K left count N, blpop K K 0, blmove K K left right 0, \
     rpoplpush K K, ltrim K N -N, lrem K 0 N, lset K N N, linsert K before N N, sort K store K, \
     sort K by nosort limit 0 N store K, sadd K M M M M, lpush K N, rpushx K N, rpop K, lmove K K left left, \
     brpop K K 0, brpoplpush K K 0, blmpop 0 2 K K right",
    "sadd K M N M, spop K, spop K N, smove K K M, srem K M M, sdiffstore K K K, sinterstore K K K, \
     sunionstore K K K, zunionstore K 2 K K",
    "zadd K N M N M, zadd K xx incr N M, zadd K gt N M, zincrby K 0.1 M, zmpop 2 K K max count N, bzpopmin K K 0, \
     zrangestore K K N -1, zrangestore K K 0 -1 rev, zadd K N a N b N c N d, zdiffstore K 2 K K, zinterstore K 2 K K weights 0.1 N, zremrangebylex K - [M, \
     zremrangebyrank K N N, geoadd K N N M, geosearchstore K K fromlonlat 0 0 byradius 300 km count 2 any, \
     georadius K 0 0 300 km storedist K, zrem K M, zremrangebyscore K N N, zpopmin K, zpopmax K N, \
     bzpopmax K K 0, bzmpop 0 2 K K min, georadiusbymember K M 300 km store K",
    "xadd K * M N, xadd K 0-* M N, xadd K 0-* M N, xadd K maxlen ~ N * M N, xadd K nomkstream minid 0-N 0-* M N, \
     xtrim K maxlen N, xdel K 0-N, xgroup create K G $ mkstream, xgroup create K G 0, xgroup setid K G 0-N, \
     xgroup destroy K G, xgroup createconsumer K G M, xgroup delconsumer K G M, \
     xreadgroup group G M count N streams K >, xreadgroup group G M noack streams K K > >, \
     xreadgroup group G M streams K 0, xreadgroup group G M block 1 streams K >, xack K G 0-N, \
     xclaim K G M N 0-N 0-N, xclaim K G M 0 0-N force justid lastid 0-N, xautoclaim K G M N 0 count N, \
     xsetid K 0-N, xdelex K delref ids 1 0-N, xdelex K acked ids 1 0-N, xackdel K G acked ids 2 0-N 0-N, \
     xackdel K G ids 1 0-N",
];

const PATTERNS_FOR_ANY_TYPE: &str = "pexpire K T, pexpire K T, pexpire K T gt, pexpireat K A, expire K N, expireat K N, \
                           persist K, copy K K replace, copy K K, rename K K, renamenx K K, unlink K K, del K";

/// Writes that this test skips, because they need a token, a payload or another database.
const SKIPPED_COMMANDS: [&str; 8] =
    ["fill", "invalidate", "release", "restore", "move", "swapdb", "flushall", "flushdb"];

fn expand_pattern(pattern: &str, rng: &mut fastrand::Rng, now: UnixTime) -> String {
    let word = |letter| match letter {
        'K' => format!("{{t}}key{}", rng.u8(..2)),
        'M' => format!("member{}", rng.u8(..3)),
        'G' => format!("group{}", rng.u8(..3) / 2),
        'N' => rng.u8(..5).to_string(),
        // `T` is a relative TTL, and `A` an absolute deadline.
        'T' => rng.u8(1..6).to_string(),
        'A' => (now + rng.u64(..6)).to_string(),
        other => other.to_string(),
    };
    pattern.chars().map(word).collect()
}

#[test]
fn every_write_has_a_pattern() {
    let patterns = || PATTERNS_BY_TYPE.iter().chain([&PATTERNS_FOR_ANY_TYPE]).flat_map(|family| family.split(", "));
    for spec in
        command::all().filter(|spec| spec.flags.contains(Flags::WRITE) && !spec.flags.contains(Flags::RUNS_COMMANDS))
    {
        let has_pattern = patterns().any(|pattern| pattern.split(' ').next() == Some(spec.name));
        assert!(has_pattern || SKIPPED_COMMANDS.contains(&spec.name), "{}", spec.name);
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn replica_equals_its_owner_after_every_command() {
    let mut world = World::new(2, 1);
    let slot = slot_of(b"{t}");
    let mut now = NOW;
    world.assign_slot_to_first_node(slot);
    world.replicate(slot, 0, 1);

    for (seed, family) in (0..3000).zip(PATTERNS_BY_TYPE.iter().cycle()) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut history = format!("seed {seed}");
        if seed == 1500 {
            world.lower_encoding_limits();
        }
        world.0[0].run_at(now, "DEL {t}key0 {t}key1");

        for _ in 0..40 {
            now += rng.u64(..3);
            let patterns: Vec<_> = if rng.u8(..5) == 0 { PATTERNS_FOR_ANY_TYPE } else { family }.split(", ").collect();
            let line = expand_pattern(patterns[rng.usize(..patterns.len())], &mut rng, now);

            // Wrap the command in a transaction, so that a blocking command returns at once.
            for line in ["MULTI", &line, "EXEC"] {
                world.0[0].run_at(now, line);
            }
            history = format!("{history}; {line}");

            world.deliver_frames_and_acks(0, 1);
            world.assert_same(slot, 0, 1, &history);
        }
    }

    assert_eq!(world.0[0].drain_events(), []);
}

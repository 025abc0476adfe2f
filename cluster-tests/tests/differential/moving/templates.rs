//! A template for each command on keys. `$` and a letter stand for a value: see `fill_template`.

use fastrand::Rng;
use rondache_protocol::command::{self, Flags};

use crate::differential::pick_from_list;

/// The number of hash tags in the generated keys. Each tag has keys of all types.
pub(super) const HASH_TAGS: usize = 24;

pub(super) const SCRIPT: &str = "return(redis.call('STRLEN',KEYS[1]))";
pub(super) const LIBRARY: &str = "#!lua name=moving
redis.register_function{function_name = 'len', callback = function(keys) return redis.call('LLEN', keys[1]) end, flags = {'no-writes'}}";

/// The templates of commands with keys. No key expires during a run. A command that Valkey lacks is followed by `=>`
/// and its equivalent. A leading symbol says how the replies are compared: see `ReplyComparison`.
const KEY_COMMAND_TEMPLATES: &str = "
    SET $s $v , SET $s $n , SET $s $v NX , SET $s $n XX GET , SET $s $v EXAT $T , SET $s $v IFEQ $v , SETNX $s $n , GET $s
    GETSET $s $v , GETDEL $s , GETEX $s PERSIST , SETEX $t 90000 $v , PSETEX $t 90000000 $v , APPEND $s $v , STRLEN $s
    GETRANGE $s 0 $i , SUBSTR $s $i -1 , SETRANGE $s $n $v , INCR $s , DECR $s , INCRBY $s $i , DECRBY $s $i , LCS $s $s
    INCRBYFLOAT $s 0.5 , DELIFEQ $s $v , MSETNX $s $v $s $v , DELEX {0}s1 IFEQ a => DELIFEQ {0}s1 a
    MGET $S $S $S , MSET $S $v $S $n , MSETEX 2 $S $v $S $n EXAT $T , DEL $k $S , UNLINK $S $S , EXISTS $k $S , TOUCH $k $S
    SETBIT $s $n 1 , GETBIT $s $n , BITCOUNT $s , BITPOS $s 1 , BITOP XOR $s $s $s , BITFIELD $s INCRBY u4 $n 3
    BITFIELD_RO $s GET u8 0 , PFADD $p $m , PFCOUNT $p $p , PFMERGE $p $p
    TYPE $k , RENAME $l $l , RENAMENX $e $e , COPY $z $z REPLACE , ?DUMP $k , ?MEMORY USAGE $k , OBJECT ENCODING $g
    EXPIRE $t 90000 , PEXPIRE $t 90000000 , ?TTL $t , ?PTTL $k , EXPIREAT $k $T GT , PEXPIREAT $k $T000 , EXPIRETIME $k
    PEXPIRETIME $k , PERSIST $k , SORT $e ALPHA STORE $l , SORT_RO $l ALPHA DESC , RESTORE $s 0 $v
    LPUSH $l $m , RPUSH $l $m $v $v , LPUSHX $l $v , RPUSHX $l $v , LPOP $l , RPOP $l 2 , LLEN $l , LRANGE $l 0 -1 , LPOS $l $v
    LINDEX $l $i , LINSERT $l BEFORE $v $m , LSET $l $i $v , LREM $l $i $v , LTRIM $l 0 30 , LMOVE $l $l LEFT RIGHT
    RPOPLPUSH $l $l , LMPOP 2 $l $l LEFT , BLPOP $l $l 0.001 , BRPOP $l 0.001 , BLMOVE $l $l RIGHT LEFT 0.001
    BRPOPLPUSH $l $l 0.001 , BLMPOP 0.001 1 $l RIGHT
    HSET $h $m $n $v $n , HMSET $h $v $n , HSETNX $h $v $n , HGET $h $v , HMGET $h $v $m , HGETALL $h , ~HKEYS $h , ~HVALS $h
    HLEN $h , HSTRLEN $h $v , HEXISTS $h $v , HDEL $h $m , HINCRBY $h $v $i , HINCRBYFLOAT $h $m 0.5 , ?HRANDFIELD $h 2
    HGETDEL $h FIELDS 1 $v , HGETEX $h PERSIST FIELDS 1 $v , HSETEX $h EXAT $T FIELDS 2 $v $n t $n , HPERSIST $h FIELDS 1 $v
    HEXPIRE $h 90000 FIELDS 1 t , HPEXPIRE $h 90000000 FIELDS 1 t , HEXPIREAT $h $T FIELDS 1 $v , ?HTTL $h FIELDS 1 t
    HPEXPIREAT $h $T000 FIELDS 1 $v , HEXPIRETIME $h FIELDS 1 $v , HPEXPIRETIME $h FIELDS 1 $v , ?HPTTL $h FIELDS 1 $v
    SADD $e $n $n , SADD $e $m $v , SREM $e $n , SCARD $e , SISMEMBER $e $n , SMISMEMBER $e $n $v , SMEMBERS $e , SPOP $e 999
    ?SRANDMEMBER $e 2 , SMOVE $e $e $n , SINTER $e $e , SUNION $e $e , SDIFF $e $e , SINTERCARD 2 $e $e
    SINTERSTORE $e $e $e , SUNIONSTORE $e $e $e , SDIFFSTORE $e $e $e
    ZADD $z $n $v $n $m $n $m , ZADD $z GT CH $n $v , ZINCRBY $z 1.5 $v , ZREM $z $v , ZCARD $z , ZCOUNT $z 1 $n , ZSCORE $z $v
    ZMSCORE $z $v $m , ZRANK $z $v , ZREVRANK $z $v , ZRANGE $z 0 -1 WITHSCORES , ZREVRANGE $z 0 $n , ZRANGEBYSCORE $z 1 $n
    ZREVRANGEBYSCORE $z $n 1 , ZRANGESTORE $z $z 0 9 , ZPOPMIN $z , ZPOPMAX $z 2 , ZMPOP 2 $z $z MIN , BZPOPMIN $z 0.001
    BZPOPMAX $z $z 0.001 , BZMPOP 0.001 1 $z MAX , ?ZRANDMEMBER $z 2 , ZREMRANGEBYRANK $z $n $n , ZREMRANGEBYSCORE $z $n $n
    ZUNION 2 $z $e , ZINTER 2 $z $z , ZDIFF 2 $z $z , ZINTERCARD 2 $z $z , ZUNIONSTORE $z 2 $z $e AGGREGATE MAX
    ZINTERSTORE $z 2 $z $z AGGREGATE MIN , ZDIFFSTORE $z 2 $z $e , ZADD $y 0 $v 0 $m , ZLEXCOUNT $y - [$v
    ZRANGEBYLEX $y [$v + , ZREVRANGEBYLEX $y + [$v , ZREMRANGEBYLEX $y - ($v
    GEOADD $g $n $n $v $n $n $m , ZREM $g $m , GEODIST $g $v $v km , GEOHASH $g $v , ?GEOPOS $g $v , ~GEORADIUS $g 1 1 300 km
    ~GEORADIUS_RO $g 2 2 300 km , ~GEORADIUSBYMEMBER $g $v 300 km , ~GEORADIUSBYMEMBER_RO $g $v 300 km
    ~GEOSEARCH $g FROMLONLAT 3 3 BYBOX 500 500 km , GEOSEARCHSTORE $o $g FROMLONLAT 3 3 BYRADIUS 300 km
    XADD $x 1-* $v $m , XADD $x MAXLEN 9 1-* $v $v , XLEN $x , XRANGE $x - + , XREVRANGE $x + - COUNT 2 , XDEL $x 1-$n
    XTRIM $x MAXLEN $n , XSETID $x 1-$n , XREAD BLOCK 1 STREAMS $x 1-$n , XGROUP CREATE $x g 0 MKSTREAM , XACK $x g 1-$n
    XREADGROUP GROUP g $v COUNT 2 STREAMS $x > , XPENDING $x g , XCLAIM $x g $v 0 1-$n , XAUTOCLAIM $x g $v 0 0 COUNT 2
    ?XINFO CONSUMERS $x g , EVAL return(redis.call('APPEND',KEYS[1],ARGV[1])) 1 $s $v , EVAL_RO return(KEYS[1]) 1 $k
    EVALSHA $D 1 $s , EVALSHA_RO $D 1 $s , FCALL len 1 $l , FCALL_RO len 1 $l , SET $u $v , MOVE $u 3";

/// Commands on the whole keyspace. They run in this order, each through a random node.
pub(super) const KEYSPACE_COMMAND_TEMPLATES: &str = "DBSIZE , ~KEYS k* , *SCAN @ COUNT 300 , *CLUSTERSCAN @ COUNT 300 => SCAN @ COUNT 300 , \
    INVALIDATE k1 => EVAL return(redis.call('DEL',unpack(redis.call('KEYS','k1*')))) 0 , ?RANDOMKEY , FLUSHDB , ~KEYS * , \
    SET last v , RANDOMKEY";

/// Commands without a template. `CollectionScan` tests SSCAN, HSCAN and ZSCAN, and FLUSHALL would delete the keys that
/// it scans. A slot move aborts a WATCH, and a cluster refuses SWAPDB. Valkey 9.1.0 has no equivalent of FETCH, FILL,
/// RELEASE, INCREX, XACKDEL and XDELEX.
const COMMANDS_WITHOUT_TEMPLATE: &str =
    "sscan hscan zscan flushall watch swapdb fetch fill release increx xackdel xdelex pfdebug lolwut";

/// How the replies of the cluster and of Valkey are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyComparison {
    Equal,
    /// `~`: the replies' elements, in any order.
    Unordered,
    /// `?`: the replies' form, but not what depends on chance or time.
    Shape,
    /// `*`: the elements of a whole scan.
    Scan,
}

#[derive(Debug)]
pub(super) struct ComparedCommand {
    pub(super) line: String,
    pub(super) for_valkey: String,
    pub(super) check: ReplyComparison,
}

impl ComparedCommand {
    pub(super) fn parse(text: &str) -> Self {
        let (check, text) = match text.split_at(1) {
            ("~", rest) => (ReplyComparison::Unordered, rest),
            ("?", rest) => (ReplyComparison::Shape, rest),
            ("*", rest) => (ReplyComparison::Scan, rest),
            _ => (ReplyComparison::Equal, text),
        };
        let (line, for_valkey) = text.split_once(" => ").unwrap_or((text, text));
        Self { line: line.to_owned(), for_valkey: for_valkey.to_owned(), check }
    }
}

/// Generates a pipeline of commands, sometimes as a transaction.
pub(super) fn random_pipeline(rng: &mut Rng, digest: &str, is_whole: bool) -> Vec<ComparedCommand> {
    let mut calls = Vec::from_iter(
        (0..rng.u8(1..24))
            .map(|_| ComparedCommand::parse(&fill_template(pick_from_list(rng, KEY_COMMAND_TEMPLATES), rng, digest))),
    );
    calls.retain(|call| !is_whole || !call.line.starts_with("MOVE"));
    if rng.u8(..4) == 0 {
        calls.retain(|call| call.check == ReplyComparison::Equal);
        calls.insert(0, ComparedCommand::parse("MULTI"));
        calls.push(ComparedCommand::parse("EXEC"));
    }
    calls
}

fn fill_template(template: &str, rng: &mut Rng, digest: &str) -> String {
    let mut parts = template.split('$');
    let tag = rng.usize(..HASH_TAGS);
    let first = parts.next().unwrap_or_default().to_owned();

    parts.fold(first, |line, part| {
        let (kind, rest) = part.split_at(1);
        let value = match kind {
            "i" => rng.i8(-2..3).to_string(),
            "n" => rng.u8(1..6).to_string(),
            "v" => pick_from_list(rng, "a , b , c").to_owned(),
            // A long member forces the collection out of its compact encoding.
            "m" => "m".repeat(if rng.u8(..8) == 0 { 70 } else { rng.usize(1..9) }),
            "T" => rng.u32(4_000_000_000..4_000_000_009).to_string(),
            "D" => digest.to_owned(),
            // `S` is a string key in any slot, and `k` a key of any type. Each other letter is a key of one type.
            "S" => format!("{{{}}}s1", rng.usize(..HASH_TAGS)),
            "k" => format!("{{{tag}}}{}1", pick_from_list(rng, "s , l , h , e , z , x , g")),
            _ => format!("{{{tag}}}{kind}{}", pick_from_list(rng, "1 , 1 , 2")),
        };
        line + &value + rest
    })
}

#[test]
fn every_command_on_keys_has_a_template() {
    let templates = [KEY_COMMAND_TEMPLATES, KEYSPACE_COMMAND_TEMPLATES]
        .join("\n")
        .replace(['~', '?', '*'], "")
        .replace(" , ", "\n")
        .to_lowercase();
    let names = || {
        templates.lines().filter_map(|line| line.split_whitespace().next()).chain(COMMANDS_WITHOUT_TEMPLATE.split(' '))
    };
    let on_keys = command::all().filter(|spec| spec.uses_selected_database() || spec.flags.contains(Flags::WRITE));
    let missing = Vec::from_iter(on_keys.map(|spec| spec.name).filter(|name| !names().any(|known| known == *name)));
    assert_eq!(missing, [""; 0]);
}

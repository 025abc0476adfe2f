//! Tests of the client's methods for commands, with a real node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use rondache_client::{
    Aggregate, BitFieldOp, BitInt, Bytes, Client, Condition, ExpireIf, Expiry, GeoSearch, GeoShape, GeoUnit, Overflow,
    ScoreUpdate, SetOptions, Side, SortOptions, Value, ZAdd, ZRange,
};

use crate::client::support::TestNode;

async fn start_node_and_client() -> (TestNode, Client) {
    let node = TestNode::start();
    let client = node.client().await;
    (node, client)
}

#[tokio::test]
async fn strings() {
    let (_node, client) = start_node_and_client().await;
    client.set("k", "v").await.expect("SET");
    assert_eq!(client.get::<Option<String>>("k").await.expect("GET").as_deref(), Some("v"));
    assert_eq!(client.get::<Option<String>>("none").await.expect("GET"), None);
    assert_eq!(client.append("k", "w").await.expect("APPEND"), 2);
    assert_eq!(client.strlen("k").await.expect("STRLEN"), 2);
    assert_eq!(client.getrange::<String>("k", 1, -1).await.expect("GETRANGE"), "w");

    assert_eq!(client.incr("n").await.expect("INCR"), 1);
    assert_eq!(client.incr_by("n", 9).await.expect("INCRBY"), 10);
    assert!((client.incr_by_float("n", 0.5).await.expect("INCRBYFLOAT") - 10.5).abs() < 1e-9);

    assert!(!client.set_with("k", "x", Condition::IfMissing).await.expect("SET NX"));
    assert_eq!(
        client.set_get::<String>("k", "x", SetOptions::default()).await.expect("SET GET").as_deref(),
        Some("vw")
    );
    assert_eq!(client.get_del::<String>("k").await.expect("GETDEL").as_deref(), Some("x"));
    assert_eq!(client.get::<Vec<u8>>("n").await.expect("GET"), b"10.5");

    client.mset([("{l}a", "ohmytext"), ("{l}b", "mynewtext")]).await.expect("MSET");
    assert_eq!(client.mget::<String>(["{l}a", "none"]).await.expect("MGET"), [Some("ohmytext".to_owned()), None]);
    assert_eq!(client.lcs::<String>("{l}a", "{l}b").await.expect("LCS"), "mytext");
    assert_eq!(client.lcs_len("{l}a", "{l}b").await.expect("LCS"), 6);

    assert!(client.set_nx("lock", "me", Duration::from_secs(900)).await.expect("SET NX PX"));
    assert!(!client.set_nx("lock", "you", Duration::from_secs(900)).await.expect("SET NX PX"));
}

#[tokio::test]
async fn streams() {
    type Fields = Vec<(String, u32)>;
    let (_node, client) = start_node_and_client().await;
    let fields = |value: u32| vec![("f".to_owned(), value)];
    let one = |id: &str, value| vec![("s".to_owned(), vec![(id.to_owned(), fields(value))])];

    client.xgroup_create("s", "g", "$").await.expect("XGROUP CREATE");
    assert_eq!(client.xadd_at("s", "1-1", fields(1)).await.expect("XADD"), "1-1");
    let second = client.xadd("s", fields(2)).await.expect("XADD");
    assert_eq!(client.xrange::<Fields>("s", "-", "+", Some(1)).await.expect("XRANGE"), [("1-1".to_owned(), fields(1))]);
    assert_eq!(client.xrevrange::<Fields>("s", "+", "-", None).await.expect("XREVRANGE").len(), 2);

    assert_eq!(client.xread::<Fields>([("s", "1-1")], 9).await.expect("XREAD"), one(&second, 2));
    let nothing = client.xread_blocking::<Fields>([("s", "$")], 9, Duration::from_millis(1)).await.expect("XREAD");
    assert!(nothing.is_empty());

    assert_eq!(client.xreadgroup::<Fields>("g", "c", [("s", ">")], 1).await.expect("XREADGROUP"), one("1-1", 1));
    let waited = client.xreadgroup_blocking::<Fields>("g", "c", [("s", ">")], 1, Duration::ZERO).await;
    assert_eq!(waited.expect("XREADGROUP"), one(&second, 2));
    assert_eq!(client.xack("s", "g", &second).await.expect("XACK"), 1);
    let (count, first, _, by_consumer) = client.xpending("s", "g").await.expect("XPENDING");
    assert_eq!((count, first.as_deref(), by_consumer.as_slice()), (1, Some("1-1"), &[("c".to_owned(), 1)][..]));

    let claimed = client.xclaim::<Fields>("s", "g", "d", Duration::ZERO, "1-1").await.expect("XCLAIM");
    assert_eq!(claimed, [("1-1".to_owned(), fields(1))]);
    let (next, claimed, gone) =
        client.xautoclaim::<Fields>("s", "g", "e", Duration::ZERO, "-", 10).await.expect("XAUTOCLAIM");
    assert_eq!((next.as_str(), claimed.len(), gone.len()), ("0-0", 1, 0));
    let pending = client.xpending_range("s", "g", "-", "+", 10).await.expect("XPENDING");
    assert_eq!((pending[0].0.as_str(), pending[0].1.as_str(), pending[0].3), ("1-1", "e", 3));

    let consumers: Vec<BTreeMap<String, Value>> = client.xinfo_consumers("s", "g").await.expect("XINFO CONSUMERS");
    assert_eq!(consumers.len(), 3);
    assert_eq!(client.xgroup_delete_consumer("s", "g", "e").await.expect("XGROUP DELCONSUMER"), 1);
    assert!(client.xgroup_destroy("s", "g").await.expect("XGROUP DESTROY"));

    assert_eq!(client.xdel("s", [second.as_str(), "9-9"]).await.expect("XDEL"), 1);
    assert_eq!(client.xtrim("s", 0).await.expect("XTRIM"), 1);
    assert_eq!(client.xlen("s").await.expect("XLEN"), 0);
}

#[tokio::test]
async fn keys_and_their_time_to_live() {
    let (_node, client) = start_node_and_client().await;
    client.set_for("k", "v", Duration::from_millis(500_500)).await.expect("SET PX");
    assert!((1..=500_500).contains(&client.pttl("k").await.expect("PTTL")));
    assert!(client.persist("k").await.expect("PERSIST"));
    assert_eq!(client.ttl("k").await.expect("TTL"), -1);

    assert!(client.expire_at("k", SystemTime::now() + Duration::from_secs(60)).await.expect("PEXPIREAT"));
    let minute = Duration::from_secs(60);
    assert!(!client.expire_if("k", minute, ExpireIf::NoTtl).await.expect("PEXPIRE NX"));
    assert!(client.expire_if("k", minute * 60, ExpireIf::Later).await.expect("PEXPIRE GT"));
    assert!(!client.expire_at_if("k", SystemTime::now() + minute * 90, ExpireIf::Sooner).await.expect("PEXPIREAT LT"));
    client.get_ex::<Bytes>("k", Expiry::Never).await.expect("GETEX");
    assert_eq!(client.ttl("k").await.expect("TTL"), -1);

    assert_eq!(client.key_type("k").await.expect("TYPE"), "string");
    assert!(client.copy("k", "{k}2", false).await.expect("COPY"));
    client.rename("{k}2", "{k}3").await.expect("RENAME");
    let dump = client.dump("k").await.expect("DUMP").expect("it exists");
    client.restore("restored", 0, dump, false).await.expect("RESTORE");

    assert_eq!(client.exists(["k", "{k}3", "restored", "none"]).await.expect("EXISTS"), 3);
    assert_eq!(client.dbsize().await.expect("DBSIZE"), 3);
    let mut keys: Vec<String> = client.keys("*").await.expect("KEYS");
    keys.sort();
    assert_eq!(keys, ["k", "restored", "{k}3"]);

    assert_eq!(client.del(["k", "restored"]).await.expect("DEL"), 2);
    assert_eq!(client.exists("k").await.expect("EXISTS"), 0);
    assert_eq!(client.random_key::<String>().await.expect("RANDOMKEY").as_deref(), Some("{k}3"));
}

#[tokio::test]
async fn hashes() {
    let (_node, client) = start_node_and_client().await;
    assert_eq!(client.hset_many("h", [("a", 1), ("b", 2)]).await.expect("HSET"), 2);
    let all: BTreeMap<String, i64> = client.hgetall("h").await.expect("HGETALL");
    assert_eq!(all, BTreeMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)]));
    assert_eq!(client.hget::<Option<i64>>("h", "c").await.expect("HGET"), None);
    assert_eq!(client.hmget::<i64>("h", ["a", "c"]).await.expect("HMGET"), [Some(1), None]);
    assert_eq!(client.hincr_by("h", "a", 4).await.expect("HINCRBY"), 5);

    assert_eq!(client.hexpire("h", Duration::from_secs(50), ["a", "c"]).await.expect("HPEXPIRE"), [1, -2]);
    assert_eq!(client.hpersist("h", "a").await.expect("HPERSIST"), [1]);

    assert!(client.hset_with("h", [("x", 1), ("y", 2)], Condition::IfMissing).await.expect("HSETEX"));
    assert!(!client.hset_with("h", [("x", 5)], Condition::IfMissing).await.expect("HSETEX"));
    assert_eq!(client.hget_ex::<i64>("h", Expiry::In(Duration::from_secs(50)), "x").await.expect("HGETEX"), [Some(1)]);
    assert_eq!(
        client.hexpire_if("h", Duration::from_secs(9), ExpireIf::NoTtl, ["x", "y"]).await.expect("HPEXPIRE"),
        [0, 1]
    );

    assert_eq!(client.hget_del::<i64>("h", ["x", "y", "z"]).await.expect("HGETDEL"), [Some(1), Some(2), None]);
    assert_eq!(client.hdel("h", "a").await.expect("HDEL"), 1);
    assert!(client.hexists("h", "b").await.expect("HEXISTS"));
}

#[tokio::test]
async fn lists() {
    let (_node, client) = start_node_and_client().await;
    assert_eq!(client.rpush("l", [1, 2, 3]).await.expect("RPUSH"), 3);
    assert_eq!(client.lpop::<i64>("l").await.expect("LPOP"), Some(1));
    assert_eq!(client.lrange::<i64>("l", 0, -1).await.expect("LRANGE"), [2, 3]);

    assert_eq!(client.lmove::<i64>("l", "{l}2", Side::Left, Side::Right).await.expect("LMOVE"), Some(2));
    let popped = client.lmpop::<i64>(["{l}1", "{l}2"], Side::Left, 5).await.expect("LMPOP");
    assert_eq!(popped, Some(("{l}2".to_owned(), vec![2])));
    assert_eq!(client.lmpop::<i64>(["{l}1"], Side::Left, 5).await.expect("LMPOP"), None);

    assert_eq!(client.lpos("l", 3).await.expect("LPOS"), Some(0));
    assert_eq!(client.lpos_many("l", 3, 0).await.expect("LPOS"), [0]);

    client.rpush("words", ("b", "a", 7)).await.expect("RPUSH");
    let sorted: Vec<String> =
        client.sort("words", SortOptions::default().alphabetic().descending()).await.expect("SORT");
    assert_eq!(sorted, ["b", "a", "7"]);
    assert_eq!(
        client.sort_store("words", "{words}2", SortOptions::default().alphabetic().limit(1, 5)).await.expect("SORT"),
        2
    );

    let popped = client.blmpop::<String>("words", Side::Right, 2, Duration::from_secs(1)).await.expect("BLMPOP");
    assert_eq!(popped, Some(("words".to_owned(), vec!["7".to_owned(), "a".to_owned()])));
    let nothing = client.blpop::<i64>("none", Duration::from_millis(1)).await.expect("BLPOP");
    assert_eq!(nothing, None);
    assert_eq!(client.rpop_many::<i64>("none", 3).await.expect("RPOP"), Vec::<i64>::new());
}

#[tokio::test]
async fn sets() {
    let (_node, client) = start_node_and_client().await;
    assert_eq!(client.sadd("s", ["a", "b", "c"]).await.expect("SADD"), 3);
    client.sadd("{s}2", ["b", "d"]).await.expect("SADD");
    let members: BTreeSet<String> = client.smembers("s").await.expect("SMEMBERS");
    assert_eq!(members.len(), 3);
    assert_eq!(client.smismember("s", ["a", "x"]).await.expect("SMISMEMBER"), [true, false]);
    assert_eq!(client.sinter::<String>(["s", "{s}2"]).await.expect("SINTER"), ["b"]);
    assert_eq!(client.sintercard(["s", "{s}2"], 0).await.expect("SINTERCARD"), 1);
    assert_eq!(client.sunionstore("{s}3", ["s", "{s}2"]).await.expect("SUNIONSTORE"), 4);
    assert!(client.smove("s", "{s}2", "a").await.expect("SMOVE"));
    assert_eq!(client.spop::<String>("s", 9).await.expect("SPOP").len(), 2);
}

#[tokio::test]
async fn sorted_sets() {
    let (_node, client) = start_node_and_client().await;
    assert_eq!(client.zadd("z", "a", 1.5).await.expect("ZADD"), 1);
    let options = ZAdd::default().with_update(ScoreUpdate::Greater).counting_changed();
    assert_eq!(client.zadd_many("z", options, [(1.0, "a"), (2.0, "b")]).await.expect("ZADD"), 1);
    assert_eq!(client.zscore("z", "a").await.expect("ZSCORE"), Some(1.5));
    assert_eq!(client.zrank("z", "b").await.expect("ZRANK"), Some(1));

    let all = client.zrange_with_scores::<String>("z", ZRange::ranks(0, -1)).await.expect("ZRANGE");
    assert_eq!(all, [("a".to_owned(), 1.5), ("b".to_owned(), 2.0)]);
    assert_eq!(client.zrange::<String>("z", ZRange::scores(1.6..)).await.expect("ZRANGE"), ["b"]);
    assert_eq!(client.zrange::<String>("z", ZRange::scores(..2.0).limit(0, 5)).await.expect("ZRANGE"), ["a"]);
    assert_eq!(client.zrange::<String>("z", ZRange::ranks(0, 0).descending()).await.expect("ZRANGE"), ["b"]);
    assert_eq!(client.zcount("z", 1.5..=2.0).await.expect("ZCOUNT"), 2);

    assert_eq!(client.zrange_store("{z}3", "z", ZRange::ranks(0, -1)).await.expect("ZRANGESTORE"), 2);
    let sets = [("z", 1.0), ("{z}3", 10.0)];
    assert_eq!(client.zinterstore_weighted("{z}4", sets, Aggregate::Max).await.expect("ZINTERSTORE"), 2);
    assert_eq!(client.zscore("{z}4", "b").await.expect("ZSCORE"), Some(20.0));
    assert_eq!(client.zdiff::<String>(["z", "{z}3"]).await.expect("ZDIFF"), Vec::<String>::new());

    let popped = client.zmpop::<String>(["{z}none", "{z}4"], true, 1).await.expect("ZMPOP");
    assert_eq!(popped, Some(("{z}4".to_owned(), vec![("b".to_owned(), 20.0)])));
    assert_eq!(client.zremrange_by_score("{z}3", ..=1.5).await.expect("ZREMRANGEBYSCORE"), 1);
    assert_eq!(client.zpopmin::<String>("z", 1).await.expect("ZPOPMIN"), [("a".to_owned(), 1.5)]);
    let popped = client.bzpopmax::<String>("z", Duration::from_secs(1)).await.expect("BZPOPMAX");
    assert_eq!(popped, Some(("z".to_owned(), "b".to_owned(), 2.0)));

    client.zadd("z", "x", f64::NEG_INFINITY).await.expect("ZADD");
    let union = client.zunion_with_scores::<String>(["z", "{z}2"]).await.expect("ZUNION");
    assert_eq!(union, [("x".to_owned(), f64::NEG_INFINITY)]);
}

#[tokio::test]
async fn bits_estimates_and_places() {
    let (_node, client) = start_node_and_client().await;
    assert!(!client.setbit("b", 7, true).await.expect("SETBIT"));
    assert!(client.getbit("b", 7).await.expect("GETBIT"));
    assert_eq!(client.bitcount("b").await.expect("BITCOUNT"), 1);
    assert_eq!(client.bitop("NOT", "{b}2", "b").await.expect("BITOP"), 1);

    let counter = BitInt::Unsigned(8);
    let operations = [
        BitFieldOp::Set(counter, 0, 250),
        BitFieldOp::IncrBy(counter, 0, 10, Overflow::Saturate),
        BitFieldOp::IncrBy(counter, 0, 1, Overflow::Fail),
    ];
    assert_eq!(client.bitfield("{b}3", operations).await.expect("BITFIELD"), [Some(0), Some(255), None]);
    assert_eq!(client.bitfield("{b}3", [BitFieldOp::Get(counter, 0)]).await.expect("BITFIELD_RO"), [Some(255)]);

    assert!(client.pfadd("p", ["a", "b"]).await.expect("PFADD"));
    assert_eq!(client.pfcount("p").await.expect("PFCOUNT"), 2);

    client.geoadd("g", 13.361389, 38.115556, "Palermo").await.expect("GEOADD");
    client.geoadd("g", 15.087269, 37.502669, "Catania").await.expect("GEOADD");
    let km = client.geodist("g", "Palermo", "Catania", GeoUnit::Kilometres).await.expect("GEODIST").expect("both");
    assert!((km - 166.27).abs() < 0.1, "{km}");

    let shape = GeoShape::Radius(200.0, GeoUnit::Kilometres);
    let search = GeoSearch::around(15.0, 37.0, shape).nearest(10);
    let near: Vec<String> = client.geosearch("g", search).await.expect("GEOSEARCH");
    assert_eq!(near, ["Catania", "Palermo"]);

    let search = GeoSearch::around_member("Palermo", shape);
    let near = client.geosearch_with_distances::<String>("g", search.clone().farthest(1)).await.expect("GEOSEARCH");
    assert!(matches!(near.as_slice(), [(name, km)] if name == "Catania" && (km - 166.27).abs() < 0.1), "{near:?}");
    assert_eq!(client.geosearch_store("{g}2", "g", search).await.expect("GEOSEARCHSTORE"), 2);

    let places = client.geopos("g", ["Palermo", "x"]).await.expect("GEOPOS");
    assert!(matches!(places.as_slice(), [Some(_), None]));
}

#[tokio::test]
async fn the_server() {
    let (_node, client) = start_node_and_client().await;
    client.ping().await.expect("PING");
    assert!(client.time().await.expect("TIME").0 > 1_700_000_000);
    assert!(client.info("server").await.expect("INFO").contains("redis_version"));
    client.config_set("ttl-jitter", 0).await.expect("CONFIG SET");
    let found = client.config_get("ttl-jitter").await.expect("CONFIG GET");
    assert_eq!(found.get("ttl-jitter").map(String::as_str), Some("0"));
    client.set("k", "v").await.expect("SET");
    client.flushall().await.expect("FLUSHALL");
    assert_eq!(client.dbsize().await.expect("DBSIZE"), 0);
}

use rondache_request::args::OwnedArgs;

use super::{FieldArgs, NUMFIELDS_ERROR};
use crate::executor::harness::Harness;

#[test]
fn field_is_hidden_from_its_deadline_on() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1 b 2");
    assert_eq!(node.run_flattened("HPEXPIRE h 1500 FIELDS 2 a none"), ":1 :-2");

    node.now += 1499;
    assert_eq!(node.run_flattened("HGET h a"), "1");
    assert_eq!(node.run_flattened("HTTL h FIELDS 3 a b none"), ":0 :-1 :-2");

    node.now += 1;
    assert_eq!(node.run_flattened("HMGET h a b"), "$-1 2");
    assert_eq!(node.run_flattened("HLEN h"), ":2", "it counts until it is removed");
    assert_eq!(node.run_flattened("HGETALL h"), "b 2");
    assert_eq!(node.run_flattened("HEXISTS h a"), ":0");
    assert_eq!(node.run_flattened("HSCAN h 0 NOVALUES"), "0 b");
    assert_eq!(node.run_flattened("HRANDFIELD h 5"), "b");
}

#[test]
fn write_removes_expired_fields_on_replicas() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 5");
    node.run_flattened("HPEXPIRE h 10 FIELDS 1 a");
    node.take_effects();
    node.now += 10;
    assert_eq!(node.run_flattened("HINCRBY h a 1"), ":1");
    assert_eq!(node.take_effects(), ["HDEL h a", "DEL h", "HINCRBY h a 1"]);
    assert_eq!(node.run_flattened("HTTL h FIELDS 1 a"), ":-1");
}

#[test]
fn hash_is_deleted_with_its_last_field() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1");
    assert_eq!(node.run_flattened("HEXPIRE h 0 FIELDS 1 a"), ":2");
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
    node.run_flattened("HSET h a 1");
    node.run_flattened("HPEXPIRE h 5 FIELDS 1 a");
    node.now += 5;
    assert_eq!(node.run_flattened("HDEL h a"), ":0");
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
}

#[test]
fn hset_removes_the_deadline_and_hincrby_keeps_it() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1 b 1");
    node.run_flattened("HEXPIRE h 100 FIELDS 2 a b");
    node.run_flattened("HSET h a 2");
    assert_eq!(node.run_flattened("HINCRBYFLOAT h b 0.5"), "1.5");
    assert_eq!(node.run_flattened("HTTL h FIELDS 2 a b"), ":-1 :100");
}

#[test]
fn conditions_apply_to_each_field() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1 b 1");
    node.run_flattened("HEXPIRE h 100 FIELDS 1 a");
    assert_eq!(node.run_flattened("HEXPIRE h 200 NX FIELDS 2 a b"), ":0 :1");
    assert_eq!(node.run_flattened("HEXPIRE h 150 GT FIELDS 2 a b"), ":1 :0");
    assert_eq!(node.run_flattened("HEXPIRE h 150 LT FIELDS 2 a b"), ":0 :1");
    assert_eq!(node.run_flattened("HPERSIST h FIELDS 3 a b c"), ":1 :1 :-2");
    assert_eq!(node.run_flattened("HEXPIRE h 10 XX FIELDS 1 a"), ":0");
    assert_eq!(node.run_flattened("HEXPIRE h 10 GT FIELDS 1 a"), ":0");
    assert_eq!(node.run_flattened("HEXPIRE h 10 LT FIELDS 1 a"), ":1");
}

#[test]
fn hgetex_returns_values_and_changes_deadlines() {
    let mut node = Harness::without_ttl_jitter();
    assert_eq!(node.run_flattened("HGETEX h EX 10 FIELDS 2 a b"), "$-1 $-1");
    node.run_flattened("HSET h a 1");
    assert_eq!(node.run_flattened("HGETEX h EX 10 FIELDS 2 a b"), "1 $-1");
    assert_eq!(node.run_flattened("HPTTL h FIELDS 1 a"), ":10000");
    assert_eq!(node.run_flattened("HGETEX h PERSIST FIELDS 1 a"), "1");
    assert_eq!(node.run_flattened("HPTTL h FIELDS 1 a"), ":-1");
    assert_eq!(node.run_flattened("HGETEX h PXAT 5 FIELDS 1 a"), "1");
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
    assert!(node.run_flattened("HGETEX h PERSIST EX 5 FIELDS 1 a").starts_with("-ERR syntax error"));
}

#[test]
fn hgetdel_returns_and_removes_fields() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1 b 2");
    assert_eq!(node.run_flattened("HGETDEL h FIELDS 3 a a b"), "1 $-1 2");
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
}

#[test]
fn hsetex_sets_all_fields_or_none() {
    let mut node = Harness::without_ttl_jitter();
    assert_eq!(node.run_flattened("HSETEX h FXX EX 10 FIELDS 1 a 1"), ":0");
    assert_eq!(node.run_flattened("HSETEX h FNX EX 10 FIELDS 2 a 1 b 2"), ":1");
    assert_eq!(node.run_flattened("HSETEX h FNX FIELDS 2 c 1 b 3"), ":0");
    assert_eq!(node.run_flattened("HSETEX h KEEPTTL FIELDS 1 a 5"), ":1");
    assert_eq!(node.run_flattened("HSETEX h FXX FIELDS 1 b 6"), ":1");
    assert_eq!(node.run_flattened("HMGET h a b c"), "5 6 $-1");
    assert_eq!(node.run_flattened("HTTL h FIELDS 2 a b"), ":10 :-1");
    assert_eq!(node.run_flattened("HSETEX h PXAT 1 FIELDS 2 a 1 b 1"), ":1");
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
}

#[test]
fn effects_contain_final_deadlines_and_sums() {
    let mut node = Harness::without_ttl_jitter();
    node.run_flattened("HSET h a 1 b 1");
    node.take_effects();

    node.run_flattened("HEXPIRE h 100 NX FIELDS 2 a none");
    node.run_flattened("HINCRBYFLOAT h a 0.5");
    node.run_flattened("HINCRBYFLOAT h b 0.5");
    node.run_flattened("HSETEX h FNX PX 50 FIELDS 1 c 1");

    assert_eq!(
        node.take_effects(),
        [
            "HPEXPIREAT h 1700000100000 FIELDS 1 a",
            "HSETEX h KEEPTTL FIELDS 1 a 1.5",
            "HSET h b 1.5",
            "HSETEX h PXAT 1700000000050 FIELDS 1 c 1"
        ]
    );
}

#[test]
fn replica_has_the_same_fields_as_its_owner() {
    let mut owner = Harness::without_ttl_jitter();
    let mut copy = Harness::without_ttl_jitter();
    owner.run_flattened("HSETEX h PX 500 FIELDS 3 a 1 b 2 c 3");
    owner.run_flattened("HPEXPIRE h 700 FIELDS 1 b");
    owner.run_flattened("HPERSIST h FIELDS 1 a");
    owner.replicate_to(&mut copy);
    assert_eq!(copy.run_flattened("HPTTL h FIELDS 3 a b c"), ":-1 :700 :500");
    owner.now += 500;
    owner.run_flattened("HINCRBY h c 1");
    owner.replicate_to(&mut copy);
    assert_eq!(copy.run_flattened("HMGET h a b c"), "1 2 1");
    assert_eq!(copy.run_flattened("HPTTL h FIELDS 1 c"), ":-1");
}

#[test]
fn replica_hides_expired_fields_but_does_not_delete_them() {
    let mut owner = Harness::without_ttl_jitter();
    let mut copy = Harness::without_ttl_jitter();
    owner.run_flattened("HSETEX h PX 500 FIELDS 1 a 1");
    owner.replicate_to(&mut copy);
    copy.now += 500;
    assert_eq!(copy.run_flattened("HGET h a"), "$-1");
    assert_eq!(copy.run_flattened("EXISTS h"), ":1");
}

#[test]
fn failed_increment_creates_no_hash() {
    let mut node = Harness::without_ttl_jitter();
    assert!(node.run_flattened("HINCRBYFLOAT h a inf").starts_with("-ERR"));
    assert_eq!(node.run_flattened("EXISTS h"), ":0");
    node.run_flattened("HSET h a text b 9223372036854775807");
    assert_eq!(node.run_flattened("HINCRBY h a 1"), "-ERR hash value is not an integer");
    assert_eq!(node.run_flattened("HINCRBYFLOAT h a 1"), "-ERR hash value is not a float");
    assert_eq!(node.run_flattened("HINCRBY h b 1"), "-ERR increment or decrement would overflow");
}

fn parse_fields(words: &[&str], step: usize) -> Result<Vec<Vec<u8>>, String> {
    let owned = OwnedArgs::from_parts(words);
    let fields = FieldArgs::parse(&owned.as_args(), 0, step, NUMFIELDS_ERROR).map_err(|error| error.to_string())?;
    Ok(fields.names().map(<[u8]>::to_vec).collect())
}

#[test]
fn fields_are_read_up_to_their_count() {
    assert_eq!(parse_fields(&["fields", "2", "a", "b"], 1), Ok(vec![b"a".to_vec(), b"b".to_vec()]));
    assert_eq!(parse_fields(&["FIELDS", "2", "a", "1", "b", "2"], 2), Ok(vec![b"a".to_vec(), b"b".to_vec()]));
}

#[test]
fn a_count_that_does_not_match_is_refused() {
    assert!(parse_fields(&["FIELDS", "1", "a", "b"], 1).is_err());
    assert!(parse_fields(&["FIELDS", "2", "a", "b"], 2).is_err());
    assert!(parse_fields(&["FIELDS", "3", "a", "b"], 1).is_err());
    assert!(parse_fields(&["FIELDS", "9223372036854775807"], 2).is_err());
    assert!(parse_fields(&["FIELDS", "0"], 1).is_err());
    assert!(parse_fields(&["FIELDS"], 1).is_err());
    assert!(parse_fields(&["1", "a"], 1).is_err());
}

#[test]
fn write_removes_few_expired_fields_beside_its_own() {
    let mut node = Harness::without_ttl_jitter();
    (0..100).for_each(|field| drop(node.run_flattened(&format!("HSETEX h PX 10 FIELDS 1 {field} v"))));
    node.now += 10;
    assert_eq!([node.run_flattened("HDEL h 50"), node.run_flattened("HLEN h")], [":0", ":99"]);
    node.now += 1000;
    assert_eq!([node.run_flattened("HDEL h 60"), node.run_flattened("HLEN h")], [":0", ":96"]);
}

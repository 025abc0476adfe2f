//! The workloads: a random mix over the keyspace, and a fill that visits every key once.

use std::sync::Arc;
use std::time::Duration;

use crate::load::Workload;
use crate::load::distribution::{Distribution, DistributionKind};
use crate::load::keys::KeyFormat;
use crate::load::operation::{Mix, Operation};
use crate::load::prepare::RATE_LIMITER_SHA;
use crate::load::values::{SizeRange, SizeSpread, ValuePool};
use crate::net::encode::{push_array_header, push_bulk, push_bulk_header, push_decimal, push_request};

/// With a fixed value size of at least this and no TTL, all SETs share one value, which is sent without copying.
const SHARED_VALUE_BYTES_MIN: usize = 8 << 10;

/// The settings of a generator.
#[derive(Debug, Clone)]
pub struct GeneratorConfig {
    /// Size of the keyspace.
    pub keys: u64,
    /// Exact key size in bytes.
    pub key_size: usize,
    /// Value sizes in bytes.
    pub value_size: SizeRange,
    /// How value sizes are drawn.
    pub value_spread: SizeSpread,
    /// How keys are drawn.
    pub distribution: DistributionKind,
    /// The operations.
    pub mix: Mix,
    /// TTL of values that are written by SET, whole seconds.
    pub ttl: Option<Duration>,
    /// Seed of every random choice.
    pub seed: u64,
}

/// Encodes requests by the configuration.
#[derive(Debug, Clone)]
pub struct Generator {
    rng: fastrand::Rng,
    keys: KeyFormat,
    keyspace: u64,
    distribution: Distribution,
    values: ValuePool,
    mix: Mix,
    /// The encoded `EX seconds` arguments.
    ttl_arguments: Option<Vec<u8>>,
    /// The value of every SET with its line end, if all values are the same.
    shared_value: Option<Arc<[u8]>>,
    /// Whether the last encoded request ends with `shared_value`.
    ends_in_shared_value: bool,
    /// The number of requests of the last operation.
    requests: u64,
    /// The id of the stream entry in the last generated XACK.
    acknowledged: u64,
}

impl Generator {
    /// A generator that draws operations and keys at random.
    ///
    /// # Errors
    /// [`crate::BenchError::Usage`] when the keys do not fit into their size.
    pub fn new(config: &GeneratorConfig) -> crate::Result<Self> {
        let mut rng = fastrand::Rng::with_seed(config.seed);
        let ttl_arguments = config.ttl.map(|ttl| {
            let mut arguments = Vec::new();
            push_bulk(&mut arguments, b"EX");
            push_bulk(&mut arguments, ttl.as_secs().max(1).to_string().as_bytes());
            arguments
        });

        let values = ValuePool::new(config.value_size, config.value_spread, &mut rng);
        let SizeRange { min, max } = config.value_size;
        let is_shared = min == max && min >= SHARED_VALUE_BYTES_MIN && ttl_arguments.is_none();

        Ok(Self {
            keys: KeyFormat::new(config.key_size, config.keys)?,
            keyspace: config.keys.max(1),
            distribution: Distribution::new(config.distribution, config.keys),
            shared_value: is_shared.then(|| [values.random_slice(max, &mut rng), b"\r\n"].concat().into()),
            ends_in_shared_value: false,
            requests: 1,
            acknowledged: 0,
            values,
            mix: config.mix.clone(),
            ttl_arguments,
            rng,
        })
    }

    /// A generator that SETs the keys in order, so that `config.keys` requests write every key once.
    ///
    /// # Errors
    /// As [`Generator::new`].
    pub fn for_filling(config: &GeneratorConfig) -> crate::Result<Self> {
        Self::new(&GeneratorConfig {
            distribution: DistributionKind::Sequential,
            mix: Mix::only(Operation::Set),
            ..config.clone()
        })
    }

    fn push_key(&mut self, out: &mut Vec<u8>) {
        let n = self.distribution.draw(&mut self.rng);
        self.keys.push(n, out);
    }

    fn push_head_and_key(&mut self, out: &mut Vec<u8>, head: &[u8]) {
        out.extend_from_slice(head);
        self.push_key(out);
    }

    /// A member name as `redis-benchmark` writes it.
    fn push_member(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"$20\r\nelement:");
        let n = self.distribution.draw(&mut self.rng);
        push_padded(out, n, 12);
        out.extend_from_slice(b"\r\n");
    }

    fn push_set(&mut self, out: &mut Vec<u8>) {
        let head: &[u8] = match self.ttl_arguments {
            Some(_) => b"*5\r\n$3\r\nSET\r\n",
            None => b"*3\r\n$3\r\nSET\r\n",
        };
        self.push_head_and_key(out, head);

        if let Some(value) = &self.shared_value {
            push_bulk_header(out, value.len() - b"\r\n".len());
            self.ends_in_shared_value = true;
            return;
        }

        self.values.push(&mut self.rng, out);
        if let Some(arguments) = &self.ttl_arguments {
            out.extend_from_slice(arguments);
        }
    }

    fn push_collection_request(&mut self, operation: Operation, out: &mut Vec<u8>) {
        match operation {
            Operation::Lpush => {
                out.extend_from_slice(b"*3\r\n$5\r\nLPUSH\r\n$6\r\nmylist\r\n");
                self.values.push(&mut self.rng, out);
            }
            Operation::Rpush => {
                out.extend_from_slice(b"*3\r\n$5\r\nRPUSH\r\n$6\r\nmylist\r\n");
                self.values.push(&mut self.rng, out);
            }
            Operation::Lpop => out.extend_from_slice(b"*2\r\n$4\r\nLPOP\r\n$6\r\nmylist\r\n"),
            Operation::Rpop => out.extend_from_slice(b"*2\r\n$4\r\nRPOP\r\n$6\r\nmylist\r\n"),
            Operation::Lrange(n) => {
                out.extend_from_slice(b"*4\r\n$6\r\nLRANGE\r\n$6\r\nmylist\r\n$1\r\n0\r\n");
                push_bulk(out, n.saturating_sub(1).to_string().as_bytes());
            }
            Operation::Hset => {
                out.extend_from_slice(b"*4\r\n$4\r\nHSET\r\n$6\r\nmyhash\r\n");
                self.push_member(out);
                self.values.push(&mut self.rng, out);
            }
            Operation::Hget => {
                out.extend_from_slice(b"*3\r\n$4\r\nHGET\r\n$6\r\nmyhash\r\n");
                self.push_member(out);
            }
            Operation::Sadd => {
                out.extend_from_slice(b"*3\r\n$4\r\nSADD\r\n$5\r\nmyset\r\n");
                self.push_member(out);
            }
            Operation::Spop => out.extend_from_slice(b"*2\r\n$4\r\nSPOP\r\n$5\r\nmyset\r\n"),
            Operation::Sismember => {
                out.extend_from_slice(b"*3\r\n$9\r\nSISMEMBER\r\n$5\r\nmyset\r\n");
                self.push_member(out);
            }
            Operation::Zadd => {
                out.extend_from_slice(b"*4\r\n$4\r\nZADD\r\n$6\r\nmyzset\r\n$12\r\n");
                push_padded(out, self.rng.u64(..self.keyspace), 12);
                out.extend_from_slice(b"\r\n");
                self.push_member(out);
            }
            _ => {
                out.extend_from_slice(b"*3\r\n$6\r\nZSCORE\r\n$6\r\nmyzset\r\n");
                self.push_member(out);
            }
        }
    }

    fn push_xreadgroup_and_xack(&mut self, out: &mut Vec<u8>) {
        self.acknowledged += 1;
        push_request(out, &[b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"1", b"STREAMS", b"myqueue", b">"]);
        push_request(out, &[b"XACK", b"myqueue", b"g", self.acknowledged.to_string().as_bytes()]);
        self.requests = 2;
    }

    fn push_transaction(&mut self, sets: u32, out: &mut Vec<u8>) {
        let tag = self.distribution.draw(&mut self.rng) / u64::from(sets);
        push_request(out, &[b"MULTI"]);
        for nth in 0..sets {
            out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
            push_bulk(out, format!("{{{tag}}}:{nth}").as_bytes());
            self.values.push(&mut self.rng, out);
        }
        push_request(out, &[b"EXEC"]);
        self.requests = u64::from(sets) + 2;
    }

    fn push_mget_or_mset(&mut self, n: u32, with_values: bool, out: &mut Vec<u8>) {
        push_array_header(out, 1 + n as usize * if with_values { 2 } else { 1 });
        out.extend_from_slice(if with_values { b"$4\r\nMSET\r\n" } else { b"$4\r\nMGET\r\n" });
        for _ in 0..n {
            self.push_key(out);
            if with_values {
                self.values.push(&mut self.rng, out);
            }
        }
    }
}

impl Workload for Generator {
    fn encode(&mut self, out: &mut Vec<u8>) {
        self.requests = 1;
        match self.mix.draw(&mut self.rng) {
            Operation::Get => self.push_head_and_key(out, b"*2\r\n$3\r\nGET\r\n"),
            Operation::Set => self.push_set(out),
            Operation::Ping => out.extend_from_slice(b"*1\r\n$4\r\nPING\r\n"),
            Operation::Incr => {
                out.extend_from_slice(b"*2\r\n$4\r\nINCR\r\n$20\r\ncounter:");
                let n = self.distribution.draw(&mut self.rng);
                push_padded(out, n, 12);
                out.extend_from_slice(b"\r\n");
            }
            Operation::Del => self.push_head_and_key(out, b"*2\r\n$3\r\nDEL\r\n"),
            Operation::Exists => self.push_head_and_key(out, b"*2\r\n$6\r\nEXISTS\r\n"),
            Operation::Expire => {
                self.push_head_and_key(out, b"*3\r\n$6\r\nEXPIRE\r\n");
                out.extend_from_slice(b"$3\r\n100\r\n");
            }
            Operation::Mget(n) => self.push_mget_or_mset(n, false, out),
            Operation::Mset(n) => self.push_mget_or_mset(n, true, out),
            Operation::Xadd => push_xadd(out, b"mystream", b"*"),
            Operation::Xrange(n) => {
                push_request(out, &[b"XRANGE", b"myqueue", b"-", b"+", b"COUNT", n.to_string().as_bytes()])
            }
            Operation::Consume => self.push_xreadgroup_and_xack(out),
            Operation::Limiter => {
                let key = format!("limit:{}", self.distribution.draw(&mut self.rng));
                push_request(out, &[b"EVALSHA", RATE_LIMITER_SHA, b"1", key.as_bytes(), b"3600"]);
            }
            Operation::Multi(n) => self.push_transaction(n, out),
            other => self.push_collection_request(other, out),
        }
    }

    fn last_request_count(&self) -> u64 {
        self.requests
    }

    fn take_shared_body(&mut self) -> Option<Arc<[u8]>> {
        if std::mem::take(&mut self.ends_in_shared_value) { self.shared_value.clone() } else { None }
    }
}

/// Appends an XADD with five fields of 10 B.
pub(super) fn push_xadd(out: &mut Vec<u8>, key: &[u8], id: &[u8]) {
    let value = b"abcdefghij";
    push_request(out, &[b"XADD", key, id, b"f1", value, b"f2", value, b"f3", value, b"f4", value, b"f5", value]);
}

/// Appends `n` in `width` digits, zero-padded.
fn push_padded(out: &mut Vec<u8>, mut n: u64, width: usize) {
    let start = out.len();
    out.resize(start + width, b'0');
    for digit in out[start..].iter_mut().rev() {
        if n == 0 {
            break;
        }
        *digit = b'0' + (n % 10) as u8;
        n /= 10;
    }

    if n > 0 {
        out.truncate(start);
        push_decimal(out, n);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Value;

    fn config(mix: &str) -> GeneratorConfig {
        GeneratorConfig {
            keys: 100,
            key_size: 16,
            value_size: SizeRange { min: 3, max: 3 },
            value_spread: SizeSpread::Uniform,
            distribution: DistributionKind::Uniform,
            mix: mix.parse().expect("a known mix"),
            ttl: None,
            seed: 5,
        }
    }

    fn first_request(config: &GeneratorConfig) -> Vec<u8> {
        let mut out = Vec::new();
        Generator::new(config).expect("fits").encode(&mut out);
        out
    }

    #[test]
    #[ignore = ".ci/ignored long"]
    fn every_operation_encodes_one_well_formed_request() {
        for name in [
            "ping",
            "get",
            "set",
            "incr",
            "del",
            "exists",
            "expire",
            "lpush",
            "rpush",
            "lpop",
            "rpop",
            "lrange100",
            "hset",
            "hget",
            "sadd",
            "spop",
            "sismember",
            "zadd",
            "zscore",
            "mget10",
            "mset10",
        ] {
            let bytes = first_request(&config(name));
            let mut rest = &bytes[..];
            let value = crate::net::read_value(&mut rest).expect("a RESP array");
            assert!(rest.is_empty(), "{name}");

            let Value::Array(arguments) = value else { panic!("{name} is no array") };
            let Value::Bulk(command) = &arguments[0] else { panic!("{name} has no command") };
            assert!(name.to_uppercase().starts_with(&*String::from_utf8_lossy(command)), "{name}");
        }
    }

    #[test]
    fn a_ttl_becomes_an_ex_argument() {
        let mut with_ttl = config("set");
        with_ttl.ttl = Some(Duration::from_secs(30));
        let bytes = first_request(&with_ttl);
        assert!(bytes.ends_with(b"$2\r\nEX\r\n$2\r\n30\r\n"));
    }

    #[test]
    fn long_value_is_returned_separately_from_its_request() {
        let mut config = config("set");
        config.value_size = SizeRange { min: 20_000, max: 20_000 };
        let mut generator = Generator::new(&config).expect("fits");
        let mut out = Vec::new();
        generator.encode(&mut out);
        out.extend_from_slice(&generator.take_shared_body().expect("a body"));
        assert!(generator.take_shared_body().is_none());
        let Ok(Value::Array(arguments)) = crate::net::read_value(&mut &out[..]) else { panic!("no array") };
        assert!(matches!(&arguments[2], Value::Bulk(value) if value.len() == 20_000));
    }

    #[test]
    fn fill_sets_every_key_once() {
        let mut fill = Generator::for_filling(&config("get")).expect("fits");
        let mut seen = std::collections::HashSet::new();
        for _ in 0..100 {
            let mut out = Vec::new();
            fill.encode(&mut out);
            let Ok(Value::Array(arguments)) = crate::net::read_value(&mut &out[..]) else { panic!("no array") };
            let Value::Bulk(key) = &arguments[1] else { panic!("no key") };
            seen.insert(key.clone());
        }
        assert_eq!(seen.len(), 100);
    }
}

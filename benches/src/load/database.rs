//! The database behind a cache-aside application.
//!
//! The value of a key is computed from the key and a file of records, and contains the key's number. So every reply
//! can be checked without a copy of the cache. Values never change, so the check cannot find a stale read.

use std::path::Path;

use crate::error::{BenchError, Context, Result};
use crate::net::Value;
use crate::net::encode::{push_decimal, push_request};

const HASH_FIELDS: [&[u8]; 4] = [b"head", b"body", b"links", b"tail"];

/// The type and size of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A string with the first 64 to 319 bytes of a record.
    Snippet,
    /// A string with one record.
    Record,
    /// A hash with one record in four fields.
    Hash,
    /// A string with 4 to 35 records.
    Page,
}

/// Something that the application reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    /// Each shape has keys of its own.
    pub shape: Shape,
    /// The number in the key.
    pub number: u64,
    /// The TTL with which the item is cached, in seconds.
    pub ttl_s: u32,
}

impl Item {
    /// The item's key in the cache.
    pub fn key(self) -> String {
        let prefix = match self.shape {
            Shape::Snippet => "snippet",
            Shape::Record => "record",
            Shape::Hash => "hash",
            Shape::Page => "page",
        };

        format!("{prefix}:{:09}", self.number)
    }

    /// Appends the request that reads the item.
    pub fn push_read(self, out: &mut Vec<u8>) {
        let command: &[u8] = if self.shape == Shape::Hash { b"HGETALL" } else { b"GET" };
        push_request(out, &[command, self.key().as_bytes()]);
    }
}

/// The meaning of the reply to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// The cache has the item's value.
    Hit,
    /// The cache does not have the key.
    Miss,
    /// The cache has returned anything else.
    Wrong,
}

/// The source of all values.
#[derive(Debug)]
pub struct Database {
    /// Not empty.
    records: Vec<String>,
}

impl Database {
    /// Reads a file with a JSON object on each line.
    ///
    /// # Errors
    /// The file cannot be read, or is empty.
    pub fn open(path: &Path) -> Result<Self> {
        Self::from_lines(&std::fs::read_to_string(path).context(|| format!("reading {}", path.display()))?)
    }

    pub(super) fn from_lines(text: &str) -> Result<Self> {
        let records: Vec<String> = text.lines().map(str::to_owned).collect();
        if records.is_empty() {
            return Err(BenchError::Usage("the file of values is empty".to_owned()));
        }

        Ok(Self { records })
    }

    /// Appends the requests that cache the item, and returns their number.
    pub fn push_write(&self, item: Item, out: &mut Vec<u8>) -> usize {
        let key = item.key();
        let value = self.value(item);
        let ttl = item.ttl_s.to_string();

        if item.shape != Shape::Hash {
            push_request(out, &[b"SET", key.as_bytes(), &value, b"EX", ttl.as_bytes()]);
            return 1;
        }

        let mut words = vec![b"HSET", key.as_bytes()];
        words.extend(fields(&value).flatten());
        push_request(out, &words);
        push_request(out, &[b"EXPIRE", key.as_bytes(), ttl.as_bytes()]);
        2
    }

    /// Compares every byte of a reply with the item's value.
    pub fn check(&self, item: Item, reply: &Value) -> Lookup {
        match (item.shape == Shape::Hash, reply) {
            (false, Value::Null) => Lookup::Miss,
            (false, Value::Bulk(bytes)) if *bytes == self.value(item) => Lookup::Hit,
            (true, Value::Array(words)) if words.is_empty() => Lookup::Miss,
            (true, Value::Array(words)) if is_hash_of(words, &self.value(item)) => Lookup::Hit,
            _ => Lookup::Wrong,
        }
    }

    fn value(&self, item: Item) -> Vec<u8> {
        let mut rng = fastrand::Rng::with_seed(item.number);
        let count = if item.shape == Shape::Page { rng.usize(4..36) } else { 1 };

        let mut value = Vec::with_capacity(count << 10);
        for _ in 0..count {
            let record = &self.records[rng.usize(..self.records.len())];
            value.extend_from_slice(b"{\"id\":");
            push_decimal(&mut value, item.number);
            value.push(b',');
            value.extend_from_slice(record.strip_prefix('{').unwrap_or(record).as_bytes());
        }

        if item.shape == Shape::Snippet {
            value.truncate(rng.usize(64..320));
        }
        value
    }
}

/// Splits a value into the names and contents of a hash's fields.
fn fields(value: &[u8]) -> impl Iterator<Item = [&[u8]; 2]> {
    HASH_FIELDS.into_iter().zip(value.chunks(value.len().div_ceil(HASH_FIELDS.len()))).map(Into::into)
}

/// Whether the reply of HGETALL has exactly the fields of `value`, in any order.
fn is_hash_of(words: &[Value], value: &[u8]) -> bool {
    let is_in_reply = |field: [&[u8]; 2]| {
        words
            .chunks(2)
            .any(|pair| matches!(pair, [Value::Bulk(name), Value::Bulk(content)] if [&name[..], &content[..]] == field))
    };

    words.len() == 2 * fields(value).count() && fields(value).all(is_in_reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_of_another_key_is_wrong_even_with_the_same_record() {
        let database = Database::from_lines(r#"{"Package":"bash"}"#).unwrap();

        for shape in [Shape::Snippet, Shape::Record, Shape::Hash, Shape::Page] {
            let item = Item { shape, number: 7, ttl_s: 1 };
            let mut request = Vec::new();
            database.push_write(item, &mut request);

            let Ok(Value::Array(words)) = crate::net::read_value(&mut &request[..]) else { panic!("no request") };
            let reply = if shape == Shape::Hash { Value::Array(words[2..].to_vec()) } else { words[2].clone() };

            assert_eq!(database.check(item, &reply), Lookup::Hit);
            assert_eq!(database.check(Item { number: 8, ..item }, &reply), Lookup::Wrong);
        }
    }
}

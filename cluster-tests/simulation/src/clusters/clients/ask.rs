//! The requests that clients send, and the meaning of the replies.

use std::sync::OnceLock;

use bytes::Bytes;
use rondache_linearizable::Action;
use rondache_protocol::{
    resp::{
        decoder::{ReplyDecoder, ReplyLimits},
        value::Value,
    },
    slot::slot_of,
    time::ComponentTime,
};

/// What one linearizability check covers: a key, a hash's field, or a pair of keys that are always changed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::clusters) struct CheckedKey {
    pub(in crate::clusters) slot: u16,
    key: KeyKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyKind {
    /// A key that clients use all the time.
    Hot,
    Pair,
    /// One of a slot's numbered keys that clients rarely write, so that a wrong value survives until it is checked.
    /// Keys with odd numbers are hashes.
    Cold(u8),
}

impl CheckedKey {
    pub(super) fn hot(slot: u16) -> Self {
        Self { slot, key: KeyKind::Hot }
    }

    /// The rarely written keys of a slot.
    pub(super) fn cold_keys(slot: u16) -> impl ExactSizeIterator<Item = Self> {
        (0..COLD_KEYS_PER_SLOT).map(move |number| Self { slot, key: KeyKind::Cold(number) })
    }

    /// Builds a command on this key: `for_hash` with a field if the key is a hash, or else `for_string`.
    fn command(self, for_string: &str, for_hash: &str) -> String {
        match self.key {
            KeyKind::Cold(number) if number % 2 == 1 => format!("{for_hash} {} f", self.name()),
            _ => format!("{for_string} {}", self.name()),
        }
    }

    /// The name of its key, or of the first of a pair.
    pub(super) fn name(self) -> String {
        match self.key {
            KeyKind::Hot => hash_tag_of(self.slot).to_owned(),
            KeyKind::Pair => format!("{}a", hash_tag_of(self.slot)),
            KeyKind::Cold(number) => format!("{}{number}", hash_tag_of(self.slot)),
        }
    }

    /// The command that reads its value.
    pub(in crate::clusters) fn read_command(self) -> String {
        self.command("GET", "HGET")
    }
}

/// A command or transaction on the keys of some slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::clusters) enum ClientRequest {
    Get(CheckedKey),
    Set(CheckedKey, i64),
    Increment(CheckedKey),
    Delete(CheckedKey),
    /// RPUSH to a slot's list.
    Push(u16, i64),
    /// BLPOP from the lists of some slots.
    Pop(Vec<u16>),
    /// SET with PX, on a key that is used only to check deadlines. The fields are slot, value, and TTL in ms.
    SetWithTtl(u16, i64, u64),
    /// MGET, MSET and DEL of the keys of several slots.
    GetSome(Vec<u16>),
    SetSome(Vec<u16>, i64),
    DeleteSome(Vec<u16>),
    /// MSET of a slot's pair of keys.
    SetPair(u16, i64),
    /// INCR of both keys of a slot's pair in a transaction.
    IncrementPair(u16),
    /// MGET of both keys of a slot's pair.
    GetPair(u16),
    /// GET of both keys of a slot's pair in a transaction.
    GetPairInMulti(u16),
    /// Any command, of an application that checks the reply itself.
    Line(String),
}

/// The kinds of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::clusters) enum Role {
    /// A numbered client that reads and writes any keys.
    Plain(usize),
    /// A client that blocks on lists and pops their elements.
    Consumer,
    /// A client that caches the values that it reads until they are invalidated.
    Caching,
}

/// The requests that a client has sent together.
pub(in crate::clusters) struct Call {
    /// The client id for the linearizability checker. Each call counts as a separate client.
    pub(super) client: usize,
    pub(super) role: Role,
    pub(super) asks: Vec<ClientRequest>,
    /// The host that the client is connected to.
    pub(super) host: usize,
    pub(super) called_at: ComponentTime,
}

/// The TTLs of keys.
const TTL_MS: std::ops::Range<u64> = 300..20_000;
/// Half of all commands go to this many slots, to cause contention on their keys.
const HOT_SLOT_COUNT: u16 = 4;
/// The number of rarely written keys in each slot.
const COLD_KEYS_PER_SLOT: u8 = 16;
/// The number of slots in one command, and of commands in one pipeline.
const BATCH_LEN_RANGE: std::ops::Range<usize> = 2..6;

/// Chooses a slot: half of the time one of the first `HOT_SLOT_COUNT` slots, otherwise any.
pub(super) fn random_slot(random: &mut fastrand::Rng, slots: u16) -> u16 {
    if random.bool() { random.u16(..HOT_SLOT_COUNT) } else { random.u16(..slots) }
}

impl ClientRequest {
    /// Chooses a command on one key. `value` must be unique.
    pub(super) fn random_single_key(random: &mut fastrand::Rng, slot: u16, value: i64) -> Self {
        let cold = random.choice(CheckedKey::cold_keys(slot)).filter(|_| slot >= HOT_SLOT_COUNT && random.bool());
        let subject = cold.unwrap_or(CheckedKey::hot(slot));
        match random.u8(..20) {
            0..=8 => Self::Get(subject),
            9..=12 => Self::Set(subject, value),
            13..=16 => Self::Increment(subject),
            17 | 18 => Self::Delete(subject),
            _ => Self::SetWithTtl(slot, value, random.u64(TTL_MS)),
        }
    }

    /// Chooses a command or transaction on several keys, or a pipeline. `value` returns unique values.
    pub(super) fn random_multi_key_or_pipeline(
        random: &mut fastrand::Rng,
        slots: u16,
        mut value: impl FnMut() -> i64,
    ) -> Vec<Self> {
        let slot = random_slot(random, slots);
        let count = random.usize(BATCH_LEN_RANGE);
        let some = |random: &mut fastrand::Rng| random.choose_multiple(0..slots, count);

        let ask = match random.u8(..20) {
            0..=2 => Self::GetSome(some(random)),
            3..=5 => Self::SetSome(some(random), value()),
            6 => Self::DeleteSome(some(random)),
            7 => Self::SetPair(slot, value()),
            8..=10 => Self::IncrementPair(slot),
            11 | 12 => Self::GetPair(slot),
            13 | 14 => Self::GetPairInMulti(slot),
            15..=17 => return (0..count).map(|_| Self::random_single_key(random, slot, value())).collect(),
            _ => {
                let draw = |_| {
                    let slot = random_slot(random, slots);
                    Self::random_single_key(random, slot, value())
                };
                return (0..count).map(draw).collect();
            }
        };
        vec![ask]
    }

    /// The commands as text.
    fn command_lines(&self) -> Vec<String> {
        let tags = |slots: &[u16]| slots.iter().map(|slot| hash_tag_of(*slot)).collect::<Vec<_>>().join(" ");
        let in_turn = |name: &str, tag| {
            ["MULTI", &format!("{name} {tag}a"), &format!("{name} {tag}b"), "EXEC"].map(str::to_owned).to_vec()
        };
        let line = match self {
            Self::Line(line) => line.clone(),
            Self::Get(subject) => subject.read_command(),
            Self::Set(subject, value) => format!("{} {value}", subject.command("SET", "HSET")),
            Self::Increment(subject) => format!("{} 1", subject.command("INCRBY", "HINCRBY")),
            Self::Delete(subject) => subject.command("DEL", "HDEL"),
            Self::Push(slot, value) => format!("RPUSH {} {value}", list_key_of(*slot)),
            Self::Pop(slots) => {
                slots.iter().fold("BLPOP".to_owned(), |line, slot| format!("{line} {}", list_key_of(*slot))) + " 1"
            }
            Self::SetWithTtl(slot, value, ttl_ms) => format!("SET {}ttl {value} PX {ttl_ms}", hash_tag_of(*slot)),
            Self::GetSome(slots) => format!("MGET {}", tags(slots)),
            Self::SetSome(slots, value) => {
                slots.iter().fold("MSET".to_owned(), |line, slot| format!("{line} {} {value}", hash_tag_of(*slot)))
            }
            Self::DeleteSome(slots) => format!("DEL {}", tags(slots)),
            Self::SetPair(slot, value) => format!("MSET {0}a {value} {0}b {value}", hash_tag_of(*slot)),
            Self::GetPair(slot) => format!("MGET {0}a {0}b", hash_tag_of(*slot)),
            Self::IncrementPair(slot) => return in_turn("INCR", hash_tag_of(*slot)),
            Self::GetPairInMulti(slot) => return in_turn("GET", hash_tag_of(*slot)),
        };
        vec![line]
    }

    /// Appends the commands in RESP.
    fn encode_into(&self, request: &mut Vec<u8>) {
        for line in self.command_lines() {
            let words: Vec<&str> = line.split(' ').collect();
            request.extend(rondache_protocol::resp::client::encode_request(&words));
        }
    }

    /// The number of replies that the request gets. For a transaction only the last one, that of EXEC, has the result.
    pub(super) fn reply_count(&self) -> usize {
        self.command_lines().len()
    }

    pub(in crate::clusters) fn slots(&self) -> Vec<u16> {
        match self {
            Self::GetSome(slots) | Self::SetSome(slots, _) | Self::DeleteSome(slots) | Self::Pop(slots) => {
                slots.clone()
            }
            Self::Get(subject) | Self::Set(subject, _) | Self::Increment(subject) | Self::Delete(subject) => {
                vec![subject.slot]
            }
            Self::Push(slot, _)
            | Self::SetWithTtl(slot, ..)
            | Self::SetPair(slot, _)
            | Self::IncrementPair(slot)
            | Self::GetPair(slot)
            | Self::GetPairInMulti(slot) => vec![*slot],
            Self::Line(_) => Vec::new(),
        }
    }

    pub(in crate::clusters) fn is_write(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::GetSome(_) | Self::GetPair(_) | Self::GetPairInMulti(_))
    }

    /// What the request has read or written, for the history check. `reply` is the reply to its last command.
    pub(super) fn actions_from_reply(&self, reply: &Value) -> Vec<(CheckedKey, Action)> {
        let key = |slot: &u16| CheckedKey::hot(*slot);
        let pair = |slot: &u16| CheckedKey { slot: *slot, key: KeyKind::Pair };
        match (self, reply) {
            (Self::Get(subject), found) => vec![(*subject, Action::Read(number_in_read_reply(found)))],
            (Self::Set(subject, value), _) => vec![(*subject, Action::Write(*value))],
            (Self::Increment(subject), Value::Integer(number)) => vec![(*subject, Action::Increment(*number))],
            (Self::Delete(subject), Value::Integer(count)) => vec![(*subject, Action::Delete(*count == 1))],
            (Self::SetWithTtl(..) | Self::Push(..) | Self::Pop(_), _) => Vec::new(),
            (Self::GetSome(slots), Value::Array(found)) if found.len() == slots.len() => slots
                .iter()
                .zip(found)
                .map(|(slot, found)| (key(slot), Action::Read(number_in_read_reply(found))))
                .collect(),
            (Self::SetSome(slots, value), Value::Simple(_)) => {
                slots.iter().map(|slot| (key(slot), Action::Write(*value))).collect()
            }
            (Self::DeleteSome(slots), Value::Integer(count)) => {
                let action = match usize::try_from(*count) {
                    Ok(0) => Action::Delete(false),
                    Ok(count) if count == slots.len() => Action::Delete(true),
                    _ => Action::DeleteUnseen,
                };
                slots.iter().map(|slot| (key(slot), action)).collect()
            }
            (Self::SetPair(slot, value), Value::Simple(_)) => vec![(pair(slot), Action::Write(*value))],
            (Self::IncrementPair(slot), Value::Array(numbers)) => match numbers.as_slice() {
                [Value::Integer(one), Value::Integer(other)] if one == other => {
                    vec![(pair(slot), Action::Increment(*one))]
                }
                _ => panic!("a pair was torn: {numbers:?}"),
            },
            (Self::GetPair(slot) | Self::GetPairInMulti(slot), Value::Array(found)) => match found.as_slice() {
                [one, other] if one == other => vec![(pair(slot), Action::Read(number_in_read_reply(one)))],
                _ => panic!("a pair was torn: {found:?}"),
            },
            _ => panic!("{self:?} was answered {reply:?}"),
        }
    }

    /// The effects that are possible if it is unknown whether the request was, or will be, executed.
    pub(super) fn possible_actions_without_reply(&self) -> Vec<(CheckedKey, Action)> {
        let key = |slot: &u16| CheckedKey::hot(*slot);
        let pair = |slot: &u16| CheckedKey { slot: *slot, key: KeyKind::Pair };
        match self {
            Self::Set(subject, value) => vec![(*subject, Action::Write(*value))],
            Self::Increment(subject) => vec![(*subject, Action::IncrementUnseen)],
            Self::Delete(subject) => vec![(*subject, Action::DeleteUnseen)],
            Self::SetSome(slots, value) => slots.iter().map(|slot| (key(slot), Action::Write(*value))).collect(),
            Self::DeleteSome(slots) => slots.iter().map(|slot| (key(slot), Action::DeleteUnseen)).collect(),
            Self::SetPair(slot, value) => vec![(pair(slot), Action::Write(*value))],
            Self::IncrementPair(slot) => vec![(pair(slot), Action::IncrementUnseen)],
            _ => Vec::new(),
        }
    }
}

impl Call {
    /// The requests in RESP.
    pub(super) fn request(&self) -> Vec<u8> {
        let mut request = Vec::new();
        self.asks.iter().for_each(|ask| ask.encode_into(&mut request));
        request
    }
}

/// The number in the reply to a read.
pub(in crate::clusters) fn number_in_read_reply(found: &Value) -> Option<i64> {
    match found {
        Value::Null => None,
        Value::Bulk(text) => Some(number_of(text)),
        _ => panic!("a read was answered {found:?}"),
    }
}

/// The name of a slot's list.
pub(in crate::clusters) fn list_key_of(slot: u16) -> String {
    format!("{}list", hash_tag_of(slot))
}

pub(super) fn number_of(text: &Bytes) -> i64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).expect("a number")
}

/// Parses all replies of a call.
pub(in crate::clusters) fn parse_replies(mut bytes: &[u8]) -> Vec<Value> {
    let mut decoder = ReplyDecoder::new(ReplyLimits::default());
    let mut replies = Vec::new();
    while !bytes.is_empty() {
        let decoded = decoder.decode(bytes).expect("replies make sense");
        bytes = &bytes[decoded.consumed..];
        replies.push(decoded.value.expect("replies are whole"));
    }
    replies
}

/// The largest number of slots in a simulation.
const SIMULATED_SLOTS_MAX: usize = 64;

/// Returns a hash tag whose keys belong to the slot.
pub(in crate::clusters) fn hash_tag_of(slot: u16) -> &'static str {
    static TAGS: OnceLock<Vec<String>> = OnceLock::new();
    let tags = TAGS.get_or_init(|| {
        let mut tags: Vec<Option<String>> = vec![None; SIMULATED_SLOTS_MAX];
        for number in 0_u32.. {
            let tag = format!("{{{number}}}");
            if let Some(place @ None) = tags.get_mut(usize::from(slot_of(tag.as_bytes()))) {
                *place = Some(tag);
                if tags.iter().all(Option::is_some) {
                    break;
                }
            }
        }
        tags.into_iter().flatten().collect()
    });

    &tags[usize::from(slot)]
}

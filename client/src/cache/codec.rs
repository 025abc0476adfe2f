//! Codecs, which convert values to bytes. Only this module uses the encoding libraries.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

/// The maximum length of an encoded value, in bytes.
const VALUE_LEN_MAX: usize = 64 << 20;

/// Why a value could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{codec}: {reason}")]
#[non_exhaustive]
pub struct CodecError {
    /// The name of the codec.
    pub codec: &'static str,
    /// The reason, as text.
    pub reason: String,
}

impl CodecError {
    /// Creates an error of the codec with this name.
    pub fn new(codec: &'static str, reason: impl std::fmt::Display) -> Self {
        Self { codec, reason: reason.to_string() }
    }
}

/// An encoding of values of type `T`.
#[diagnostic::on_unimplemented(
    note = "a table's value needs `#[derive(Clone, Serialize, Deserialize)]`, or another codec"
)]
pub trait Codec<T>: Send + Sync + 'static {
    /// The codec's number, which is stored with each value. A value with another number counts as missing. Choose
    /// one from 128 to 191.
    const ID: u8;

    /// Encodes a value.
    ///
    /// # Errors
    /// Fails if the value cannot be represented, or is longer than 64 MiB.
    fn encode(value: &T) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// Fails if the bytes are not a value of this type, for example because another version of the program wrote them.
    fn decode(bytes: &[u8]) -> Result<T, CodecError>;
}

/// MessagePack with field names, the default codec. Its values have about two thirds of the length of JSON.
///
/// It supports all types that JSON supports. Fields are found by name, so they may be reordered, omitted
/// (`skip_serializing_if`) or flattened, and new fields with a `default` may be added. As in JSON, `Some(None)` and
/// `Some(())` are decoded as `None`.
#[derive(Debug)]
pub struct MessagePack;

/// JSON, which people can read in `redis-cli`.
#[derive(Debug)]
pub struct Json;

/// Bytes and strings without any encoding.
#[derive(Debug)]
pub struct Raw;

/// The greatest nesting depth that is decoded, as in JSON. Because of this limit a forged value cannot exhaust the
/// stack.
const DEPTH_MAX: usize = 128;

impl<T: Serialize + DeserializeOwned> Codec<T> for MessagePack {
    const ID: u8 = 4;

    fn encode(value: &T) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::with_capacity(128);
        // Uses the human-readable form of types, because serde can decode no other form inside `flatten` and
        // `untagged`.
        let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable();
        value.serialize(&mut serializer).map_err(|reason| CodecError::new("MessagePack", reason))?;
        check_value_len("MessagePack", bytes)
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
        deserializer.set_max_depth(DEPTH_MAX);
        T::deserialize(&mut deserializer).map_err(|reason| CodecError::new("MessagePack", reason))
    }
}

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    const ID: u8 = 2;

    fn encode(value: &T) -> Result<Vec<u8>, CodecError> {
        let bytes = serde_json::to_vec(value).map_err(|reason| CodecError::new("JSON", reason))?;
        check_value_len("JSON", bytes)
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        serde_json::from_slice(bytes).map_err(|reason| CodecError::new("JSON", reason))
    }
}

impl Codec<Bytes> for Raw {
    const ID: u8 = 3;

    fn encode(value: &Bytes) -> Result<Vec<u8>, CodecError> {
        check_value_len("raw", value.to_vec())
    }

    fn decode(bytes: &[u8]) -> Result<Bytes, CodecError> {
        Ok(Bytes::copy_from_slice(bytes))
    }
}

impl Codec<Vec<u8>> for Raw {
    const ID: u8 = 3;

    fn encode(value: &Vec<u8>) -> Result<Vec<u8>, CodecError> {
        check_value_len("raw", value.clone())
    }

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
        Ok(bytes.to_vec())
    }
}

impl Codec<String> for Raw {
    const ID: u8 = 3;

    fn encode(value: &String) -> Result<Vec<u8>, CodecError> {
        check_value_len("raw", value.as_bytes().to_vec())
    }

    fn decode(bytes: &[u8]) -> Result<String, CodecError> {
        String::from_utf8(bytes.to_vec()).map_err(|reason| CodecError::new("raw", reason))
    }
}

/// The codec for a batch loader's `Option<T>`. `None` is empty, and `Some` is the value encoded by `C` plus one byte.
/// `C` cannot encode the `Option` itself, because most codecs would decode `Some(())` as `None`.
pub(super) struct OptionCodec<C>(std::marker::PhantomData<C>);

impl<T, C: Codec<T>> Codec<Option<T>> for OptionCodec<C> {
    const ID: u8 = C::ID ^ 64;

    fn encode(value: &Option<T>) -> Result<Vec<u8>, CodecError> {
        let mut bytes = value.as_ref().map(C::encode).transpose()?.unwrap_or_default();
        bytes.extend(value.as_ref().map(|_| 1));
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Result<Option<T>, CodecError> {
        bytes.split_last().map(|(_, value)| C::decode(value)).transpose()
    }
}

fn check_value_len(codec: &'static str, bytes: Vec<u8>) -> Result<Vec<u8>, CodecError> {
    if bytes.len() <= VALUE_LEN_MAX {
        return Ok(bytes);
    }
    Err(CodecError::new(codec, format_args!("{} bytes are more than the limit of {VALUE_LEN_MAX}", bytes.len())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::{collections::BTreeMap, net::IpAddr};

    /// A typical JSON type of a service, with serde attributes that need a format with field names.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Page {
        #[serde(skip_serializing_if = "Option::is_none")]
        title: Option<u8>,
        visits: u32,
        #[serde(flatten)]
        author: Author,
        more: serde_json::Value,
        kind: Kind,
        #[serde(default)]
        added_later: Vec<String>,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Author {
        name: String,
        /// Has different serialized forms in JSON and in binary formats.
        address: IpAddr,
        picture: Vec<u8>,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Kind {
        Draft,
        Published { by_day: BTreeMap<u16, f64> },
    }

    fn sample_page() -> Page {
        let author = Author { name: "Ada".into(), address: IpAddr::from([10, 0, 0, 7]), picture: vec![0, 200, 255] };
        let more = serde_json::json!({ "tags": ["a", null], "size": -300, "share": 0.5, "big": u64::MAX });
        let kind = Kind::Published { by_day: BTreeMap::from([(7, 0.25)]) };
        Page { title: None, visits: 300, author, more, kind, added_later: Vec::new() }
    }

    #[test]
    fn message_pack_reads_every_type_that_json_reads() {
        let page = sample_page();
        let bytes = MessagePack::encode(&page).expect("it has a form");
        assert_eq!(MessagePack::decode(&bytes), Ok(page));
        let draft = Page { kind: Kind::Draft, title: Some(1), ..self::sample_page() };
        assert_eq!(MessagePack::decode(&MessagePack::encode(&draft).expect("it has a form")), Ok(draft));
    }

    #[test]
    fn message_pack_finds_fields_by_name() {
        #[derive(Serialize, Deserialize)]
        struct OldSchema {
            gone: u8,
            second: u16,
            first: String,
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct NewSchema {
            first: String,
            second: u32,
            #[serde(default)]
            third: Option<u8>,
        }
        let old = MessagePack::encode(&OldSchema { gone: 1, second: 300, first: "one".into() }).expect("it has a form");
        assert_eq!(MessagePack::decode(&old), Ok(NewSchema { first: "one".into(), second: 300, third: None }));
    }

    #[test]
    fn a_forged_nesting_is_refused_before_the_stack_is_exhausted() {
        // Nested lists with one element each.
        let forged = vec![0x91; 1_000_000];
        assert!(<MessagePack as Codec<serde_json::Value>>::decode(&forged).is_err());
    }

    #[test]
    fn each_codec_gives_back_what_it_was_given() {
        let value = (7u32, String::from("seven"), vec![1u8, 2]);
        assert_eq!(MessagePack::decode(&MessagePack::encode(&value).unwrap_or_default()), Ok(value.clone()));
        assert_eq!(Json::decode(&Json::encode(&value).unwrap_or_default()), Ok(value));
        let text = String::from("as it is");
        assert_eq!(Raw::encode(&text), Ok(text.as_bytes().to_vec()));
        assert_eq!(Raw::decode(text.as_bytes()), Ok(text));
    }

    #[test]
    fn a_forged_length_is_refused_before_memory_is_taken() {
        let forged = [0xdd, 255, 255, 255, 255, 1];
        assert!(<MessagePack as Codec<Vec<u64>>>::decode(&forged).is_err());
    }

    #[test]
    fn raw_text_that_is_not_utf8_is_an_error() {
        assert!(<Raw as Codec<String>>::decode(&[0xff]).is_err());
    }

    proptest! {
        #[test]
        fn no_garbage_makes_a_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = <MessagePack as Codec<Vec<(String, Option<u64>)>>>::decode(&bytes);
            let _ = <MessagePack as Codec<serde_json::Value>>::decode(&bytes);
            let _ = <Json as Codec<Vec<(String, Option<u64>)>>>::decode(&bytes);
        }
    }
}

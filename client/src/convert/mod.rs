//! Converts replies to Rust types.

#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    hash::{BuildHasher, Hash},
    str::FromStr,
    sync::Arc,
};

use bytes::Bytes;
use rondache_protocol::resp::value::Value;

use crate::tuples::for_tuples;

/// A type that a reply can be converted to.
///
/// | reply | types |
/// |---|---|
/// | string | `String` (if it is UTF-8), [`Bytes`](bytes::Bytes), `Vec<u8>`, a number if the string is one |
/// | integer | integer types that can hold it, `bool` for 0 and 1, floats, `String` |
/// | null | `None`, `()`, `false`, empty collections |
/// | array, set | `Vec`, `HashSet`, `BTreeSet`, arrays `[T; N]`, tuples; maps if it consists of pairs |
/// | map | `HashMap`, `BTreeMap`, `Vec` of pairs |
///
/// [`Bytes`](bytes::Bytes) shares the memory of the received reply, which saves a copy. `u8` does not implement this
/// trait, so that `Vec<u8>` can be a string.
pub trait FromValue: Sized {
    /// Converts a reply.
    ///
    /// # Errors
    /// Returns a [`ConvertError`] if the reply, or a value in it, has the wrong type.
    fn from_value(value: Value) -> Result<Self, ConvertError>;

    /// Converts one entry of a map. By default it is treated as an array of two elements.
    #[doc(hidden)]
    fn from_pair(key: Value, value: Value) -> Result<Self, ConvertError> {
        Self::from_value(Value::Array(vec![key, value]))
    }

    /// Whether this type is a pair. If so, a flat list is read as a list of pairs.
    #[doc(hidden)]
    const IS_PAIR: bool = false;
}

/// The reply does not have the requested type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reply is {found}, which is no {wanted}")]
pub struct ConvertError {
    wanted: &'static str,
    found: Box<str>,
}

impl ConvertError {
    /// Creates an error with the name of the requested type and a description of the reply.
    #[must_use]
    pub fn new(wanted: &'static str, found: &Value) -> Self {
        Self { wanted, found: describe(found).into() }
    }
}

/// Describes a reply, with the first bytes of a string.
fn describe(value: &Value) -> String {
    const PREVIEW_BYTES: usize = 40;
    let text = |kind: &str, bytes: &[u8]| {
        let shown = String::from_utf8_lossy(bytes.get(..PREVIEW_BYTES).unwrap_or(bytes)).into_owned();
        let more = if bytes.len() > PREVIEW_BYTES { "…" } else { "" };
        format!("{kind} {shown:?}{more}")
    };

    match value {
        Value::Null => "null".to_owned(),
        Value::Simple(bytes) => text("the status", bytes),
        Value::Error(bytes) => text("the error", bytes),
        Value::Integer(number) => format!("the integer {number}"),
        Value::Bulk(bytes) => text("the string", bytes),
        Value::Verbatim { text: bytes, .. } => text("the text", bytes),
        Value::Boolean(yes) => format!("the boolean {yes}"),
        Value::Double(number) => format!("the number {number}"),
        Value::BigNumber(digits) => text("the big number", digits),
        Value::Array(values) => format!("an array of {}", values.len()),
        Value::Map(pairs) => format!("a map of {}", pairs.len()),
        Value::Set(values) => format!("a set of {}", values.len()),
        Value::Push(values) => format!("a push message of {}", values.len()),
        Value::Attributed { value, .. } => describe(value),
    }
}

impl FromValue for Value {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        Ok(value)
    }
}

impl<T: FromValue> FromValue for Option<T> {
    #[inline]
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        match value {
            Value::Null => Ok(None),
            Value::Attributed { value, .. } => Self::from_value(*value),
            value => T::from_value(value).map(Some),
        }
    }
}

impl FromValue for () {
    /// Accepts every reply except errors.
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        match value.as_error() {
            Some(_) => Err(ConvertError::new("reply", &value)),
            None => Ok(()),
        }
    }
}

impl FromValue for Bytes {
    #[inline]
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        // The most frequent case.
        if let Value::Bulk(text) = value { Ok(text) } else { text_of(value) }
    }
}

/// Returns a reply of any string or number type as text.
fn text_of(value: Value) -> Result<Bytes, ConvertError> {
    match value.without_attributes() {
        Value::Bulk(text) | Value::Simple(text) | Value::Verbatim { text, .. } | Value::BigNumber(text) => Ok(text),
        Value::Integer(number) => Ok(number.to_string().into()),
        Value::Double(number) => {
            Ok(Bytes::copy_from_slice(rondache_protocol::resp::double::double_text(number).as_bytes()))
        }
        other => Err(ConvertError::new("string", &other)),
    }
}

impl FromValue for String {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        let bytes = Bytes::from_value(value)?;
        Self::from_utf8(bytes.into())
            .map_err(|error| ConvertError::new("UTF-8 text", &Value::Bulk(Bytes::copy_from_slice(error.as_bytes()))))
    }
}

impl FromValue for Arc<str> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        String::from_value(value).map(Into::into)
    }
}

impl FromValue for bool {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        match value.without_attributes() {
            Value::Boolean(yes) => Ok(yes),
            Value::Integer(number @ (0 | 1)) => Ok(number == 1),
            Value::Simple(text) if &text[..] == b"OK" => Ok(true),
            // SET with NX or XX returns null if the condition was not met.
            Value::Null => Ok(false),
            Value::Bulk(text) if matches!(&text[..], b"0" | b"1") => Ok(&text[..] == b"1"),
            other => Err(ConvertError::new("yes or no", &other)),
        }
    }
}

/// Parses a string as a number.
fn parse_string_reply<T: FromStr>(value: &Value) -> Option<T> {
    value.as_bytes().and_then(|text| std::str::from_utf8(text).ok()).and_then(|text| text.parse().ok())
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl FromValue for $type {
            fn from_value(value: Value) -> Result<Self, ConvertError> {
                let number = match &value {
                    Value::Integer(number) => Self::try_from(*number).ok(),
                    Value::Boolean(yes) => Some(Self::from(*yes)),
                    Value::Attributed { .. } => return Self::from_value(value.without_attributes()),
                    text => parse_string_reply(text),
                };
                number.ok_or_else(|| ConvertError::new(stringify!($type), &value))
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, i128, isize, u16, u32, u64, u128, usize);

impl FromValue for f64 {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        let number = match &value {
            Value::Double(number) => Some(*number),
            Value::Integer(number) => Some(*number as Self),
            Value::Attributed { .. } => return Self::from_value(value.without_attributes()),
            text => parse_string_reply(text),
        };
        number.ok_or_else(|| ConvertError::new("number", &value))
    }
}

impl FromValue for f32 {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        f64::from_value(value).map(|number| number as Self)
    }
}

impl FromValue for Cow<'static, str> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        String::from_value(value).map(Cow::Owned)
    }
}

/// Converts the elements of a list, set or map. If `T` is a pair, a flat list is read as pairs, because RESP2 sends
/// maps that way.
fn convert_elements<T: FromValue>(value: Value, wanted: &'static str) -> Result<Vec<T>, ConvertError> {
    match value.without_attributes() {
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            let is_flat = T::IS_PAIR && values.iter().any(|value| !is_aggregate(value));
            if !is_flat {
                return values.into_iter().map(T::from_value).collect();
            }
            if values.len() % 2 == 1 {
                return Err(ConvertError::new(wanted, &Value::Array(values)));
            }

            let mut pairs = Vec::with_capacity(values.len() / 2);
            let mut values = values.into_iter();
            while let (Some(key), Some(value)) = (values.next(), values.next()) {
                pairs.push(T::from_pair(key, value)?);
            }
            Ok(pairs)
        }
        Value::Map(pairs) => pairs.into_iter().map(|(key, value)| T::from_pair(key, value)).collect(),
        // Commands return null for a missing key. It becomes an empty collection.
        Value::Null => Ok(Vec::new()),
        other => Err(ConvertError::new(wanted, &other)),
    }
}

fn is_aggregate(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Set(_) | Value::Push(_) | Value::Map(_))
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        convert_elements(value, "list")
    }
}

impl<T: FromValue, const N: usize> FromValue for [T; N] {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        let error = ConvertError::new("list of that length", &value);
        convert_elements(value, "list")?.try_into().map_err(|_| error)
    }
}

impl FromValue for Vec<u8> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        Bytes::from_value(value).map(Into::into)
    }
}

impl<const N: usize> FromValue for [u8; N] {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        let error = || ConvertError::new("string of that length", &value);
        value.as_bytes().and_then(|bytes| bytes.try_into().ok()).ok_or_else(error)
    }
}

impl<T: FromValue + Eq + Hash, S: BuildHasher + Default> FromValue for HashSet<T, S> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        convert_elements(value, "set").map(|values| values.into_iter().collect())
    }
}

impl<T: FromValue + Ord> FromValue for BTreeSet<T> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        convert_elements(value, "set").map(|values| values.into_iter().collect())
    }
}

impl<K: FromValue + Eq + Hash, V: FromValue, S: BuildHasher + Default> FromValue for HashMap<K, V, S> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        convert_elements::<(K, V)>(value, "map").map(|pairs| pairs.into_iter().collect())
    }
}

impl<K: FromValue + Ord, V: FromValue> FromValue for BTreeMap<K, V> {
    fn from_value(value: Value) -> Result<Self, ConvertError> {
        convert_elements::<(K, V)>(value, "map").map(|pairs| pairs.into_iter().collect())
    }
}

impl<A: FromValue, B: FromValue> FromValue for (A, B) {
    const IS_PAIR: bool = true;

    fn from_value(value: Value) -> Result<Self, ConvertError> {
        let [a, b] = into_fixed_array(value, "pair")?;
        Self::from_pair(a, b)
    }

    fn from_pair(key: Value, value: Value) -> Result<Self, ConvertError> {
        Ok((A::from_value(key)?, B::from_value(value)?))
    }
}

macro_rules! tuples {
    // Pairs are implemented above.
    (2: $($pair:tt)*) => {};
    ($len:tt: $($type:ident $part:ident),*) => {
        impl<$($type: FromValue),*> FromValue for ($($type,)*) {
            fn from_value(value: Value) -> Result<Self, ConvertError> {
                let [$($part),*] = into_fixed_array(value, concat!("tuple of ", $len))?;
                Ok(($($type::from_value($part)?,)*))
            }
        }
    };
}

for_tuples!(tuples);

fn into_fixed_array<const N: usize>(value: Value, wanted: &'static str) -> Result<[Value; N], ConvertError> {
    match value.without_attributes() {
        Value::Array(values) | Value::Set(values) => {
            values.try_into().map_err(|values| ConvertError::new(wanted, &Value::Array(values)))
        }
        other => Err(ConvertError::new(wanted, &other)),
    }
}

//! Generates example values of any deserializable type, until every variant of every nested enum has occurred.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess, SeqAccess, VariantAccess,
    Visitor, value::Error,
};

/// The number of generated values. It is enough to reach all variants of the most deeply nested enum.
const GENERATED_VALUE_COUNT: usize = 2000;

/// Example values that together contain all enum variants nested in `T`. Each comes with the names of the variants that
/// no earlier example contains. The first also gets the name "", which stands for the type itself.
pub(super) fn examples_covering_all_variants<T: DeserializeOwned>() -> Vec<(T, BTreeSet<String>)> {
    let mut source = ExampleDeserializer::default();
    let mut seen = BTreeSet::new();
    let mut examples = Vec::new();
    for _ in 0..GENERATED_VALUE_COUNT {
        source.number = 0;
        source.used = BTreeSet::from([String::new()]);
        let value = T::deserialize(&mut source).expect("any values fit");
        let new = &source.used - &seen;
        seen.append(&mut source.used);
        examples.extend((!new.is_empty()).then_some((value, new)));
    }
    examples
}

/// A deserializer that invents values. Consecutive numbers differ, so that swapped fields are detected.
#[derive(Default)]
struct ExampleDeserializer {
    number: u8,
    /// How often each enum was generated, so that its variants are chosen in turn.
    turns: BTreeMap<&'static [&'static str], usize>,
    used: BTreeSet<String>,
}

impl ExampleDeserializer {
    fn next_number(&mut self) -> u8 {
        self.number = self.number % 100 + 1;
        self.number
    }
}

/// Gives serde access to a generated sequence, map or enum. The number is the remaining length, or the variant's index.
struct CompoundAccess<'s>(&'s mut ExampleDeserializer, usize);

macro_rules! simple {
    ($($method:ident)+: |$source:ident, $visitor:ident| $body:expr) => {$(
        fn $method<V: Visitor<'de>>(self, $visitor: V) -> Result<V::Value, Error> {
            let $source = self;
            $body
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut ExampleDeserializer {
    type Error = Error;

    simple!(deserialize_bool: |source, visitor| visitor.visit_bool(source.next_number().is_multiple_of(2)));
    simple!(deserialize_str deserialize_string: |source, visitor| visitor.visit_string(format!("t{}", source.next_number())));
    simple!(deserialize_option: |source, visitor| visitor.visit_some(source));
    simple!(deserialize_seq: |source, visitor| visitor.visit_seq(CompoundAccess(source, 1)));
    simple!(deserialize_map: |source, visitor| visitor.visit_map(CompoundAccess(source, 1)));
    simple!(deserialize_any deserialize_u128: |source, visitor| visitor.visit_u8(source.next_number()));
    serde::forward_to_deserialize_any!(i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char bytes byte_buf unit unit_struct identifier ignored_any);

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(CompoundAccess(self, len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let turn = self.turns.entry(variants).and_modify(|turn| *turn += 1).or_default();
        let index = *turn % variants.len();
        self.used.insert(format!("{name}::{}", variants[index]));
        visitor.visit_enum(CompoundAccess(self, index))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> SeqAccess<'de> for CompoundAccess<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = left;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de> MapAccess<'de> for CompoundAccess<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

impl<'de> EnumAccess<'de> for CompoundAccess<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.1 as u32))?, self))
    }
}

impl<'de> VariantAccess<'de> for CompoundAccess<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(fields.len(), visitor)
    }
}

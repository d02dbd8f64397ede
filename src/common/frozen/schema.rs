//! Derives the schema of a type from its `Deserialize` implementation.
//!
//! Unlike serde-reflection, this finds the variants of nested and private enums by itself, and omits the names of types,
//! which no format contains.

use std::collections::{BTreeMap, VecDeque};
use std::vec;

use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// The byte strings to try in turn, because arrays insist on their length.
const BYTES: [&[u8]; 3] = [&[1; 20], &[1; 16], &[1; 32]];

/// The structure of a type, as a binary format sees it.
pub struct Schema<T> {
    /// One line for each enum and each scalar, such as `$<Scrape>.counts[]: u32`.
    pub text: String,
    /// Values that together contain every field and every variant.
    pub examples: Vec<T>,
}

impl<T: DeserializeOwned> Schema<T> {
    /// Deserializes `T` once for each variant of each enum in it. `T` must not be recursive.
    ///
    /// # Panics
    /// If `T` rejects an example value, or has a flattened field or a tagged enum.
    pub fn trace() -> Self {
        let mut search = Search { pending: VecDeque::from([String::new()]), ..Search::default() };
        let mut examples = Vec::new();
        while let Some(target) = search.pending.pop_front() {
            search.target = target;
            match T::deserialize(Tracer { search: &mut search, path: "$".into() }) {
                Ok(example) => examples.push(example),
                Err(_) if search.may_retry => {
                    search.may_retry = false;
                    search.pending.push_front(search.target.clone());
                }
                Err(error) => {
                    panic!("cannot trace {} after {:?}: {error}", std::any::type_name::<T>(), search.lines.last())
                }
            }
        }
        Self { text: search.lines.concat(), examples }
    }
}

#[derive(Default)]
struct Search {
    lines: Vec<String>,
    /// The path of the variant that this pass has to reach.
    target: String,
    /// The paths of the variants that no pass has reached.
    pending: VecDeque<String>,
    /// For each path, how many of [`BYTES`] it has rejected.
    rejections: BTreeMap<String, usize>,
    /// Whether this pass has failed at a byte string for which there is another to try.
    may_retry: bool,
}

/// Produces the value at one path.
struct Tracer<'a> {
    search: &'a mut Search,
    path: String,
}

impl<'a> Tracer<'a> {
    /// Returns whether the line is new.
    fn record(&mut self, kind: &str) -> bool {
        let line = format!("{}: {kind}\n", self.path);
        let is_new = !self.search.lines.contains(&line);
        if is_new {
            self.search.lines.push(line);
        }
        is_new
    }

    fn child(self, step: &str) -> Self {
        Self { search: self.search, path: self.path + step }
    }

    fn children(self, steps: impl IntoIterator<Item = String>) -> Children<'a> {
        let paths: Vec<String> = steps.into_iter().map(|step| format!("{}{step}", self.path)).collect();
        Children { search: self.search, paths: paths.into_iter() }
    }
}

macro_rules! scalars {
    ($($method:ident: $kind:literal => $visit:ident($($value:expr)?),)*) => {
        $(fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            self.record($kind);
            visitor.$visit($($value)?)
        })*
    };
}

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Error;

    scalars! {
        deserialize_any: "any" => visit_bool(true),
        deserialize_ignored_any: "any" => visit_unit(),
        deserialize_identifier: "identifier" => visit_unit(),
        deserialize_unit: "unit" => visit_unit(),
        deserialize_bool: "bool" => visit_bool(true),
        deserialize_i8: "i8" => visit_i8(1),
        deserialize_i16: "i16" => visit_i16(1),
        deserialize_i32: "i32" => visit_i32(1),
        deserialize_i64: "i64" => visit_i64(1),
        deserialize_u8: "u8" => visit_u8(1),
        deserialize_u16: "u16" => visit_u16(1),
        deserialize_u32: "u32" => visit_u32(1),
        deserialize_u64: "u64" => visit_u64(1),
        deserialize_f32: "f32" => visit_f32(1.0),
        deserialize_f64: "f64" => visit_f64(1.0),
        deserialize_char: "char" => visit_char('a'),
        deserialize_str: "string" => visit_str("a"),
        deserialize_string: "string" => visit_str("a"),
    }

    fn deserialize_bytes<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.record("bytes");
        let rejections = self.search.rejections.entry(self.path).or_default();
        let result = visitor.visit_bytes(BYTES[*rejections]);
        if result.is_err() {
            *rejections += 1;
            self.search.may_retry = *rejections < BYTES.len();
        }
        result
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self.child("?"))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.children(["[]".to_owned()]))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.children((0..len).map(|index| format!(".{index}"))))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.children(["{key}".to_owned(), "{value}".to_owned()]))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.children(fields.iter().map(|field| format!(".{field}"))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let paths: Vec<String> = variants.iter().map(|name| format!("{}<{name}>", self.path)).collect();
        if self.record(&variants.join(" | ")) {
            self.search.pending.extend(paths.iter().skip(1).cloned());
        }
        let index = paths.iter().position(|path| self.search.target.starts_with(path)).unwrap_or(0);
        let name = variants[index];
        visitor.visit_enum(Variant { name, contents: self.child(&format!("<{name}>")) })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The elements of a sequence, the fields of a struct, or the key and the value of a map.
struct Children<'a> {
    search: &'a mut Search,
    paths: vec::IntoIter<String>,
}

impl<'de> SeqAccess<'de> for Children<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(path) = self.paths.next() else { return Ok(None) };
        seed.deserialize(Tracer { search: &mut *self.search, path }).map(Some)
    }
}

impl<'de> MapAccess<'de> for Children<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        Ok(self.next_element_seed(seed)?.expect("each key has a value"))
    }
}

struct Variant<'a> {
    name: &'static str,
    contents: Tracer<'a>,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.contents)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.contents.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.contents.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Outer {
        Empty,
        Full { flag: bool, inner: Vec<Option<Inner>> },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Inner {
        Pair(u8, String),
        Map(BTreeMap<u16, f64>),
    }

    #[test]
    fn reaches_every_field_of_nested_enums() {
        let schema = Schema::<Outer>::trace();
        let expected = [
            "$: Empty | Full",
            "$<Full>.flag: bool",
            "$<Full>.inner[]?: Pair | Map",
            "$<Full>.inner[]?<Pair>.0: u8",
            "$<Full>.inner[]?<Pair>.1: string",
            "$<Full>.inner[]?<Map>{key}: u16",
            "$<Full>.inner[]?<Map>{value}: f64",
        ];
        assert_eq!(schema.text.lines().collect::<Vec<_>>(), expected);
        let full = |inner| Outer::Full { flag: true, inner: vec![Some(inner)] };
        let map = BTreeMap::from([(1, 1.0)]);
        assert_eq!(schema.examples, [Outer::Empty, full(Inner::Pair(1, "a".into())), full(Inner::Map(map))]);
    }
}

//! The keys of tables.

use std::fmt::{Display, Write};

/// A key of a table: anything with [`Display`], or a tuple of two to four such parts. `(7, "en")` is stored as `7:en`.
///
/// The compiler infers `PARTS`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a table",
    note = "if that is not your key's type, check that the loader returns `Ok(value)`",
    note = "implement `Display` for it, or use a tuple of types that have `Display`"
)]
pub trait TableKey<const PARTS: usize> {
    /// Appends the key's text. Different keys must have different texts.
    fn write_to(&self, name: &mut String);
}

#[diagnostic::do_not_recommend]
impl<T: Display + ?Sized> TableKey<1> for T {
    fn write_to(&self, name: &mut String) {
        write!(name, "{self}").expect("`Display` fails only if its writer does");
    }
}

macro_rules! tuple_key {
    ($parts:literal: $($part:ident $at:tt),+; $last:tt) => {
        impl<$($part: Display,)+ Z: Display> TableKey<$parts> for ($($part,)+ Z) {
            fn write_to(&self, name: &mut String) {
                // Escape the separator, so that ("a:b", "c") differs from ("a", "b:c").
                $(name.extend([&*self.$at.to_string().replace('%', "%25").replace(':', "%3A"), ":"]);)+
                self.$last.write_to(name);
            }
        }
    };
}

tuple_key!(2: A 0; 1);
tuple_key!(3: A 0, B 1; 2);
tuple_key!(4: A 0, B 1, C 2; 3);

/// A key of type `K` in a list of keys: `K` itself, or `&str` for a `String`.
pub trait ToKey<K> {
    /// Returns the key.
    fn to_key(&self) -> K;
}

impl<K: Clone> ToKey<K> for K {
    fn to_key(&self) -> K {
        self.clone()
    }
}

impl ToKey<String> for &str {
    fn to_key(&self) -> String {
        (*self).to_owned()
    }
}

//! The types that can be arguments of a command.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashSet, VecDeque},
    iter,
    sync::Arc,
};

use bytes::Bytes;

use super::Cmd;
use crate::tuples::for_tuples;

/// A type that can be one argument of a command.
///
/// Strings and bytes are sent unchanged, numbers as decimal digits. `u8` does not implement this trait, so that
/// `Vec<u8>` can be one argument. A `Vec<u32>` is several arguments: see [`ToArgs`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not one argument of a command",
    note = "a number of type `u8` has to be made a `u32`, which keeps `Vec<u8>` free to be a string of bytes"
)]
pub trait ToArg {
    /// Adds exactly one argument to the command.
    fn write_to(&self, cmd: &mut Cmd);
}

macro_rules! as_bytes {
    ($($type:ty),*) => {$(
        impl ToArg for $type {
            #[inline]
            fn write_to(&self, cmd: &mut Cmd) {
                cmd.push(self.as_ref());
            }
        }
    )*};
}

macro_rules! as_text {
    ($($type:ty),*) => {$(
        impl ToArg for $type {
            #[inline]
            fn write_to(&self, cmd: &mut Cmd) {
                cmd.push(self.as_bytes());
            }
        }
    )*};
}

macro_rules! as_number {
    ($($type:ty),*) => {$(
        impl ToArg for $type {
            fn write_to(&self, cmd: &mut Cmd) {
                let mut text = DigitBuffer { text: [0; 40], len: 0 };
                // The buffer is long enough for all integers, so this cannot fail.
                let _ = std::fmt::Write::write_fmt(&mut text, format_args!("{self}"));
                cmd.push(text.as_bytes());
            }
        }
    )*};
}

as_bytes!([u8], Vec<u8>, Box<[u8]>, Bytes, Arc<[u8]>);
as_text!(str, String, Box<str>, Arc<str>, Cow<'_, str>);
as_number!(i8, i16, i32, i64, i128, isize, u16, u32, u64, u128, usize);

impl<const N: usize> ToArg for [u8; N] {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(self);
    }
}

impl ToArg for f64 {
    /// Infinities are written as `inf` and `-inf`, as the scores of sorted sets require.
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(rondache_protocol::resp::double::double_text(*self).as_bytes());
    }
}

impl ToArg for f32 {
    fn write_to(&self, cmd: &mut Cmd) {
        // Format the `f32` directly. Converted to `f64` first, 0.1 would be sent as 0.10000000149011612.
        let text = self.to_string();
        cmd.push(text.as_bytes());
    }
}

impl ToArg for char {
    fn write_to(&self, cmd: &mut Cmd) {
        cmd.push(self.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

impl<T: ToArg + ?Sized> ToArg for &T {
    #[inline]
    fn write_to(&self, cmd: &mut Cmd) {
        (**self).write_to(cmd);
    }
}

/// Returns the bytes of an argument.
pub(crate) fn bytes_of(arg: impl ToArg) -> Vec<u8> {
    let mut cmd = Cmd::without_name();
    arg.write_to(&mut cmd);
    cmd.get(0).unwrap_or_default().to_vec()
}

/// Any number of arguments, such as keys or members.
///
/// This can be one value ([`ToArg`]), an array, a slice, a `Vec`, a set, the result of an iterator's `map`, or a tuple
/// of different types. `()` means no arguments.
///
/// ```
/// # async fn example(client: rondache_client::Client) -> Result<(), rondache_client::ClientError> {
/// client.del("a").await?;
/// client.del(["a", "b"]).await?;
/// client.del((1..=3).map(|id| format!("user:{id}"))).await?;
/// client.rpush("mixed", ("text", 7, 1.5)).await?;
/// # Ok(()) }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither an argument of a command nor a list of arguments",
    note = "collect an iterator into a `Vec`"
)]
pub trait ToArgs {
    /// Adds the arguments to the command.
    fn write_all_to(self, cmd: &mut Cmd);
}

impl<T: ToArg> ToArgs for T {
    #[inline]
    fn write_all_to(self, cmd: &mut Cmd) {
        self.write_to(cmd);
    }
}

macro_rules! lists {
    ($([$($parameter:tt)*] $type:ty),* $(,)?) => {$(
        impl<$($parameter)*> ToArgs for $type {
            fn write_all_to(self, cmd: &mut Cmd) {
                for arg in self {
                    arg.write_to(cmd);
                }
            }
        }
    )*};
}

lists!(
    [T: ToArg, const N: usize] [T; N],
    [T: ToArg, const N: usize] &[T; N],
    [T: ToArg] &[T],
    [T: ToArg] Vec<T>,
    [T: ToArg] &Vec<T>,
    [T: ToArg] VecDeque<T>,
    [T: ToArg] &VecDeque<T>,
    [T: ToArg] BTreeSet<T>,
    [T: ToArg] &BTreeSet<T>,
    [T: ToArg, S] HashSet<T, S>,
    [T: ToArg, S] &HashSet<T, S>,
    [T: ToArg, I: Iterator, F: FnMut(I::Item) -> T] iter::Map<I, F>,
);

impl ToArgs for () {
    fn write_all_to(self, _: &mut Cmd) {}
}

macro_rules! tuples {
    ($len:tt: $($type:ident $part:ident),*) => {
        impl<$($type: ToArg),*> ToArgs for ($($type,)*) {
            fn write_all_to(self, cmd: &mut Cmd) {
                let ($($part,)*) = self;
                $($part.write_to(cmd);)*
            }
        }
    };
}

for_tuples!(tuples);

/// The digits of an integer with up to 128 bits.
struct DigitBuffer {
    text: [u8; 40],
    len: usize,
}

impl DigitBuffer {
    fn as_bytes(&self) -> &[u8] {
        self.text.get(..self.len).unwrap_or_default()
    }
}

impl std::fmt::Write for DigitBuffer {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let room = self.text.get_mut(self.len..self.len + text.len()).ok_or(std::fmt::Error)?;
        room.copy_from_slice(text.as_bytes());
        self.len += text.len();
        Ok(())
    }
}

/// An iterator over the arguments of an encoded command.
pub(super) struct Arguments<'a> {
    rest: &'a [u8],
}

impl<'a> Arguments<'a> {
    pub(super) fn new(body: &'a [u8]) -> Self {
        Self { rest: body }
    }
}

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a [u8];

    /// Parses the next bulk string without validating it, because `Cmd::push` wrote these bytes.
    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let mut at = 1;
        let mut len = 0usize;
        loop {
            let byte = *self.rest.get(at)?;
            at += 1;
            if byte == b'\r' {
                break;
            }
            len = len * 10 + usize::from(byte - b'0');
        }

        let start = at + 1;
        let arg = self.rest.get(start..start + len)?;
        self.rest = self.rest.get(start + len + 2..).unwrap_or_default();
        Some(arg)
    }
}

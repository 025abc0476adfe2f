//! A command's arguments. They borrow the bytes that the client sent.

use std::sync::OnceLock;

use rondache_common::{arguments::Arguments, number, string::SharedString};
use rondache_protocol::resp::request::ArgRange;

use crate::error::CommandError;

/// A long argument that was received into its own blocks. The store can keep these blocks without copying them.
#[derive(Debug)]
pub struct LongArg {
    /// The argument's index in its request.
    pub index: usize,
    string: SharedString,
    /// A contiguous copy of the argument, made on first use by a handler that needs its bytes as one slice.
    joined: OnceLock<Box<[u8]>>,
}

impl LongArg {
    /// Stands in for a long argument among a request's argument ranges, because its bytes are not in the read buffer.
    pub const PLACEHOLDER_RANGE: ArgRange = ArgRange { start: u32::MAX, end: u32::MAX };

    /// `index` is the argument's position in its request.
    pub fn new(index: usize, string: SharedString) -> Self {
        Self { index, string, joined: OnceLock::new() }
    }

    /// The heap memory of the argument in bytes.
    pub fn memory_usage(&self) -> usize {
        self.string.memory_usage() + self.joined.get().map_or(0, |joined| joined.len())
    }

    #[cold]
    fn bytes(&self) -> &[u8] {
        let mut pieces = self.string.pieces();
        match (pieces.next(), pieces.next()) {
            (Some(only), None) => only,
            _ => self.joined.get_or_init(|| self.string.pieces().collect::<Vec<_>>().concat().into()),
        }
    }
}

/// The arguments of one command; index 0 is its name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    buf: &'a [u8],
    ranges: &'a [ArgRange],
    long: Option<&'a LongArg>,
}

impl Arguments for Args<'_> {
    #[inline]
    fn len(&self) -> usize {
        Args::len(self)
    }

    #[inline]
    fn get(&self, index: usize) -> &[u8] {
        Args::get(self, index)
    }
}

impl<'a> Args<'a> {
    /// The arguments at `ranges` in `buf`.
    #[inline]
    pub const fn new(buf: &'a [u8], ranges: &'a [ArgRange]) -> Self {
        Self { buf, ranges, long: None }
    }

    /// Attaches the long argument, for which the list of ranges holds only a placeholder.
    #[inline]
    pub const fn with_long(self, long: Option<&'a LongArg>) -> Self {
        Self { long, ..self }
    }

    /// The number of arguments, including the name.
    #[inline]
    pub const fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The argument at `index`. Empty if there is none, which a handler rarely sees because the arity was checked.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.ranges.get(index).map_or(&[], |range| self.bytes_in_range(*range))
    }

    /// The length of the argument at `index`. Unlike [`Args::get`], it never joins the pieces of a long one.
    #[inline]
    pub fn len_of(&self, index: usize) -> usize {
        self.long_arg_at(index).map_or_else(|| self.get(index).len(), |string| string.len())
    }

    #[inline]
    fn bytes_in_range(&self, range: ArgRange) -> &'a [u8] {
        match self.buf.get(range.start as usize..range.end as usize) {
            Some(bytes) => bytes,
            None => self.long.map_or(&[], LongArg::bytes),
        }
    }

    /// The argument at `index`, if it can be stored without a copy.
    #[inline]
    pub fn long_arg_at(&self, index: usize) -> Option<&'a SharedString> {
        self.long.filter(|long| long.index == index).map(|long| &long.string)
    }

    /// The arguments from `index` on.
    pub fn from(
        &self,
        index: usize,
    ) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone + use<'a> {
        let args = *self;
        self.ranges.get(index..).unwrap_or_default().iter().map(move |range| args.bytes_in_range(*range))
    }

    /// Whether the argument at `index` is `word`, in any case.
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// The argument as a 64-bit integer.
    ///
    /// # Errors
    /// [`CommandError::NotInteger`]
    pub fn integer(&self, index: usize) -> Result<i64, CommandError> {
        number::parse_i64(self.get(index)).ok_or(CommandError::NotInteger)
    }

    /// The argument as an integer whose sign selects a mode, as LREM's count does. `i64::MIN` is refused, because its
    /// absolute value overflows.
    ///
    /// # Errors
    /// [`CommandError::NotInteger`], or out of range.
    pub fn signed_count(&self, index: usize) -> Result<i64, CommandError> {
        let count = self.integer(index)?;
        if count == i64::MIN {
            return Err(CommandError::coded(
                "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            ));
        }
        Ok(count)
    }

    /// The argument as an integer of at least `min`. `refusal` is the whole error text for anything else.
    ///
    /// # Errors
    /// `refusal`.
    pub fn integer_at_least(&self, index: usize, min: i64, refusal: &'static str) -> Result<i64, CommandError> {
        number::parse_i64(self.get(index)).filter(|&value| value >= min).ok_or(CommandError::coded(refusal))
    }

    /// The argument as a float.
    ///
    /// # Errors
    /// [`CommandError::NotFloat`]
    pub fn float(&self, index: usize) -> Result<f64, CommandError> {
        number::parse_f64(self.get(index)).ok_or(CommandError::NotFloat)
    }

    /// A cheap upper bound of [`encoded_len`](Self::encoded_len).
    #[inline]
    pub fn encoded_len_bound(&self) -> usize {
        if self.long.is_some() { usize::MAX } else { self.buf.len() + 16 * (self.len() + 1) }
    }

    /// The length of the request in RESP, in bytes.
    pub fn encoded_len(&self) -> usize {
        let header_len = |number: usize| itoa::Buffer::new().format(number).len() + 3;
        let len = |index| self.long_arg_at(index).map_or_else(|| self.get(index).len(), |long| long.len());
        header_len(self.len()) + (0..self.len()).map(len).map(|len| header_len(len) + len + 2).sum::<usize>()
    }

    /// Copies the arguments into one buffer.
    pub fn to_owned_args(self) -> OwnedArgs {
        let mut buf = Vec::with_capacity(self.from(0).map(<[u8]>::len).sum());
        let ranges = self
            .from(0)
            .map(|arg| {
                let start = buf.len() as u32;
                buf.extend_from_slice(arg);
                ArgRange { start, end: buf.len() as u32 }
            })
            .collect();
        OwnedArgs { buf: buf.into(), ranges }
    }
}

/// Arguments that outlive the read buffer: those of a queued or a blocked command.
#[derive(Clone, Debug)]
pub struct OwnedArgs {
    buf: Box<[u8]>,
    ranges: Box<[ArgRange]>,
}

impl OwnedArgs {
    /// Arguments from separate byte strings.
    pub fn from_parts<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> Self {
        let mut buf = Vec::new();
        let ranges = parts
            .into_iter()
            .map(|part| {
                let start = buf.len() as u32;
                buf.extend_from_slice(part.as_ref());
                ArgRange { start, end: buf.len() as u32 }
            })
            .collect();
        Self { buf: buf.into(), ranges }
    }

    /// The arguments in the form that handlers take.
    pub fn as_args(&self) -> Args<'_> {
        Args::new(&self.buf, &self.ranges)
    }

    /// Heap bytes held.
    pub fn memory_usage(&self) -> usize {
        self.buf.len() + size_of_val(&*self.ranges)
    }
}

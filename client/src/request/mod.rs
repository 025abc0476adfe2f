//! Commands in their encoded form.

mod arg;
mod routing;
#[cfg(test)]
mod tests;

use std::{fmt, marker::PhantomData};

use rondache_protocol::command::{self, CommandSpec, Flags};

pub use self::arg::{ToArg, ToArgs};
pub(crate) use self::{arg::bytes_of, routing::Routing};

/// A command with its arguments.
///
/// ```
/// use rondache_client::Cmd;
///
/// let cmd = Cmd::new("SET").arg("greeting").arg("hello").arg("EX").arg(60);
/// assert_eq!(cmd.argc(), 5);
/// assert_eq!(cmd.get(1), Some(&b"greeting"[..]));
/// ```
#[derive(Clone, PartialEq, Eq)]
#[must_use = "a command does nothing until a client sends it"]
pub struct Cmd {
    /// The name and the arguments as RESP bulk strings. The header of the array is added when the command is sent.
    body: Vec<u8>,
    argc: usize,
    /// The index in the command table, or `UNKNOWN_COMMAND`.
    index: u16,
    pub(crate) purpose: Purpose,
}

/// The part of the client that a command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "cache"), allow(dead_code))]
pub(crate) enum Purpose {
    Application,
    /// A command of a `cache::Table`. It never goes to a replica. It is always safe to resend: running it twice causes
    /// a cache miss at worst.
    Table,
    /// A `cache::Table`'s FETCH. It is never resent, because only the first reply would have the lease's token.
    Lease,
    /// A `cache::Table`'s invalidation. It uses a separate connection, because its reply waits for a replica and would
    /// delay reads. It is always safe to resend.
    Invalidation,
}

/// Whether a command may be resent after an attempt with an unknown outcome. Ordered from strictest to most lenient.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResendRule {
    Never,
    /// Only if the node is gone. This is for idempotent writes. Suppose `SET k 1` is resent and succeeds, and the
    /// caller then sends `SET k 2`. On a live node the first attempt could still arrive, and undo that later write.
    IfNodeIsGone,
    Always,
}

const UNKNOWN_COMMAND: u16 = u16::MAX;

impl Cmd {
    /// Creates a command. Upper and lower case are equivalent. A subcommand is an argument:
    /// `Cmd::new("OBJECT").arg("ENCODING").arg(key)`.
    pub fn new(name: &str) -> Self {
        Self::with_capacity(name, 48)
    }

    /// Like [`new`](Self::new), but reserves memory for `args_len` bytes of arguments.
    pub fn with_capacity(name: &str, args_len: usize) -> Self {
        let mut cmd = Self {
            body: Vec::with_capacity(name.len() + args_len + 16),
            argc: 0,
            index: command::lookup(name.as_bytes()).unwrap_or(UNKNOWN_COMMAND),
            purpose: Purpose::Application,
        };
        cmd.push(name.as_bytes());
        cmd
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl ToArg) -> Self {
        arg.write_to(&mut self);
        self
    }

    /// Adds several arguments.
    pub fn args<A: ToArg>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        for arg in args {
            arg.write_to(&mut self);
        }
        self
    }

    /// Adds an argument if it is `Some`.
    pub fn optional<A: ToArg>(self, arg: Option<A>) -> Self {
        match arg {
            Some(arg) => self.arg(arg),
            None => self,
        }
    }

    /// Adds `word` if `given` is true.
    pub fn flag(self, word: &str, given: bool) -> Self {
        if given { self.arg(word) } else { self }
    }

    /// Adds pairs of arguments, such as fields and values.
    pub fn pairs<A: ToArg, B: ToArg>(mut self, pairs: impl IntoIterator<Item = (A, B)>) -> Self {
        for (first, second) in pairs {
            first.write_to(&mut self);
            second.write_to(&mut self);
        }
        self
    }

    /// Adds one argument or several.
    pub(crate) fn add_args(mut self, args: impl ToArgs) -> Self {
        args.write_all_to(&mut self);
        self
    }

    /// Adds the number of arguments, and then the arguments.
    pub(crate) fn counted_args(self, args: impl ToArgs) -> Self {
        let args = Self::without_name().add_args(args);
        self.arg(args.argc).append(&args)
    }

    /// Adds `word`, the number of pairs, and then the pairs.
    pub(crate) fn counted_pairs<A: ToArg, B: ToArg>(self, word: &str, pairs: impl IntoIterator<Item = (A, B)>) -> Self {
        let pairs = Self::without_name().pairs(pairs);
        self.arg(word).arg(pairs.argc / 2).append(&pairs)
    }

    /// Creates an empty list of arguments, which can be appended to a command.
    fn without_name() -> Self {
        Self { body: Vec::new(), argc: 0, index: UNKNOWN_COMMAND, purpose: Purpose::Application }
    }

    fn append(mut self, other: &Self) -> Self {
        self.body.extend_from_slice(&other.body);
        self.argc += other.argc;
        self
    }

    /// Returns the command, and leaves an empty one that cannot be sent.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::without_name())
    }

    /// Sets the type of the reply. [`Client::pipeline`](crate::Client::pipeline) and similar functions then convert the
    /// reply to it.
    ///
    /// ```
    /// # use rondache_client::{Cmd, TypedCmd};
    /// let frequency: TypedCmd<u64> = Cmd::new("OBJECT").arg("FREQ").arg("user:7").returning();
    /// # let _ = frequency;
    /// ```
    pub fn returning<T: crate::FromValue>(self) -> TypedCmd<T> {
        TypedCmd::new(self)
    }

    /// Adds one argument.
    pub fn push(&mut self, arg: &[u8]) {
        self.body.reserve(arg.len() + 24);
        self.body.push(b'$');
        push_number(&mut self.body, arg.len());
        self.body.extend_from_slice(b"\r\n");
        self.body.extend_from_slice(arg);
        self.body.extend_from_slice(b"\r\n");
        self.argc += 1;
    }

    /// Returns the number of arguments, including the name.
    #[must_use]
    pub fn argc(&self) -> usize {
        self.argc
    }

    /// Returns the argument at this index. The name has index 0. Takes longer for greater indexes.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        self.iter().nth(index)
    }

    /// Returns all arguments, beginning with the name.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        arg::Arguments::new(&self.body)
    }

    /// Returns the name as it was passed to [`new`](Self::new).
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.get(0).unwrap_or_default()
    }

    /// Returns the length of the encoded arguments in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.body.len()
    }

    /// Returns the entry in the command table, or that of the subcommand. Returns `None` for unknown commands, which
    /// can be sent too.
    #[must_use]
    pub(crate) fn spec(&self) -> Option<&'static CommandSpec> {
        let spec = self.parent_spec()?;
        if spec.subcommands.is_empty() {
            return Some(spec);
        }
        Some(self.get(1).and_then(|name| spec.subcommand(name)).map_or(spec, |(_, sub)| sub))
    }

    /// Returns the index in the command table.
    #[inline]
    pub(crate) fn command_table_index(&self) -> Option<u16> {
        (self.index != UNKNOWN_COMMAND).then_some(self.index)
    }

    /// Returns the command table's entry for the top-level command: that of OBJECT for `OBJECT ENCODING`.
    pub(crate) fn parent_spec(&self) -> Option<&'static CommandSpec> {
        self.command_table_index().map(command::spec)
    }

    /// Returns the condition under which the command may be resent after an attempt with an unknown outcome.
    pub(crate) fn resend_rule(&self) -> ResendRule {
        let Some(spec) = self.spec() else {
            return ResendRule::Never;
        };
        match self.purpose {
            Purpose::Application => {}
            Purpose::Table | Purpose::Invalidation => return ResendRule::Always,
            Purpose::Lease => return ResendRule::Never,
        }
        if !spec.flags.intersects(Flags::WRITE | Flags::ADMIN) {
            return if spec.flags.contains(Flags::IDEMPOTENT) { ResendRule::Always } else { ResendRule::Never };
        }

        let args: Vec<&[u8]> = self.iter().collect();
        match spec.is_idempotent_call(args.len(), |index| args.get(index).copied().unwrap_or_default()) {
            true => ResendRule::IfNodeIsGone,
            false => ResendRule::Never,
        }
    }

    /// Whether the command only reads data.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.spec().is_some_and(|spec| spec.flags.contains(Flags::READONLY))
    }

    /// Whether the command may block on the server, for example until a list has an element.
    #[must_use]
    pub fn is_blocking(&self) -> bool {
        self.timeout_arg_index().is_some()
    }

    /// Returns the index of the argument that says how long the command may block.
    pub(crate) fn timeout_arg_index(&self) -> Option<usize> {
        let spec = self.spec().filter(|spec| spec.flags.contains(Flags::BLOCKING))?;
        spec.timeout_index(self.argc, |index| self.get(index).unwrap_or_default())
    }

    /// Appends the encoded command.
    #[inline]
    pub(crate) fn encode_to(&self, out: &mut Vec<u8>) {
        out.reserve(self.body.len() + 24);
        out.push(b'*');
        push_number(out, self.argc);
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&self.body);
    }
}

impl std::fmt::Debug for Cmd {
    /// Shows no arguments, because they may be secret or long.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = String::from_utf8_lossy(self.name());
        f.debug_struct("Cmd").field("name", &name).field("argc", &self.argc).field("len", &self.body.len()).finish()
    }
}

#[inline]
fn push_number(out: &mut Vec<u8>, number: usize) {
    match number {
        0..=9 => out.push(b'0' + number as u8),
        10..=99 => out.extend_from_slice(&[b'0' + (number / 10) as u8, b'0' + (number % 10) as u8]),
        _ => {
            let mut digits = [0u8; 20];
            let mut at = 20;
            let mut rest = number;
            while rest > 0 && at > 0 {
                at -= 1;
                digits[at] = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
            out.extend_from_slice(&digits[at..]);
        }
    }
}

/// A command whose reply is converted to `T`.
///
/// The functions of the module [`cmd`](crate::cmd) return such commands. [`Client::pipeline`](crate::Client::pipeline),
/// [`Client::transaction`](crate::Client::transaction) and [`Watch`](crate::Watch) send them.
#[must_use = "a command does nothing until a client sends it"]
pub struct TypedCmd<T> {
    pub(crate) cmd: Cmd,
    reply: PhantomData<fn() -> T>,
}

impl<T> TypedCmd<T> {
    pub(crate) fn new(cmd: Cmd) -> Self {
        Self { cmd, reply: PhantomData }
    }
}

impl<T> From<TypedCmd<T>> for Cmd {
    #[inline]
    fn from(typed: TypedCmd<T>) -> Self {
        typed.cmd
    }
}

impl<T> Clone for TypedCmd<T> {
    fn clone(&self) -> Self {
        Self::new(self.cmd.clone())
    }
}

impl<T> fmt::Debug for TypedCmd<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cmd.fmt(f)
    }
}

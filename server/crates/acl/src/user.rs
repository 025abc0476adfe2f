//! A user: its passwords, and its permissions in a form that is fast to check.

use std::{fmt, sync::Arc};

use constant_time_eq::constant_time_eq_32;
use rondache_common::arguments::Arguments;
use rondache_protocol::command::CommandSpec;
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    call::{Call, Denial},
    selector::Selector,
};

/// The user of connections that have not logged in. It always exists.
pub const DEFAULT_USER: &str = "default";

/// A user. It changes only by rules: see [`rules`](super::rules).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub(crate) name: Arc<str>,
    pub(crate) id: u64,
    /// Whether clients can log in as this user.
    pub(crate) is_on: bool,
    /// Whether any password is accepted (`nopass`).
    pub(crate) accepts_any_password: bool,
    pub(crate) passwords: Vec<PasswordHash>,
    /// The user's main permissions: the ACL rules outside of parentheses.
    pub(crate) root: Selector,
    /// Further sets of permissions (ACL selectors, written in parentheses). A call is allowed if `root` or any of these
    /// allows it.
    pub(crate) selectors: Vec<Selector>,
}

impl User {
    /// A new user, which may do nothing. With `all_channels` it may use all channels; `acl-pubsub-default` decides
    /// that.
    pub fn new(name: &str, all_channels: bool) -> Self {
        Self {
            name: name.into(),
            id: xxh3_64(name.as_bytes()).max(1),
            is_on: false,
            accepts_any_password: false,
            passwords: Vec::new(),
            root: Selector::new(all_channels),
            selectors: Vec::new(),
        }
    }

    /// A user that may do everything, without a password. The default user is created like this.
    pub fn unrestricted(name: &str) -> Self {
        let mut user = Self::new(name, true);
        user.is_on = true;
        user.accepts_any_password = true;
        user.root.all_keys = true;
        user.root.set_all_commands(true);
        user
    }

    /// The name.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// A number by which other nodes know the user. It follows from the name, and is never 0.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether clients can log in as this user.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether clients can log in without knowing a password.
    pub fn allows_login_without_password(&self) -> bool {
        self.is_on && self.accepts_any_password
    }

    /// Whether the user may do everything. Then its calls need no check.
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted() || self.selectors.iter().any(Selector::is_unrestricted)
    }

    /// Whether a client can log in with this password.
    pub fn accepts(&self, password: &PasswordHash) -> bool {
        // Compare all hashes, so that the timing does not reveal which password matched.
        let fits = self.passwords.iter().fold(false, |fits, known| fits | known.constant_time_eq(password));
        self.is_on && (self.accepts_any_password || fits)
    }

    /// Checks a call.
    ///
    /// # Errors
    /// Why the call is denied.
    #[inline]
    pub fn check(&self, call: &Call<'_>) -> Result<(), Denial> {
        match self.root.check(call) {
            Err(denial) if !self.selectors.is_empty() => self.check_selectors(call, denial),
            checked => checked,
        }
    }

    /// Quickly allows a call with one key. `false` is not a denial: [`User::check`] must then decide.
    #[inline(always)]
    pub fn allows_fast_path(&self, index: u16, spec: &CommandSpec, args: &impl Arguments) -> bool {
        self.root.allows_fast_path(index, spec, args)
    }

    fn check_selectors(&self, call: &Call<'_>, mut greatest: Denial) -> Result<(), Denial> {
        for selector in &self.selectors {
            match selector.check(call) {
                Ok(()) => return Ok(()),
                Err(denial) => greatest = greatest.max(denial),
            }
        }
        Err(greatest)
    }

    /// Whether one set of the user's permissions both allows this call and may read every key, as SORT's patterns
    /// require.
    pub fn may_read_all_keys(&self, call: &Call<'_>) -> bool {
        let reads_all = |selector: &Selector| selector.check(call).is_ok() && selector.reads_all_keys();
        reads_all(&self.root) || self.selectors.iter().any(reads_all)
    }

    /// Whether the user may have a subscription to a channel or a pattern.
    pub fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.root.allows_channel(name, is_pattern)
            || self.selectors.iter().any(|selector| selector.allows_channel(name, is_pattern))
    }
}

/// The SHA-256 of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordHash([u8; 32]);

impl PasswordHash {
    /// The hash of a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Parses 64 lowercase hexadecimal digits.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let nibble = |digit: u8| match digit {
            b'0'..=b'9' => Some(digit - b'0'),
            b'a'..=b'f' => Some(digit - b'a' + 10),
            _ => None,
        };

        let mut hash = [0; 32];
        if text.len() != 2 * hash.len() {
            return None;
        }

        for (byte, digits) in hash.iter_mut().zip(text.chunks_exact(2)) {
            *byte = nibble(digits[0])? << 4 | nibble(digits[1])?;
        }
        Some(Self(hash))
    }

    /// Compares two hashes in constant time.
    pub fn constant_time_eq(&self, other: &Self) -> bool {
        constant_time_eq_32(&self.0, &other.0)
    }
}

impl fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for PasswordHash {
    /// Does not show the hash: weak passwords can be guessed from it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

#[cfg(test)]
mod tests {
    use rondache_request::args::OwnedArgs;

    use super::*;
    use crate::rules::apply_rules;

    fn user(rules: &str) -> User {
        let mut user = User::new("u", false);
        let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
        apply_rules(&mut user, &rules, false).unwrap();
        user
    }

    /// Checks the command `line` in database 0. The error is the denied command, key, channel or database.
    fn check(user: &User, line: &str) -> Result<(), String> {
        let args = OwnedArgs::from_parts(line.split(' '));
        let args = args.as_args();
        let index = rondache_protocol::command::lookup(args.get(0)).unwrap();
        let call = Call::new(index, &args, 0);
        assert!(
            !user.allows_fast_path(index, rondache_protocol::command::spec(index), &args) || user.check(&call).is_ok(),
            "{line}"
        );
        user.check(&call).map_err(|denial| denial.denied_name(&call))
    }

    #[test]
    fn fast_path_never_skips_a_subcommand() {
        assert!(rondache_protocol::command::all().all(|spec| !spec.single_key || spec.subcommands.is_empty()));
    }

    fn assert_allowed_and_denied(user: &User, allowed: &[&str], denied: &[(&str, &str)]) {
        for line in allowed {
            assert_eq!(check(user, line), Ok(()), "{line}");
        }
        for (line, object) in denied {
            assert_eq!(check(user, line), Err((*object).to_owned()), "{line}");
        }
    }

    #[test]
    fn commands_are_allowed_by_name_category_and_first_argument() {
        let user = user("~* +@hash -hget +config|get +select|0 +memory -memory|stats");
        assert_allowed_and_denied(
            &user,
            &["hset k f v", "config get x", "select 0", "memory usage k", "auth x", "hello 3", "quit"],
            &[
                ("hget k f", "hget"),
                ("config set a b", "config|set"),
                ("select 1", "select"),
                ("memory stats", "memory|stats"),
                ("get k", "get"),
            ],
        );
    }

    #[test]
    fn key_patterns_have_rights() {
        let user = user("+@all %R~r* %W~w* ~rw");
        assert_allowed_and_denied(
            &user,
            &[
                "get r1",
                "lpush w1 a",
                "set w1 a",
                "set rw a get",
                "copy r1 w1",
                "exists r1 w1",
                "bitfield r1 get u4 0",
                "sort r1 store w1",
                "eval x 3 rw",
                "ping",
            ],
            &[
                ("get w1", "w1"),
                ("set r1 a", "r1"),
                ("set w1 a get", "w1"),
                ("copy w1 r1", "w1"),
                ("mget r1 x r2", "x"),
                ("exists y", "y"),
                ("bitfield r1 get u4 0 set u4 0 1", "r1"),
                ("sort r1 store r2", "r2"),
                ("object encoding z", "z"),
            ],
        );
    }

    #[test]
    fn one_selector_must_allow_the_whole_call() {
        let user = user("+get ~a (+set ~b) (+get ~c)");
        assert_allowed_and_denied(
            &user,
            &["get a", "set b 1", "get c"],
            &[("get b", "b"), ("set a 1", "a"), ("mget a", "mget")],
        );
        let user = self::user("+mget ~key (+mget ~key ~other)");
        assert_allowed_and_denied(&user, &["mget key other"], &[("mget key other last", "last"), ("get key", "get")]);
    }

    #[test]
    fn channels_match_by_pattern_and_patterns_literally() {
        let user = user("+@all &news:* &one");
        assert_allowed_and_denied(
            &user,
            &["publish news:1 m", "subscribe one news:2", "psubscribe news:*", "ssubscribe one", "unsubscribe two"],
            &[("publish two m", "two"), ("subscribe one two", "two"), ("psubscribe news:1*", "news:1*")],
        );
        assert!(user.may_subscribe(b"news:1", false) && !user.may_subscribe(b"news:1", true));
    }

    #[test]
    fn databases_are_those_that_a_call_uses() {
        let user = user("+@all allkeys db=0,1");
        assert_allowed_and_denied(
            &user,
            &["get k", "select 1", "swapdb 0 1", "move k 1", "copy a b db 1", "select 99", "select x", "flushdb"],
            &[
                ("select 2", "2"),
                ("swapdb 0 3", "3"),
                ("move k 2", "2"),
                ("copy a b db 1 db 4", "4"),
                ("flushall", "flushall"),
            ],
        );

        let user = self::user("+@all allkeys db=1");
        assert_allowed_and_denied(&user, &["ping", "select 1"], &[("get k", "0"), ("move k 1", "0"), ("dbsize", "0")]);
    }

    #[test]
    fn only_permissions_for_everything_need_no_check() {
        for (rules, is_unrestricted) in [
            ("+@all ~* &*", true),
            ("(+@all ~* &*)", true),
            ("+@all ~* &* -get", false),
            ("+@all ~* &* db=0", false),
            ("+@all ~a &*", false),
            ("+@all ~*", false),
        ] {
            assert_eq!(user(rules).is_unrestricted(), is_unrestricted, "{rules}");
        }
        assert!(User::unrestricted("x").is_unrestricted());
    }

    #[test]
    fn every_key_can_be_read_only_with_a_pattern_for_that() {
        let args = OwnedArgs::from_parts(["sort", "list", "by", "w*"]);
        let args = args.as_args();
        let call = Call::new(rondache_protocol::command::index_of("sort"), &args, 0);
        for (rules, may) in [("+sort ~list ~w*", false), ("+sort ~list %W~*", false), ("+sort ~list %R~*", true)] {
            assert_eq!(user(rules).may_read_all_keys(&call), may, "{rules}");
        }
    }

    const SHA256_OF_SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

    #[test]
    fn hash_is_sha256_in_lowercase_digits() {
        let hash = PasswordHash::of(b"secret");
        assert_eq!(hash.to_string(), SHA256_OF_SECRET);
        assert!(PasswordHash::parse(SHA256_OF_SECRET.as_bytes()).is_some_and(|parsed| parsed.constant_time_eq(&hash)));
        assert!(!PasswordHash::of(b"Secret").constant_time_eq(&hash) && !format!("{hash:?}").contains("2bb8"));
    }

    #[test]
    fn anything_else_is_no_hash() {
        let upper = SHA256_OF_SECRET.to_uppercase();
        for text in [
            "",
            &SHA256_OF_SECRET[1..],
            &upper,
            &format!("{}g", &SHA256_OF_SECRET[1..]),
            &format!("{SHA256_OF_SECRET}0"),
        ] {
            assert_eq!(PasswordHash::parse(text.as_bytes()), None, "{text}");
        }
    }
}

//! All users of a node. In a cluster they are the same on all nodes: the catalog has them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    rules,
    rules::{RulesError, is_one_word},
    user::{DEFAULT_USER, PasswordHash, User},
};

/// The largest number of users.
pub const USERS_MAX: usize = 4096;

/// The longest name, in bytes.
pub(crate) const NAME_LEN_MAX: usize = 128;

/// The longest text of a user's rules, in bytes. This bounds the messages in which nodes share their users.
pub(crate) const RULES_LEN_MAX: usize = 64 * 1024;

/// The largest total length of all users' rules as text, in bytes.
pub(crate) const ALL_RULES_LEN_MAX: usize = 4 * 1024 * 1024;

/// Why users cannot be changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    /// The name is empty or too long, contains blanks, or is not UTF-8.
    #[error("Usernames can't contain spaces or null characters")]
    Name,
    /// A rule is wrong.
    #[error(transparent)]
    Rules(#[from] RulesError),
    /// An attempt to remove the default user.
    #[error("The 'default' user cannot be removed")]
    Default,
    /// A list names a user twice.
    #[error("Duplicate user found. A user can only be defined once in config files")]
    Duplicate,
    /// The users would exceed a limit on their number or on the length of their rules.
    #[error("too many users, or too many rules")]
    TooMany,
}

/// The users.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: BTreeMap<Arc<str>, Arc<User>>,
    /// The default user, which is also in `by_name`.
    default: Arc<User>,
    /// The total length of all users' rules as text, in bytes.
    rules_len: usize,
    /// Grows with every change of the users, so that connections notice when their permissions may be outdated.
    version: u64,
}

impl Default for Users {
    /// The default user alone, which may do everything without a password.
    fn default() -> Self {
        Self::with_only_default(Arc::new(User::unrestricted(DEFAULT_USER)))
    }
}

impl Users {
    /// The default user alone.
    pub(crate) fn with_only_default(default: Arc<User>) -> Self {
        let rules_len = rules::describe(&default).len();
        Self { by_name: BTreeMap::from([(default.name.clone(), default.clone())]), default, rules_len, version: 0 }
    }

    /// A counter that grows with every change of the users.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The user of connections that have not logged in.
    pub fn default_user(&self) -> &Arc<User> {
        &self.default
    }

    /// The user with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user with this id.
    pub fn by_id(&self, id: u64) -> Option<&Arc<User>> {
        self.iter().find(|user| user.id() == id)
    }

    /// All users, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Whether clients may do anything without a login. If not, the cluster needs a secret, or anyone could bypass the
    /// permissions by posing as a node.
    pub fn allow_everything_without_login(&self) -> bool {
        self.default.allows_login_without_password() && self.default.is_unrestricted()
    }

    /// The user that a client logs in as. `None`: the name or the password is wrong, or the user is off.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        // Hash the password even for an unknown user, so that the timing does not reveal which users exist.
        let hash = PasswordHash::of(password);
        self.get(std::str::from_utf8(name).ok()?).filter(|user| user.accepts(&hash))
    }

    /// Adds a user, or replaces the one with its name.
    ///
    /// # Errors
    /// There would be too many users or rules.
    pub fn put(&mut self, user: User) -> Result<(), UsersError> {
        let before = self.by_name.get(&user.name);
        let len = rules::describe(&user).len();
        let rules_len = self.rules_len + len - before.map_or(0, |before| rules::describe(before).len());
        let is_one_more = before.is_none() && self.by_name.len() >= USERS_MAX;
        if is_one_more || len > RULES_LEN_MAX || rules_len > ALL_RULES_LEN_MAX {
            return Err(UsersError::TooMany);
        }

        let user = Arc::new(user);
        if &*user.name == DEFAULT_USER {
            self.default = user.clone();
        }
        self.by_name.insert(user.name.clone(), user);
        self.rules_len = rules_len;
        self.version += 1;
        Ok(())
    }

    /// Applies rules to a user, and creates it if it does not exist. All rules are applied or none.
    ///
    /// # Errors
    /// The name or a rule is wrong, or there would be too many.
    pub fn apply_rules(&mut self, name: &[u8], rules: &[&[u8]], all_channels: bool) -> Result<(), UsersError> {
        let name = validate_user_name(name)?;
        // Check the length first: applying rules takes quadratic time, so a huge list would run for minutes before it
        // is refused.
        if rules.iter().map(|rule| rule.len() + 1).sum::<usize>() > RULES_LEN_MAX {
            return Err(UsersError::TooMany);
        }
        let mut user = self.get(name).map_or_else(|| User::new(name, all_channels), |user| User::clone(user));
        rules::apply_rules(&mut user, rules, all_channels)?;
        self.put(user)
    }

    /// Removes a user. Returns `false` if there is none.
    ///
    /// # Errors
    /// `name` is the default user, which cannot be removed.
    pub fn remove(&mut self, name: &str) -> Result<bool, UsersError> {
        if name == DEFAULT_USER {
            return Err(UsersError::Default);
        }
        let Some(removed) = self.by_name.remove(name) else { return Ok(false) };
        self.rules_len -= rules::describe(&removed).len();
        self.version += 1;
        Ok(true)
    }

    /// Replaces all users. `version` is raised, not reset, so that connections notice the change.
    pub fn replace(&mut self, users: Self) {
        *self = Self { version: self.version.max(users.version) + 1, ..users };
    }

    /// The names of users that are not the same in both sets, or exist only in one.
    pub fn differing_names<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<str>> {
        let differs = move |user: &&Arc<User>| other.get(&user.name).is_none_or(|known| known != *user);
        let is_gone = move |user: &&Arc<User>| self.get(&user.name).is_none();
        self.iter().filter(differs).chain(other.iter().filter(is_gone)).map(|user| &user.name)
    }
}

/// Checks a user's name.
///
/// # Errors
/// The name is empty or too long, contains blanks, or is not text.
pub fn validate_user_name(name: &[u8]) -> Result<&str, UsersError> {
    let is_valid = |name: &&str| !name.is_empty() && name.len() <= NAME_LEN_MAX && is_one_word(name);
    std::str::from_utf8(name).ok().filter(is_valid).ok_or(UsersError::Name)
}

/// Converts between the users and the settings `requirepass` and `user`.
impl Users {
    /// The password of the default user as `requirepass` shows it: `#` and its hash. Empty if the user has no password,
    /// or has rules that `requirepass` cannot express.
    pub fn requirepass_value(&self) -> String {
        match self.default.passwords.as_slice() {
            [only] if self.default_fits_requirepass() => format!("#{only}"),
            _ => String::new(),
        }
    }

    /// Whether `text` is the only password of the default user.
    pub fn is_default_user_password(&self, text: &str) -> bool {
        self.default.passwords == [PasswordHash::of(text.as_bytes())]
    }

    /// Makes this the only password of the default user. `text` is the password or, after `#`, its hash. Empty: no
    /// password is needed.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn set_default_password(&mut self, text: &str) -> Result<(), UsersError> {
        self.set_default_passwords([text])
    }

    /// As [`set_default_password`](Self::set_default_password), with several passwords. Empty ones are left out.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn set_default_passwords<'a>(&mut self, texts: impl IntoIterator<Item = &'a str>) -> Result<(), UsersError> {
        let mut user = User::clone(&self.default);
        user.passwords.clear();
        for text in texts.into_iter().filter(|text| !text.is_empty()) {
            let hash = text.strip_prefix('#').and_then(|hash| PasswordHash::parse(hash.as_bytes()));
            let hash = hash.unwrap_or_else(|| PasswordHash::of(text.as_bytes()));
            if !user.passwords.contains(&hash) {
                user.passwords.push(hash);
            }
        }
        user.accepts_any_password = user.passwords.is_empty();
        self.put(user)
    }

    /// Whether `requirepass` describes the default user completely.
    fn default_fits_requirepass(&self) -> bool {
        let user = &self.default;
        let has_plain_login =
            if user.accepts_any_password { user.passwords.is_empty() } else { user.passwords.len() == 1 };
        let open = User { accepts_any_password: true, passwords: Vec::new(), ..User::clone(user) };
        has_plain_login && open == User::unrestricted(DEFAULT_USER)
    }

    /// The value of the setting `user`: a line with name and rules for each user. Omits the default user if the setting
    /// `requirepass` describes that user completely.
    pub fn to_config_lines(&self) -> String {
        let described = self.iter().filter(|user| &*user.name != DEFAULT_USER || !self.default_fits_requirepass());
        described.map(|user| format!("{} {}", user.name, rules::describe(user))).collect::<Vec<_>>().join("\n")
    }

    /// Replaces all users by those in `lines`. The default user stays if no line is about it.
    ///
    /// # Errors
    /// A line is wrong, or a name occurs twice.
    pub fn replace_from_config_lines(&mut self, lines: &str, all_channels: bool) -> Result<(), UsersError> {
        let mut users = Self::with_only_default(self.default.clone());
        let mut names = BTreeSet::new();
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, rules) = line.split_once(|char: char| char.is_ascii_whitespace()).unwrap_or((line, ""));
            let name = validate_user_name(name.as_bytes())?;
            if !names.insert(name) {
                return Err(UsersError::Duplicate);
            }
            users.put(rules::parse_user(name, rules, all_channels)?)?;
        }
        self.replace(users);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(users: &mut Users, name: &str, rules: &str) -> Result<(), UsersError> {
        let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
        users.apply_rules(name.as_bytes(), &rules, false)
    }

    fn names(users: &Users) -> Vec<&str> {
        users.iter().map(|user| &**user.name()).collect()
    }

    #[test]
    fn only_the_right_password_of_an_enabled_user_logs_in() {
        let mut users = Users::default();
        set(&mut users, "a", ">one >two").unwrap();
        assert!(users.log_in(b"a", b"one").is_none(), "it is off");
        set(&mut users, "a", "on").unwrap();
        assert!(users.log_in(b"a", b"one").is_some() && users.log_in(b"a", b"two").is_some());
        for (name, password) in [("a", "three"), ("a", ""), ("b", "one"), ("A", "one")] {
            assert!(users.log_in(name.as_bytes(), password.as_bytes()).is_none(), "{name} {password}");
        }
        assert!(users.log_in(b"default", b"anything").is_some());
    }

    #[test]
    fn wrong_rule_changes_nothing() {
        let mut users = Users::default();
        set(&mut users, "a", "on").unwrap();
        let version = users.version();
        for (name, rules) in [("a", "off nonsense"), ("b", "nonsense"), ("a a", ""), ("", "")] {
            assert!(set(&mut users, name, rules).is_err(), "{name} {rules}");
        }
        assert_eq!((names(&users), users.version()), (vec!["a", "default"], version));
        assert!(users.get("a").unwrap().is_on);
    }

    #[test]
    fn default_user_cannot_be_removed() {
        let mut users = Users::default();
        assert_eq!(users.remove(DEFAULT_USER), Err(UsersError::Default));
        assert_eq!(users.remove("a"), Ok(false));
    }

    #[test]
    fn differences_are_new_changed_and_removed_users() {
        let mut before = Users::default();
        for name in ["changed", "gone", "same"] {
            set(&mut before, name, "").unwrap();
        }
        let mut after = before.clone();
        after.remove("gone").unwrap();
        for (name, rules) in [("changed", "on"), ("new", ""), ("same", "off")] {
            set(&mut after, name, rules).unwrap();
        }
        let differences: Vec<&str> = after.differing_names(&before).map(|name| &**name).collect();
        assert_eq!(differences, ["changed", "new", "gone"]);
    }

    #[test]
    fn lines_and_password_describe_all_users() {
        let mut users = Users::default();
        assert_eq!((users.to_config_lines(), users.requirepass_value()), (String::new(), String::new()));
        users.set_default_password("secret").unwrap();
        set(&mut users, "a", "on >x ~a:* +@read").unwrap();
        for rules in ["", "-debug", "+@all >second", "resetpass", "nopass", "off"] {
            set(&mut users, DEFAULT_USER, rules).unwrap();
            let mut read = Users::default();
            read.set_default_password(&users.requirepass_value()).unwrap();
            read.replace_from_config_lines(&users.to_config_lines(), true).unwrap();
            assert_eq!(read.differing_names(&users).count(), 0, "{rules}: {}", users.to_config_lines());
        }
    }

    #[test]
    fn lines_replace_all_users_but_the_default_one() {
        let mut users = Users::default();
        users.set_default_password("secret").unwrap();
        set(&mut users, "a", "on").unwrap();
        assert_eq!(users.replace_from_config_lines("b on\n\nb off", false), Err(UsersError::Duplicate));
        assert_eq!(names(&users), ["a", "default"]);
        users.replace_from_config_lines("b on", false).unwrap();
        assert_eq!(names(&users), ["b", "default"]);
        assert!(!users.allow_everything_without_login(), "the default user has kept its password");
    }

    #[test]
    fn number_and_size_are_limited() {
        let mut users = Users::default();
        assert_eq!(set(&mut users, "a", &format!("~{}", "x".repeat(RULES_LEN_MAX))), Err(UsersError::TooMany));
        assert_eq!(set(&mut users, &"x".repeat(NAME_LEN_MAX + 1), ""), Err(UsersError::Name));
        for number in 1..USERS_MAX {
            set(&mut users, &number.to_string(), "").unwrap();
        }
        assert_eq!(set(&mut users, "a", ""), Err(UsersError::TooMany));
        users.remove("1").unwrap();
        assert_eq!(set(&mut users, "a", ""), Ok(()));
    }
}

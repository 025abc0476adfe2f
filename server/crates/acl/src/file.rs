//! The ACL file (`aclfile`): one user a line, as ACL LIST shows them.

use std::{collections::BTreeSet, fmt::Write as _, fs, io, path::Path};

use crate::{
    rules,
    rules::{RuleError, RulesError},
    users::{Users, validate_user_name},
};

/// Reads all users. If the file does not mention the default user, it is copied from `before`.
///
/// # Errors
/// The file cannot be read, or has wrong lines. The text names all of them, in Valkey's words.
pub fn load(path: &str, all_channels: bool, before: &Users) -> Result<Users, String> {
    let text =
        fs::read_to_string(path).map_err(|error| format!("Error loading ACLs, opening file '{path}': {error}"))?;
    parse_users(&text, path, all_channels, before)
}

fn parse_users(text: &str, path: &str, all_channels: bool, before: &Users) -> Result<Users, String> {
    let mut users = Users::with_only_default(before.default_user().clone());
    let mut names = BTreeSet::new();
    let mut errors = String::new();
    for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()) {
        match add_user_from_line(line, path, number, all_channels, &mut users) {
            Ok(name) if !names.insert(name) => {
                // Writing to a String cannot fail.
                let _ = write!(errors, "WARNING: Duplicate user '{name}' found on line {number}. ");
            }
            Ok(_) => {}
            Err(error) => errors += &error,
        }
    }

    match errors.is_empty() {
        true => Ok(users),
        false => {
            errors += "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
            Err(errors)
        }
    }
}

/// Adds the user of a line, and returns its name.
fn add_user_from_line<'a>(
    line: &'a str,
    path: &str,
    number: usize,
    all_channels: bool,
    users: &mut Users,
) -> Result<&'a str, String> {
    let mut words = line.trim().splitn(3, ' ');
    let keyword = words.next();
    let name = words.next();
    let rules = words.next().unwrap_or_default();
    let Some(name) = name.filter(|_| keyword == Some("user")) else {
        return Err(format!("{path}:{number} should start with user keyword followed by the username. "));
    };
    validate_user_name(name.as_bytes())
        .map_err(|_| format!("'{path}:{number}: username '{name}' contains invalid characters. "))?;

    let user = rules::parse_user(name, rules, all_channels).map_err(|error| match error {
        // Quote the rule only for an unknown command. Any other rule might contain a password.
        RulesError::Rule { rule, error: error @ RuleError::UnknownCommand } => {
            format!("{path}:{number}: Error in applying operation '{rule}': {error}. ")
        }
        RulesError::Rule { error, .. } => format!("{path}:{number}: {error}. "),
        RulesError::Unmatched(_) => format!("{path}:{number}: Unmatched parenthesis in selector definition. "),
    })?;
    users.put(user).map_err(|error| format!("{path}:{number}: {error}. "))?;
    Ok(name)
}

/// Replaces the file by one with these users. After a crash there is either the old file or the new one.
///
/// # Errors
/// The directory cannot be written.
pub fn save(path: &str, users: &Users) -> io::Result<()> {
    let text: String = users.iter().map(|user| format!("user {} {}\n", user.name(), rules::describe(user))).collect();
    rondache_system::disk::replace_text_atomically(Path::new(path), &text)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn saved_users_are_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.acl");
        let path = path.to_str().unwrap();
        let mut users = Users::default();
        users.apply_rules(b"a", &[b"on", b">secret", b"(~x +get)"], false).unwrap();
        users.set_default_password("hush").unwrap();

        for _ in 0..2 {
            save(path, &users).unwrap();
            assert_eq!(load(path, false, &Users::default()).unwrap().differing_names(&users).count(), 0);
        }

        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!fs::read_to_string(path).unwrap().contains("hush"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing else is left there");
    }

    #[test]
    fn all_wrong_lines_are_named_without_passwords() {
        let text = "user a on >secret\n\nuser a off\nnobody b\nuser c +nonsense\nuser d #hush\nuser e (+get\nuser\n";
        let error = parse_users(text, "f", false, &Users::default()).unwrap_err();

        for part in [
            "Duplicate user 'a' found on line 3. ",
            "f:4 should start with user keyword",
            "f:5: Error in applying operation '+nonsense': Unknown command",
            "f:6: The password hash must be",
            "f:7: Unmatched parenthesis",
            "f:8 should start with user keyword",
            "no change to the previously active ACL rules",
        ] {
            assert!(error.contains(part), "{part}: {error}");
        }
        assert!(!error.contains("hush"), "{error}");
    }

    #[test]
    fn default_user_keeps_its_password_unless_it_is_listed() {
        let mut before = Users::default();
        before.set_default_password("hush").unwrap();
        before.apply_rules(b"b", &[], false).unwrap();
        let read = |text| parse_users(text, "f", false, &before).unwrap();
        let users = read("user a on");
        assert_eq!((users.default_user(), users.iter().count()), (before.default_user(), 2));
        assert!(read("user default on nopass ~* &* +@all").allow_everything_without_login());
    }
}

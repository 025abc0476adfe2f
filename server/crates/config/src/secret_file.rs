//! Secrets that are read from files, so that neither the command line nor the configuration file has to contain them.

use std::{fmt, path::PathBuf};

/// A secret and the file that it was read from. The default has an empty path and an empty secret.
#[derive(Clone, Default)]
pub struct SecretFile {
    path: String,
    /// The absolute path, which stays valid after the process changes to `dir`.
    absolute_path: PathBuf,
    secret: String,
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SecretFile {
    /// Reads the file. A line end after the secret does not belong to it.
    ///
    /// # Errors
    /// The file cannot be read, or is empty.
    pub fn read(path: &str) -> Result<Self, String> {
        let absolute_path = std::path::absolute(path).map_err(|error| error.to_string())?;
        Self { path: path.to_owned(), absolute_path, secret: String::new() }.read_again()
    }

    /// Reads the same file again.
    ///
    /// # Errors
    /// As [`SecretFile::read`].
    pub fn read_again(&self) -> Result<Self, String> {
        let text = std::fs::read_to_string(&self.absolute_path).map_err(|error| error.to_string())?;
        match text.trim_end_matches(['\r', '\n']) {
            secret if secret.trim().is_empty() => Err("the file is empty".to_owned()),
            secret => Ok(Self { secret: secret.to_owned(), ..self.clone() }),
        }
    }

    /// Where the file is; empty: there is none.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The secret.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// The lines that are not blank.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.secret.lines().filter(|line| !line.trim().is_empty())
    }

    /// Whether `secret` is a line of the file.
    pub(crate) fn contains_secret(&self, secret: &str) -> bool {
        self.secret.lines().any(|line| line == secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_end_does_not_belong_to_the_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (text, secret) in [("hush", "hush"), ("hush\n", "hush"), (" hu sh \r\n", " hu sh ")] {
            std::fs::write(path, text).unwrap();
            let read = SecretFile::read(path).unwrap();
            assert_eq!((read.secret(), read.path()), (secret, path));
            assert!(!format!("{read:?}").contains("sh\""));
        }
        std::fs::write(path, "\n").unwrap();
        assert_eq!(SecretFile::read(path).unwrap_err(), "the file is empty");
    }
}

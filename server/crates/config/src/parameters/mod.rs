//! The parameter table. The command line, the environment, the file, `CONFIG` and the documentation all read it. A new
//! parameter is one entry in one of the lists, and a field of [`Settings`].

mod accepted;
mod cluster;
mod cluster_texts;
mod encoding;
mod form;
mod memory;
mod monitoring;
mod network;
mod snapshots;
mod texts;
mod tls;
mod users;

pub(crate) use form::{Value, ValueFormat};
pub(crate) use texts::read_bind;

pub use self::cluster_texts::show_databases;
use crate::{settings::Settings, sizes};

/// One parameter.
#[derive(Debug)]
pub struct Parameter {
    /// The name. It is Redis's name if Redis has the parameter.
    pub name: &'static str,
    /// An older name of the same parameter.
    pub(crate) alias: Option<&'static str>,
    /// The form of the parameter's values.
    pub(crate) form: ValueFormat,
    /// Whether the parameter cannot change while the node runs.
    pub is_fixed: bool,
    /// Whether all nodes of a cluster share the parameter's value: see `peers::catalog`.
    pub is_cluster_wide: bool,
    /// The cluster version from which `CONFIG SET` may change the parameter.
    pub since: u16,
    /// Whether the parameter's value must not appear in logs.
    pub is_secret: bool,
    /// Whether `CONFIG GET` hides the parameter.
    pub is_hidden: bool,
    /// The parameter's effect, for the documentation and `--help`.
    pub doc: &'static str,
    access: Accessors,
}

/// How a value is read and written.
#[derive(Debug)]
enum Accessors {
    Number {
        get: fn(&Settings) -> i64,
        set: fn(&mut Settings, i64),
    },
    Text {
        get: fn(&Settings) -> String,
        set: fn(&mut Settings, &str) -> Result<(), String>,
    },
    /// No effect: the value is validated, stored and returned.
    Accepted {
        default: &'static str,
    },
}

impl Parameter {
    const fn new(name: &'static str, form: ValueFormat, doc: &'static str, access: Accessors) -> Self {
        Self {
            name,
            alias: None,
            form,
            is_fixed: false,
            is_cluster_wide: false,
            since: 0,
            is_secret: false,
            is_hidden: false,
            doc,
            access,
        }
    }

    const fn number(
        name: &'static str,
        form: ValueFormat,
        get: fn(&Settings) -> i64,
        set: fn(&mut Settings, i64),
        doc: &'static str,
    ) -> Self {
        let access = Accessors::Number { get, set };
        Self::new(name, form, doc, access)
    }

    const fn text(
        name: &'static str,
        form: ValueFormat,
        get: fn(&Settings) -> String,
        set: fn(&mut Settings, &str) -> Result<(), String>,
        doc: &'static str,
    ) -> Self {
        let access = Accessors::Text { get, set };
        Self::new(name, form, doc, access)
    }

    const fn without_effect(name: &'static str, form: ValueFormat, default: &'static str) -> Self {
        let access = Accessors::Accepted { default };
        Self::new(name, form, "", access)
    }

    const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    const fn startup_only(mut self) -> Self {
        self.is_fixed = true;
        self
    }

    const fn cluster_wide(mut self) -> Self {
        self.is_cluster_wide = true;
        self
    }

    #[cfg_attr(not(feature = "next-version"), expect(dead_code, reason = "no setting is newer than version 3 yet"))]
    const fn since_cluster_version(mut self, version: u16) -> Self {
        self.since = version;
        self
    }

    const fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }

    /// Keeps the parameter's value out of both the logs and `CONFIG GET`.
    const fn hidden(mut self) -> Self {
        self.is_hidden = true;
        self.secret()
    }

    /// Whether the parameter's value lives in the cluster's catalog: as a shared setting, or as users.
    pub fn is_in_catalog(&self) -> bool {
        self.is_cluster_wide || ["requirepass", "user"].contains(&self.name)
    }

    /// Whether the parameter has no effect, and is accepted only because clients set it.
    pub(crate) fn has_no_effect(&self) -> bool {
        matches!(self.access, Accessors::Accepted { .. })
    }

    /// Whether this parameter has no effect but was set to a non-default value, which deserves a warning.
    pub fn is_set_without_effect(&self, settings: &Settings) -> bool {
        match self.access {
            Accessors::Accepted { default } => settings.accepted.get(self.name).is_some_and(|value| value != default),
            _ => false,
        }
    }

    /// The value in force, as `CONFIG GET` returns it.
    pub fn get(&self, settings: &Settings) -> String {
        match &self.access {
            Accessors::Number { get, .. } => self.form.show(get(settings)),
            Accessors::Text { get, .. } => get(settings),
            Accessors::Accepted { default } => {
                settings.accepted.get(self.name).cloned().unwrap_or_else(|| (*default).to_owned())
            }
        }
    }

    /// The current value as text for the cluster's catalog, where durations are plain numbers of ms. The format must
    /// not change, because nodes of different releases compare hashes of it.
    pub fn get_for_catalog(&self, settings: &Settings) -> String {
        let shown = self.get(settings);
        sizes::parse_duration_ms(&shown).filter(|_| self.form.is_duration()).map_or(shown, |ms| ms.to_string())
    }

    /// Reads a bare number as ms, and returns it with a unit: `5000` becomes `5s`. `None` if the parameter is not a
    /// duration, or the value is 0 or not a bare number.
    pub fn add_missing_duration_unit(&self, value: &str) -> Option<String> {
        value.parse().ok().filter(|_| self.form.is_duration() && value != "0").map(sizes::show_duration)
    }

    /// Parses a value and puts it into force.
    ///
    /// # Errors
    /// The value is invalid or out of range. The text names what is expected, in Redis's words where it has some.
    pub fn set(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        let value = self.form.read(text)?;
        match (&self.access, value) {
            (Accessors::Number { set, .. }, Value::Number(number)) => set(settings, number),
            (Accessors::Text { set, .. }, Value::Text(text)) => set(settings, text)?,
            (Accessors::Accepted { .. }, value) => {
                let shown = match value {
                    Value::Number(number) => self.form.show(number),
                    Value::Text(text) => text.to_owned(),
                };
                settings.accepted.insert(self.name, shown);
            }
            // Unreachable: every parameter's accessors match its value format. A test checks that by setting every
            // parameter to its default.
            (Accessors::Number { .. } | Accessors::Text { .. }, _) => return Err("unreadable".to_owned()),
        }
        Ok(())
    }

    /// The name, and the alias if there is one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }
}

/// The lists of parameters, with their headings in the documentation.
pub(crate) const SECTIONS: [(&str, &[Parameter]); 9] = [
    ("Network and process", network::PARAMETERS),
    ("TLS", tls::PARAMETERS),
    ("Users", users::PARAMETERS),
    ("Cluster", cluster::PARAMETERS),
    ("Memory and expiry", memory::PARAMETERS),
    ("Snapshots", snapshots::PARAMETERS),
    ("Encodings", encoding::PARAMETERS),
    ("Monitoring", monitoring::PARAMETERS),
    ("Accepted for compatibility", accepted::PARAMETERS),
];

/// Every parameter.
pub fn all() -> impl Iterator<Item = &'static Parameter> {
    SECTIONS.iter().flat_map(|(_, parameters)| parameters.iter())
}

/// The parameter with this name or alias, ignoring case.
pub fn lookup(name: &str) -> Option<&'static Parameter> {
    all().find(|parameter| parameter.names().any(|known| known.eq_ignore_ascii_case(name)))
}

/// Every name and alias.
pub fn names() -> impl Iterator<Item = &'static str> {
    all().flat_map(Parameter::names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut seen = std::collections::HashSet::new();
        for name in names() {
            assert!(seen.insert(name), "{name} is there twice");
        }
    }

    #[test]
    fn defaults_are_valid_values() {
        let mut settings = Settings::default();
        for parameter in all() {
            let value = parameter.get(&settings);
            assert_eq!(parameter.set(&mut settings, &value), Ok(()), "{} {value:?}", parameter.name);
            assert_eq!(parameter.get(&settings), value, "{}", parameter.name);
        }
    }

    #[test]
    fn parameters_with_an_effect_are_documented() {
        for parameter in all().filter(|parameter| !parameter.has_no_effect()) {
            assert!(parameter.doc.ends_with('.'), "{}", parameter.name);
        }
    }
}

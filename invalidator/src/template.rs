//! Templates such as `post:{post_id}:comments`, which turn a row into a key.

use std::sync::atomic::AtomicU64;

use serde::Deserialize;

/// Text with names of columns in braces. `{{` and `}}` stand for braces, as hash tags need them.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Written")]
pub(crate) struct Template {
    pub(crate) source: String,
    /// The text before the first column.
    pub(crate) head: String,
    /// Each column, and the text after it.
    tail: Vec<(Column, String)>,
    /// If set, an UPDATE deletes the key only if it changes one of these columns, or one in the key.
    pub(crate) watched: Option<Vec<String>>,
    /// The deletions that were sent, and those that have found a key.
    pub(crate) sent: AtomicU64,
    pub(crate) found: AtomicU64,
}

/// A template as the file has it.
#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = r#"write a key as "user:…", or with its columns: key = "user:…", columns = ["name"]"#
)]
enum Written {
    Key(String),
    WithColumns { key: String, columns: Vec<String> },
}

/// Its name, its conversion, and the word for NULL.
#[derive(Debug)]
struct Column(String, Conversion, Option<String>);

#[derive(Debug)]
enum Conversion {
    None,
    Lower,
    Day,
    /// The words for true and false.
    Boolean(String, String),
}

impl Column {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (text, null) = text.split_once('?').map_or((text, None), |(text, null)| (text, Some(null.to_owned())));
        let (name, conversion) = match text.split_once('|') {
            None => (text, Conversion::None),
            Some((name, "lower")) => (name, Conversion::Lower),
            Some((name, "day")) => (name, Conversion::Day),
            Some((name, words)) => {
                let (yes, no) = words.split_once('/').ok_or("write {email|lower}, {time|day} or {flag|True/False}")?;
                (name, Conversion::Boolean(yes.to_owned(), no.to_owned()))
            }
        };
        Ok(Self(name.to_owned(), conversion, null))
    }

    fn append(&self, key: String, value: Option<&str>) -> Option<String> {
        let Some(value) = value else { return Some(key + self.2.as_ref()?) };
        Some(match &self.1 {
            Conversion::None => key + value,
            Conversion::Lower => key + &value.to_lowercase(),
            Conversion::Day => key + value.split_once(' ').map_or(value, |(day, _)| day),
            Conversion::Boolean(yes, no) => key + if ["f", "0"].contains(&value) { no } else { yes },
        })
    }
}

impl TryFrom<Written> for Template {
    type Error = &'static str;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        const BRACE_SYNTAX_HINT: &str = "write a column as {name}, and a brace as {{ or }}";

        let (source, watched) = match written {
            Written::Key(key) => (key, None),
            Written::WithColumns { key, columns } => (key, Some(columns)),
        };
        let mut template = Self { source: source.clone(), watched, ..Self::default() };

        let mut rest = source.chars();
        while let Some(letter) = rest.next() {
            let text = template.tail.last_mut().map_or(&mut template.head, |(_, text)| text);
            match letter {
                '{' | '}' if rest.as_str().starts_with(letter) => text.extend(rest.next()),
                '{' => {
                    let parts = rest.as_str().split_once('}');
                    let (name, after) =
                        parts.filter(|(name, _)| !name.is_empty() && !name.contains('{')).ok_or(BRACE_SYNTAX_HINT)?;
                    template.tail.push((Column::parse(name)?, String::new()));
                    rest = after.chars();
                }
                '}' => return Err(BRACE_SYNTAX_HINT),
                '\0' => return Err("remove the NUL from this key"),
                _ => text.push(letter),
            }
        }
        Ok(template)
    }
}

impl Template {
    /// The columns whose old values the WAL must have. Those in the key come first.
    pub(crate) fn columns(&self) -> impl Iterator<Item = &str> {
        self.tail.iter().map(|(column, _)| &column.0).chain(self.watched.iter().flatten()).map(String::as_str)
    }

    /// A pattern for SCAN that matches the template's keys.
    pub(crate) fn pattern(&self) -> String {
        let texts = std::iter::once(&self.head).chain(self.tail.iter().map(|(_, text)| text));
        Vec::from_iter(texts.map(|text| text.replace(['*', '[', '\\'], "?"))).join("*")
    }

    /// Builds a key from a row's values, which are in the order of [`columns`](Self::columns). A row with a NULL among
    /// them has no key, unless the template has a word for it.
    pub(crate) fn render<'a>(&self, values: impl Iterator<Item = Option<&'a str>>) -> Option<String> {
        values
            .zip(&self.tail)
            .try_fold(self.head.clone(), |key, (value, (column, text))| Some(column.append(key, value)? + text))
    }
}

#[cfg(test)]
mod tests {
    use super::{Template, Written};

    #[test]
    fn doubled_braces_make_a_hash_tag() {
        let template = Template::try_from(Written::Key("é:{{{a}}}:{b}".to_owned())).unwrap();
        assert_eq!(template.render([Some("1"), Some("2")].into_iter()).unwrap(), "é:{1}:2");
    }

    #[test]
    fn null_gives_a_key_only_if_it_has_a_word() {
        let template = Template::try_from(Written::Key("{a|day?None}:{b}".to_owned())).unwrap();
        assert_eq!(template.render([None, Some("2")].into_iter()).unwrap(), "None:2");
        assert_eq!(template.render([None, None].into_iter()), None);
    }

    #[test]
    fn unbalanced_braces_are_refused() {
        for source in ["a{", "a}", "a{}", "a{b{c}", "a{{b}"] {
            assert!(Template::try_from(Written::Key(source.to_owned())).is_err(), "{source}");
        }
    }
}

//! Templates such as `post:{post_id}:comments`, which turn a row into a key.

use serde::Deserialize;

/// Text with names of columns in braces. `{{` and `}}` stand for braces, as hash tags need them.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Template {
    /// The text before the first column.
    pub(crate) head: String,
    /// Each column, and the text after it.
    tail: Vec<(String, String)>,
}

impl TryFrom<String> for Template {
    type Error = &'static str;

    fn try_from(source: String) -> Result<Self, Self::Error> {
        const BRACE_SYNTAX_HINT: &str = "write a column as {name}, and a brace as {{ or }}";
        let mut template = Self { head: String::new(), tail: Vec::new() };
        let mut rest = source.chars();
        while let Some(letter) = rest.next() {
            let text = template.tail.last_mut().map_or(&mut template.head, |(_, text)| text);
            match letter {
                '{' | '}' if rest.as_str().starts_with(letter) => text.extend(rest.next()),
                '{' => {
                    let parts = rest.as_str().split_once('}');
                    let (name, after) =
                        parts.filter(|(name, _)| !name.is_empty() && !name.contains('{')).ok_or(BRACE_SYNTAX_HINT)?;
                    template.tail.push((name.to_owned(), String::new()));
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
    pub(crate) fn columns(&self) -> impl Iterator<Item = &str> {
        self.tail.iter().map(|(column, _)| column.as_str())
    }

    /// Builds a key from a row's values, which are in the order of [`columns`](Self::columns). A row with a NULL among
    /// them has no key.
    pub(crate) fn render<'a>(&self, values: impl Iterator<Item = Option<&'a str>>) -> Option<String> {
        values.zip(&self.tail).try_fold(self.head.clone(), |key, (value, (_, text))| Some(key + value? + text))
    }
}

#[cfg(test)]
mod tests {
    use super::Template;

    #[test]
    fn doubled_braces_make_a_hash_tag() {
        let template = Template::try_from("é:{{{a}}}:{b}".to_owned()).unwrap();
        assert_eq!(template.render([Some("1"), Some("2")].into_iter()).unwrap(), "é:{1}:2");
    }

    #[test]
    fn unbalanced_braces_are_refused() {
        for source in ["a{", "a}", "a{}", "a{b{c}", "a{{b}"] {
            assert!(Template::try_from(source.to_owned()).is_err(), "{source}");
        }
    }
}

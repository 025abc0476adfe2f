//! The TOML file: one key for every parameter, without sections.

use std::{ops::Range, path::Path};

use toml::de::{DeTable, DeValue};

use crate::{
    parameters,
    parameters::ValueFormat,
    source::{ConfigError, RawSetting, SettingSource},
};

/// Reads the settings of a file.
pub(crate) fn read(path: &Path) -> Result<Vec<RawSetting>, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::File { path: path.to_owned(), source })?;
    parse(&text, path)
}

pub(crate) fn parse(text: &str, path: &Path) -> Result<Vec<RawSetting>, ConfigError> {
    let syntax = |span: Range<usize>, problem: &str| ConfigError::Syntax {
        path: path.to_owned(),
        line: line_number_at(text, span.start),
        problem: problem.trim_end().to_owned(),
    };
    let table =
        DeTable::parse(text).map_err(|error| syntax(error.span().unwrap_or_default(), error.message()))?.into_inner();

    let mut given = Vec::new();
    for (key, value) in &table {
        let name = key.get_ref().to_string();
        let is_lines =
            parameters::lookup(&name).is_some_and(|parameter| matches!(parameter.form, ValueFormat::Lines(_)));
        let Some(value) = to_flag_value(value.get_ref(), if is_lines { "\n" } else { " " }) else {
            let problem = format!("{name}: must be a string, a number, true or false, or a list of these");
            return Err(syntax(key.span(), &problem));
        };

        let origin = SettingSource::File { path: path.to_owned(), line: line_number_at(text, key.span().start) };
        given.push(RawSetting { name, value, origin });
    }
    Ok(given)
}

/// The value in the form that the command line uses. `separator` joins the items of a list.
fn to_flag_value(value: &DeValue<'_>, separator: &str) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Some(number.as_str().to_owned()),
        DeValue::Integer(number) => Some(i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(true) => Some("yes".to_owned()),
        DeValue::Boolean(false) => Some("no".to_owned()),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| to_flag_value(item.get_ref(), separator)).collect();
            Some(items?.join(separator))
        }
        DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

fn line_number_at(text: &str, offset: usize) -> usize {
    text.as_bytes()[..offset.min(text.len())].iter().filter(|byte| **byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_name_value_pairs(text: &str) -> Vec<(String, String)> {
        parse(text, Path::new("x.toml")).unwrap().into_iter().map(|given| (given.name, given.value)).collect()
    }

    #[test]
    fn values_of_every_toml_type_read_as_on_the_command_line() {
        let text = "a = 1_000\nb = true\nc = \"10s\"\nd = [\"x:1\", \"y:2\"]\ne = 0x10\n";
        let expected = [("a", "1000"), ("b", "yes"), ("c", "10s"), ("d", "x:1 y:2"), ("e", "16")];
        let mut values = parse_name_value_pairs(text);
        values.sort();
        assert_eq!(values, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    #[test]
    fn user_list_items_become_separate_lines() {
        assert_eq!(
            parse_name_value_pairs("user = [\"a on\", \"b off\"]\n"),
            [("user".to_owned(), "a on\nb off".to_owned())]
        );
    }

    #[test]
    fn sections_are_refused_with_their_line() {
        let error = parse("a = 1\n\n[memory]\nb = 2\n", Path::new("x.toml")).unwrap_err();
        assert!(error.to_string().starts_with("x.toml:3: memory: must be"), "{error}");
    }
}

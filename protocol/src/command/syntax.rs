//! The notation of [`CommandSpec::syntax`], from which COMMAND DOCS describes a command's arguments.
//!
//! | notation | meaning |
//! |---|---|
//! | `name` | a value. Its type follows from the name |
//! | `WORD`, `WORD name` | a fixed word, alone or before a value |
//! | `[a b]` | optional |
//! | `<a b>` | a group |
//! | `a…` | once or more |
//!
//! Within brackets of both kinds, a vertical bar separates alternatives.

use super::CommandSpec;

/// For each argument type of COMMAND DOCS, the argument names that have it. All other names are strings.
const ARGUMENT_NAMES_BY_TYPE: [(&str, &str); 5] = [
    ("key", "key key1 key2 newkey source destination"),
    (
        "integer",
        "bit bits client-id count cursor db decrement destination-db end entries-added frequency increment index \
         index1 index2 len limit milliseconds min-idle-time num-matches numfields numids numkeys numreplicas offset \
         percent protover rank seconds slot start stop ttl",
    ),
    ("double", "float height latitude longitude radius score timeout weight width"),
    ("unix-time", "unix-time-seconds unix-time-milliseconds"),
    ("pattern", "pattern"),
];

/// An argument of a command, or several that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    /// The fixed word with which the argument begins.
    pub token: Option<&'static str>,
    /// The part of the argument after the token.
    pub kind: ArgumentKind,
    /// Whether the argument may be left out.
    pub is_optional: bool,
    /// Whether the argument may be repeated.
    pub is_multiple: bool,
    /// Whether each repetition begins with the token.
    pub repeats_token: bool,
}

/// The part of an [`Argument`] after its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArgumentKind {
    /// Nothing follows the token.
    Token,
    /// A value with this name.
    Value(&'static str),
    /// One of these alternatives.
    OneOf(Vec<Argument>),
    /// All of these arguments, in order.
    Block(Vec<Argument>),
}

impl Argument {
    const fn new(kind: ArgumentKind) -> Self {
        Self { token: None, kind, is_optional: false, is_multiple: false, repeats_token: false }
    }

    /// The argument's name. A group is named after its parts.
    #[must_use]
    pub fn name(&self) -> String {
        match (&self.kind, self.token) {
            (ArgumentKind::Value(name), _) => (*name).to_owned(),
            (_, Some(token)) => token.to_ascii_lowercase(),
            _ => self.parts().iter().map(Self::name).collect::<Vec<_>>().join("_"),
        }
    }

    /// The argument's type, in the words of COMMAND DOCS.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self.kind {
            ArgumentKind::Token => "pure-token",
            ArgumentKind::OneOf(_) => "oneof",
            ArgumentKind::Block(_) => "block",
            ArgumentKind::Value(name) => {
                let found =
                    ARGUMENT_NAMES_BY_TYPE.iter().find(|(_, names)| names.split(' ').any(|known| known == name));
                found.map_or("string", |(type_name, _)| type_name)
            }
        }
    }

    /// The arguments of a group.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        match &self.kind {
            ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts) => parts,
            ArgumentKind::Token | ArgumentKind::Value(_) => &[],
        }
    }
}

impl CommandSpec {
    /// The arguments after the command's name.
    #[must_use]
    pub fn arguments(&self) -> Vec<Argument> {
        Parser(self.syntax).parse_sequence()
    }
}

/// Holds the text that is not read yet.
struct Parser(&'static str);

impl Parser {
    fn consume_char(&mut self, sign: char) -> bool {
        self.0 = self.0.trim_start();
        self.0.strip_prefix(sign).map(|rest| self.0 = rest).is_some()
    }

    fn parse_sequence(&mut self) -> Vec<Argument> {
        let mut sequence: Vec<Argument> = Vec::new();
        while let Some(mut next) = self.parse_argument() {
            if self.consume_char('…') {
                next.is_multiple = true;
                next.repeats_token = next.token.is_some();
            }
            if next.token.is_none() && !next.is_optional {
                let word = sequence.pop_if(|last| last.kind == ArgumentKind::Token && !last.is_optional);
                next.token = word.and_then(|word| word.token);
            }
            sequence.push(next);
        }
        sequence
    }

    fn parse_argument(&mut self) -> Option<Argument> {
        if self.consume_char('[') {
            return Some(Argument { is_optional: true, ..self.parse_group(']')? });
        }
        if self.consume_char('<') {
            return self.parse_group('>');
        }
        let (word, rest) = self.0.split_at(self.0.find([' ', ']', '>', '|', '…']).unwrap_or(self.0.len()));
        self.0 = rest;
        Some(match word.chars().next()?.is_lowercase() {
            true => Argument::new(ArgumentKind::Value(word)),
            false => Argument { token: Some(word), ..Argument::new(ArgumentKind::Token) },
        })
    }

    fn parse_group(&mut self, end: char) -> Option<Argument> {
        let mut alternatives = vec![group_unless_single(self.parse_sequence(), ArgumentKind::Block)];
        while self.consume_char('|') {
            alternatives.push(group_unless_single(self.parse_sequence(), ArgumentKind::Block));
        }
        self.consume_char(end).then(|| group_unless_single(alternatives, ArgumentKind::OneOf))
    }
}

fn group_unless_single(mut parts: Vec<Argument>, kind: fn(Vec<Argument>) -> ArgumentKind) -> Argument {
    if parts.len() == 1 { parts.remove(0) } else { Argument::new(kind(parts)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn min_word_count(argument: &Argument) -> usize {
        let parts = argument.parts().iter().map(min_word_count);
        let rest = match argument.kind {
            _ if argument.is_optional => return 0,
            ArgumentKind::Value(_) => 1,
            ArgumentKind::OneOf(_) => parts.min().unwrap_or(0),
            ArgumentKind::Token | ArgumentKind::Block(_) => parts.sum(),
        };
        rest + usize::from(argument.token.is_some())
    }

    #[test]
    fn syntax_is_well_formed_and_fits_the_arity() {
        for command in crate::command::all() {
            for (names, spec) in command.subcommands.iter().map(|sub| (2, sub)).chain([(1, command)]) {
                let mut parser = Parser(spec.syntax);
                let words = names + parser.parse_sequence().iter().map(min_word_count).sum::<usize>();
                assert_eq!(parser.0, "", "{} {}", command.name, spec.name);
                // Add two arguments for GEOSEARCH's centre. The syntax shows it as optional, but only BYPOLYGON may
                // omit it.
                let centre = if spec.syntax.contains("BYPOLYGON") { 2 } else { 0 };
                assert!(!spec.has_keys() || spec.accepts_arg_count(words + centre), "{} {}", command.name, spec.name);
            }
        }
    }
}

//! Writes untrusted names, such as those of keys, so that they mean nothing to a shell or a terminal.
//!
//! Shells agree on no way to quote every character. Within single quotes fish reads `\'`, csh expands `!`, and
//! PowerShell ends at `’`, while cmd has no such quotes. So a character that any of them interprets is never printed.
//! It becomes `\xNN`, which they all pass on unchanged within double quotes, and which [`unescape`] reads.

/// The first argument of a command line whose other arguments need [`unescape`].
pub const ESCAPED_FLAG: &str = "--escaped";

fn needs_no_quotes(character: char) -> bool {
    character.is_ascii_alphanumeric() || ":_-./".contains(character)
}

fn escape(text: &str, is_harmless: impl Fn(char) -> bool) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if is_harmless(character) {
            escaped.push(character);
        } else {
            escaped.extend(character.to_string().bytes().map(|byte| format!("\\x{byte:02x}")));
        }
    }
    escaped
}

/// One argument of a command line. If it has a backslash, the line needs [`ESCAPED_FLAG`].
pub(crate) fn quote(word: &str) -> String {
    // PowerShell splits a bare `-a.b` in two.
    let may_be_split = word.starts_with('-') && word.contains(['.', ':']);
    if !word.is_empty() && !may_be_split && word.chars().all(needs_no_quotes) {
        return word.to_owned();
    }

    format!("\"{}\"", escape(word, |it| needs_no_quotes(it) || " ,@=+#?[]{}".contains(it)))
}

/// A name for a sentence or a table. It stays one word, so it cannot pose as a part of the advice.
pub fn show_name(name: &str) -> String {
    escape(name, |it| it.is_alphanumeric() || needs_no_quotes(it) || "@=+#?[]{}*".contains(it))
}

/// Replaces each `\xNN` by its byte.
pub fn unescape(mut word: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);

    let mut bytes = Vec::new();
    while let [first, rest @ ..] = word {
        if let [b'\\', b'x', high, low, after @ ..] = word
            && let (Some(high), Some(low)) = (digit(*high), digit(*low))
        {
            bytes.push((high * 16 + low) as u8);
            word = after;
        } else {
            bytes.push(*first);
            word = rest;
        }
    }
    bytes
}

//! Writes the tools' results to standard output, and asks for passwords.

use std::io::{self, Write as _};

use indicatif::HumanCount;
use rustix::termios::{self, LocalModes, OptionalActions};

/// The indentation of an advised command. Lines with it are never wrapped, so they can be pasted.
pub(crate) const COMMAND_INDENT: &str = "    ";

/// Prints `text` as it is.
///
/// # Errors
/// The output cannot be written, for example on a full disk. A reader that has gone, as with `| head`, is no error.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Prints text for people. A terminal gets long lines broken between words. A pipe or a file gets them whole, for
/// `grep`.
///
/// # Errors
/// The output cannot be written, for example on a full disk.
pub fn print_sentences(text: &str) -> io::Result<()> {
    match termios::tcgetwinsize(io::stdout()).map(|size| usize::from(size.ws_col)) {
        Ok(columns @ 1..) => print(&Vec::from_iter(text.split('\n').map(|line| wrap(line, columns))).join("\n")),
        _ => print(text),
    }
}

/// Breaks a line at blanks, and indents each further line as far as the first word. A line with two consecutive blanks
/// after its indentation counts as a table row, and is left whole.
fn wrap(line: &str, columns: usize) -> String {
    let words = line.trim_start_matches([' ', '→']);
    if words.contains("  ") || line.starts_with(COMMAND_INDENT) {
        return line.to_owned();
    }

    let mut wrapped = line[..line.len() - words.len()].to_owned();
    let indent = wrapped.chars().count();
    let mut column = indent;
    for word in words.split(' ') {
        let len = word.chars().count();
        if column > indent && column + 1 + len > columns {
            wrapped += &format!("\n{:indent$}", "");
            column = indent;
        } else if column > indent {
            wrapped.push(' ');
            column += 1;
        }
        wrapped += word;
        column += len;
    }

    wrapped
}

/// Reads a line from standard input. A terminal gets a prompt, and does not show the line.
pub(crate) fn ask_password() -> io::Result<String> {
    let input = io::stdin();
    let mut line = String::new();
    let shown = termios::tcgetattr(&input).ok();
    if let Some(mut hidden) = shown.clone() {
        write!(io::stderr(), "Password: ")?;
        hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        termios::tcsetattr(&input, OptionalActions::Now, &hidden)?;
    }
    let read = input.read_line(&mut line);
    shown.iter().try_for_each(|shown| termios::tcsetattr(&input, OptionalActions::Now, shown))?;
    read.map(|_| line.trim_end_matches(['\r', '\n']).to_owned())
}

/// A count with its noun, such as `1 key` or `1,000 keys`.
pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_are_broken_between_words_and_tables_are_not() {
        assert_eq!(wrap("add a node, or memory", 21), "add a node, or memory");
        assert_eq!(wrap("add a node, or memory", 20), "add a node, or\nmemory");
        assert_eq!(wrap("  → add a node, or memory", 14), "  → add a\n    node, or\n    memory");
        assert_eq!(wrap("cache-0.cache-nodes is dead", 10), "cache-0.cache-nodes\nis dead");
        assert_eq!(wrap("*  now  97 %", 5), "*  now  97 %");
        assert_eq!(wrap("    rondache leave", 5), "    rondache leave");
        assert_eq!(wrap("", 5), "");
    }
}

//! Flags in the first line of a script: `#!lua flags=no-writes,allow-oom`.

use bitflags::bitflags;
use rondache_request::error::CommandError;

bitflags! {
    /// The flags that a script or a function declares.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ScriptFlags: u8 {
        /// The script only reads.
        const NO_WRITES = 1;
        /// The script may write when memory is over its limit.
        const ALLOW_OOM = 1 << 1;
        /// The script may run on a replica that has lost its owner.
        const ALLOW_STALE = 1 << 2;
        /// The script must not run in a cluster.
        const NO_CLUSTER = 1 << 3;
        /// The script uses keys of several slots.
        const ALLOW_CROSS_SLOT_KEYS = 1 << 4;
        /// The script has no `#!lua` line, so it declares no flags. Each command is checked when the script calls it.
        const NO_SHEBANG = 1 << 5;
    }
}

const NAMES: [(ScriptFlags, &str); 5] = [
    (ScriptFlags::NO_WRITES, "no-writes"),
    (ScriptFlags::ALLOW_OOM, "allow-oom"),
    (ScriptFlags::ALLOW_STALE, "allow-stale"),
    (ScriptFlags::NO_CLUSTER, "no-cluster"),
    (ScriptFlags::ALLOW_CROSS_SLOT_KEYS, "allow-cross-slot-keys"),
];

impl ScriptFlags {
    /// The flag of that name.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        NAMES.iter().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name)).map(|(flag, _)| *flag)
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| name)
    }
}

/// Parses the first line of a script. Returns its flags, and the offset of the code.
///
/// # Errors
/// The line is not valid.
pub fn parse_shebang(text: &[u8]) -> Result<(ScriptFlags, usize), CommandError> {
    if !text.starts_with(b"#!") {
        return Ok((ScriptFlags::NO_SHEBANG, 0));
    }

    let Some(end) = memchr::memchr(b'\n', text) else { return Err(CommandError::err("Invalid script shebang")) };
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_ascii_whitespace();

    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        let name = engine.trim_start_matches("#!");
        return Err(CommandError::err(format_args!("Could not find scripting engine '{name}'")));
    }

    let mut flags = ScriptFlags::empty();
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(CommandError::err(format_args!("Unknown lua shebang option: {word}")));
        };
        for name in names.split(',').filter(|name| !name.is_empty()) {
            flags |= ScriptFlags::named(name.as_bytes())
                .ok_or_else(|| CommandError::err(format_args!("Unexpected flag in script shebang: {name}")))?;
        }
    }

    Ok((flags, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_names_the_engine_and_flags() {
        assert_eq!(parse_shebang(b"return 1"), Ok((ScriptFlags::NO_SHEBANG, 0)));
        assert_eq!(parse_shebang(b"#!lua\nreturn 1"), Ok((ScriptFlags::empty(), 5)));
        let both = ScriptFlags::NO_WRITES | ScriptFlags::ALLOW_OOM;
        assert_eq!(parse_shebang(b"#!lua flags=no-writes,allow-oom\nreturn 1"), Ok((both, 31)));
        for bad in ["#!lua", "#!js\n", "#!lua flags=what\n", "#!lua badger=data\n"] {
            assert!(parse_shebang(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}

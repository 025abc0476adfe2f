//! Keeps scripts and functions the same on all nodes: compares and copies them. See `remote/scripts.rs`.

use std::sync::atomic::Ordering::Relaxed;

use rondache_store::rdb::libraries;

use super::run::load_libraries;
use crate::{
    node::Node,
    request::error::CommandError,
    script::{Texts, flags::read_first_line, functions::RestorePolicy},
    system::clock,
};

/// A summary of a node's scripts and functions, for comparison with another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    /// How often the scripts were flushed. Scripts from before the last flush must not come back.
    flushes: u64,
    /// The digests of all loaded scripts, combined with XOR.
    scripts: u64,
    /// How often the libraries changed, and a digest of them. The greater pair wins.
    libraries: (u64, u64),
}

impl State {
    fn of(node: &Node) -> Self {
        let (texts, known) = (&node.scripts.texts, &node.scripts.libraries);
        let scripts = texts.loaded().iter().fold(0, |all, script| all ^ head(&script.digest));
        let dump = libraries::dump(known.all().libraries().map(|library| &*library.text));
        Self {
            flushes: texts.flushes.load(Relaxed),
            scripts,
            libraries: (known.changes.load(Relaxed), head(&Texts::digest_of(&dump))),
        }
    }

    fn read(text: &[u8]) -> Option<Self> {
        let mut numbers = std::str::from_utf8(text).ok()?.split(' ').map(str::parse);
        let mut next = || numbers.next()?.ok();
        Some(Self { flushes: next()?, scripts: next()?, libraries: (next()?, next()?) })
    }

    fn show(&self) -> String {
        format!("{} {} {} {}", self.flushes, self.scripts, self.libraries.0, self.libraries.1)
    }
}

fn head(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |head| u64::from_le_bytes(*head))
}

/// This node's summary, which it sends to other nodes.
pub(crate) fn shared_state(node: &Node) -> String {
    State::of(node).show()
}

/// A node's summary, its libraries in the format of FUNCTION DUMP, and the texts of its loaded scripts.
pub(crate) type Difference = (String, Vec<u8>, Vec<Box<[u8]>>);

/// Returns this node's scripts and libraries if they differ from those of the node with this `state`. Returns `None` if
/// they are the same. Also returns `None` shortly after a change, because the change itself is still being sent to all
/// nodes.
pub(crate) fn differing(node: &Node, state: &[u8]) -> Option<Difference> {
    /// After this time, a change has reached the other nodes, or it was lost.
    const SETTLING_MS: u64 = 2000;
    let own = State::of(node);
    let changed_ms = node.scripts.texts.changed_ms.load(Relaxed).max(node.scripts.libraries.changed_ms.load(Relaxed));
    if State::read(state) == Some(own) || clock::boot_ms() < changed_ms + SETTLING_MS {
        return None;
    }
    let dump = libraries::dump(node.scripts.libraries.all().libraries().map(|library| &*library.text));
    let texts = node.scripts.texts.loaded().iter().map(|script| script.text.clone()).collect();
    Some((own.show(), dump, texts))
}

/// Applies another node's scripts and libraries, where they are newer than this node's.
///
/// # Errors
/// A script or a library cannot be loaded.
pub(crate) fn take_over(node: &Node, state: &[u8], dump: &[u8], scripts: &[&[u8]]) -> Result<(), CommandError> {
    let Some(theirs) = State::read(state) else { return Ok(()) };
    let own = State::of(node);
    let (texts, known) = (&node.scripts.texts, &node.scripts.libraries);
    if theirs.flushes > own.flushes {
        texts.flush();
        texts.flushes.store(theirs.flushes, Relaxed);
    }
    if theirs.flushes >= own.flushes {
        for text in scripts {
            let (flags, code_at) = read_first_line(text)?;
            texts.add(Texts::digest_of(text), text, flags, code_at, true);
        }
    }
    if theirs.libraries > own.libraries {
        let restored = libraries::restore(dump)?;
        let restored: Vec<&[u8]> = restored.iter().map(Vec::as_slice).collect();
        load_libraries(node, &restored, Some(RestorePolicy::Flush), false)?;
        known.changes.store(theirs.libraries.0, Relaxed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command::scripting::run::load_script, config::settings::Settings};

    const LIBRARY: &[u8] = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";

    /// Synchronizes `node` with `other`, as if the last changes were long ago.
    fn ask(node: &Node, other: &Node) {
        other.scripts.texts.changed_ms.store(0, Relaxed);
        other.scripts.libraries.changed_ms.store(0, Relaxed);
        let Some((state, dump, texts)) = differing(other, shared_state(node).as_bytes()) else { return };
        let texts: Vec<&[u8]> = texts.iter().map(|text| &**text).collect();
        take_over(node, state.as_bytes(), &dump, &texts).unwrap();
    }

    #[test]
    fn nodes_that_ask_each_other_come_to_know_the_same() {
        let nodes = [Node::new(Settings::default()), Node::new(Settings::default())];
        let digest = load_script(&nodes[0], b"return 1").unwrap();
        load_libraries(&nodes[0], &[LIBRARY], None, false).unwrap();
        ask(&nodes[1], &nodes[0]);
        assert!(nodes[1].scripts.texts.find(&digest).is_some());
        assert_eq!(nodes[1].scripts.libraries.all().functions_len(), 1);
        assert_eq!(shared_state(&nodes[0]), shared_state(&nodes[1]));
    }

    #[test]
    fn what_was_flushed_does_not_return() {
        let nodes = [Node::new(Settings::default()), Node::new(Settings::default())];
        let digest = load_script(&nodes[0], b"return 1").unwrap();
        load_libraries(&nodes[0], &[LIBRARY], None, false).unwrap();
        ask(&nodes[1], &nodes[0]);
        nodes[0].scripts.texts.flush();
        nodes[0].scripts.libraries.flush();
        ask(&nodes[0], &nodes[1]);
        assert!(nodes[0].scripts.texts.find(&digest).is_none());
        assert_eq!(nodes[0].scripts.libraries.all().functions_len(), 0);
        ask(&nodes[1], &nodes[0]);
        assert!(nodes[1].scripts.texts.find(&digest).is_none());
        assert_eq!(nodes[1].scripts.libraries.all().functions_len(), 0);
    }
}

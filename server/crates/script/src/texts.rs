//! The known scripts by SHA-1 digest, for EVALSHA.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rondache_common::hashing::KeyedMap;
use sha1::{Digest as _, Sha1};

use crate::flags::ScriptFlags;

/// SHA-1 of a script's text.
pub type Digest = [u8; 20];

/// The largest number of scripts that are known from EVAL. The least recently used one is dropped first. Scripts from
/// SCRIPT LOAD are kept.
const EVAL_SCRIPTS_MAX: usize = 500;

/// Formats a digest as hexadecimal digits.
pub fn hex(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses a digest of 40 hexadecimal digits, in any case.
pub fn parse_digest(text: &[u8]) -> Option<Digest> {
    let nibble = |byte: u8| (byte as char).to_digit(16).map(|digit| digit as u8);
    let mut digest = Digest::default();
    if text.len() != 2 * digest.len() {
        return None;
    }
    for (byte, digits) in digest.iter_mut().zip(text.chunks_exact(2)) {
        *byte = nibble(digits[0])? << 4 | nibble(digits[1])?;
    }
    Some(digest)
}

/// Whether a script's runs have accessed only the keys declared in KEYS, or others too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUsage {
    /// The script has not completed a run yet.
    Unknown = 0,
    /// Only declared keys.
    Declared = 1,
    /// Undeclared keys, too.
    Beyond = 2,
}

/// A [`KeyUsage`] that threads share.
#[derive(Debug, Default)]
pub struct SharedKeyUsage(AtomicU8);

impl SharedKeyUsage {
    /// Returns which keys the script's runs have used so far.
    pub fn get(&self) -> KeyUsage {
        match self.0.load(Relaxed) {
            0 => KeyUsage::Unknown,
            1 => KeyUsage::Declared,
            _ => KeyUsage::Beyond,
        }
    }

    /// Records which keys a run has used. [`KeyUsage::Beyond`] is permanent.
    pub fn record(&self, reach: KeyUsage) {
        self.0.fetch_max(reach as u8, Relaxed);
    }
}

/// A script.
#[derive(Debug)]
pub struct Script {
    /// The SHA-1 of the source code.
    pub digest: Digest,
    /// The script's source code.
    pub text: Box<[u8]>,
    /// The flags of its `#!lua` line.
    pub flags: ScriptFlags,
    /// The offset of the code, after a line that names the engine.
    pub(crate) code_at: usize,
    /// Whether the script has ever accessed keys that were not declared in KEYS.
    pub reach: SharedKeyUsage,
    /// The id of the [`ScriptCache`] it belongs to. A process may run several nodes.
    script_cache_id: u64,
    /// Cleared when the script leaves the cache, so that threads stop using their compiled copies of it.
    is_known: AtomicBool,
    /// Whether the script comes from SCRIPT LOAD.
    is_loaded: AtomicBool,
    /// Whether the script was ever called with EVALSHA.
    was_called_by_digest: AtomicBool,
    /// The cache's LRU clock, [`ScriptCache::newest`], at the script's last use.
    used_at: AtomicU64,
}

impl Script {
    /// Whether the script comes from SCRIPT LOAD, and so is never evicted.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded.load(Relaxed)
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.is_known.load(Relaxed)
    }

    /// Whether the script belongs to `texts`, and has not been dropped.
    pub(crate) fn is_cached_in(&self, texts: &ScriptCache) -> bool {
        self.script_cache_id == texts.id && self.is_cached()
    }

    /// The digest as an argument of EVALSHA.
    pub fn hex_digest(&self) -> String {
        hex(&self.digest)
    }
}

/// The scripts that a node knows.
///
/// Bound: `EVAL_SCRIPTS_MAX` scripts from EVAL. SCRIPT LOAD refuses new scripts beyond `code_bytes_max`.
#[derive(Debug)]
pub struct ScriptCache {
    /// An id that is unique in the process, which may run several nodes.
    id: u64,
    by_digest: Mutex<KeyedMap<Digest, Arc<Script>>>,
    /// The LRU clock for [`Script::used_at`]. It advances only when a script is added. So repeated runs of a script
    /// find `used_at` up to date, and need not write to it.
    newest: AtomicU64,
    evicted: AtomicU64,
    /// The length of all texts.
    len: AtomicU64,
    /// Counts the scripts from EVAL that EVALSHA has called, to limit how many of them are sent to the other nodes: see
    /// [`ScriptCache::should_share_after_evalsha`].
    shared: AtomicU64,
}

impl Default for ScriptCache {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Relaxed),
            by_digest: Mutex::default(),
            newest: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            len: AtomicU64::new(0),
            shared: AtomicU64::new(0),
        }
    }
}

impl ScriptCache {
    /// The digest of a text.
    pub fn digest_of(text: &[u8]) -> Digest {
        Sha1::digest(text).into()
    }

    /// The script with that digest.
    pub fn find(&self, digest: &Digest) -> Option<Arc<Script>> {
        self.by_digest.lock().get(digest).cloned()
    }

    /// Records an EVALSHA, and returns whether to send the script to the other nodes. A script from EVAL is sent at its
    /// first EVALSHA, so that the digest still works when a slot moves. Other nodes never drop such scripts, so at most
    /// `EVAL_SCRIPTS_MAX` are sent. Each full 32 KiB of a script's text counts as one more script.
    #[inline]
    pub fn should_share_after_evalsha(&self, script: &Script) -> bool {
        !script.was_called_by_digest.load(Relaxed)
            && !script.was_called_by_digest.swap(true, Relaxed)
            && !script.is_loaded.load(Relaxed)
            && self.shared.fetch_add(1 + script.text.len() as u64 / (32 * 1024), Relaxed) < EVAL_SCRIPTS_MAX as u64
    }

    /// Marks a script as recently used, for the LRU eviction of scripts from EVAL.
    #[inline]
    pub fn note_use(&self, script: &Script) {
        let newest = self.newest.load(Relaxed);
        if script.used_at.load(Relaxed) != newest {
            script.used_at.store(newest, Relaxed);
        }
    }

    /// Adds a script, whose text must compile. `loaded`: it comes from SCRIPT LOAD, and so is never evicted.
    pub fn add(&self, digest: Digest, text: &[u8], flags: ScriptFlags, code_at: usize, loaded: bool) -> Arc<Script> {
        let mut scripts = self.by_digest.lock();
        if let Some(script) = scripts.get(&digest) {
            script.is_loaded.fetch_or(loaded, Relaxed);
            return script.clone();
        }

        if !loaded {
            self.evict_lru_if_full(&mut scripts, usize::MAX);
        }
        let script = Arc::new(Script {
            digest,
            text: text.into(),
            flags,
            code_at,
            reach: SharedKeyUsage::default(),
            script_cache_id: self.id,
            is_known: AtomicBool::new(true),
            is_loaded: AtomicBool::new(loaded),
            was_called_by_digest: AtomicBool::new(false),
            used_at: AtomicU64::new(self.newest.fetch_add(1, Relaxed) + 1),
        });

        self.len.fetch_add(text.len() as u64, Relaxed);
        scripts.insert(digest, script.clone());
        script
    }

    /// Evicts the least recently used scripts from EVAL, until their texts take at most `bytes_max` bytes together.
    pub fn shrink_eval_scripts_to(&self, bytes_max: usize) {
        // Check the total size first, which is cheap. `evict_lru_if_full` visits all scripts, even those of SCRIPT
        // LOAD.
        while self.len.load(Relaxed) > bytes_max as u64 && self.evict_lru_if_full(&mut self.by_digest.lock(), bytes_max)
        {
        }
    }

    fn evict_lru_if_full(&self, scripts: &mut KeyedMap<Digest, Arc<Script>>, bytes_max: usize) -> bool {
        let evaluated = || scripts.values().filter(|script| !script.is_loaded());
        if evaluated().count() < EVAL_SCRIPTS_MAX
            && evaluated().map(|script| script.text.len()).sum::<usize>() <= bytes_max
        {
            return false;
        }
        let oldest = evaluated().min_by_key(|script| script.used_at.load(Relaxed)).map(|script| script.digest);
        if let Some(script) = oldest.and_then(|digest| scripts.remove(&digest)) {
            self.note_dropped(&script);
            self.evicted.fetch_add(1, Relaxed);
        }
        true
    }

    fn note_dropped(&self, script: &Script) {
        script.is_known.store(false, Relaxed);
        self.len.fetch_sub(script.text.len() as u64, Relaxed);
    }

    /// Drops all scripts.
    pub fn flush(&self) {
        let scripts = std::mem::take(&mut *self.by_digest.lock());
        scripts.values().for_each(|script| self.note_dropped(script));
    }

    /// Drops one script.
    pub fn remove(&self, digest: &Digest) {
        if let Some(script) = self.by_digest.lock().remove(digest) {
            self.note_dropped(&script);
        }
    }

    /// The number of scripts, and their memory in bytes.
    pub fn count_and_bytes(&self) -> (usize, usize) {
        let count = self.by_digest.lock().len();
        (count, self.len.load(Relaxed) as usize + count * size_of::<Script>())
    }

    /// How many scripts from EVAL were dropped to make room.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// Resets the counter of dropped scripts.
    pub fn reset_evicted(&self) {
        self.evicted.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(texts: &ScriptCache, text: &str, loaded: bool) -> Arc<Script> {
        texts.add(ScriptCache::digest_of(text.as_bytes()), text.as_bytes(), ScriptFlags::default(), 0, loaded)
    }

    #[test]
    fn digests_are_read_in_any_case() {
        let digest = ScriptCache::digest_of(b"return 1");
        assert_eq!(hex(&digest), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(parse_digest(hex(&digest).to_uppercase().as_bytes()), Some(digest));
        assert_eq!(parse_digest(b"e0e1"), None);
        assert_eq!(parse_digest(&[b'x'; 40]), None);
    }

    #[test]
    fn the_script_that_was_not_used_for_longest_makes_room_and_loaded_ones_stay() {
        let texts = ScriptCache::default();
        let loaded = add(&texts, "loaded", true);
        let scripts: Vec<_> = (0..EVAL_SCRIPTS_MAX).map(|at| add(&texts, &format!("return {at}"), false)).collect();
        texts.note_use(&scripts[0]);
        add(&texts, "return 'new'", false);
        assert!(scripts[0].is_cached() && !scripts[1].is_cached() && scripts[2].is_cached() && loaded.is_cached());
        assert_eq!((texts.count_and_bytes().0, texts.evicted()), (EVAL_SCRIPTS_MAX + 1, 1));
    }
}

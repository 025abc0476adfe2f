//! The in-memory format of a compressed string, and its dictionary.
//!
//! ```text
//! | plain length, 3 bytes | Zstandard frame (RFC 8878) without magic number, dictionary id, length and checksum |
//! ```
//! This format never leaves the node's memory, so it has no version.

use std::{
    cell::RefCell,
    fmt,
    io::Cursor,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use zstd::zstd_safe::{CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, compress_bound};

/// The Zstandard level. On JSON and HTML, level 1 saves 7 % less. Level 5 takes twice the time, and saves more only on
/// long values.
pub(crate) const LEVEL: i32 = 3;
const LEN_PREFIX_BYTES: usize = 3;
/// The longest string that is compressed. A read holds the shard while it unpacks, for some 0.1 ms at this length.
pub(crate) const PLAIN_LEN_MAX: usize = 256 * 1024;
/// The maximum compressed length. Compressed bytes are always embedded in their entry, whose length field has 16 bits.
pub(crate) const COMPRESSED_LEN_MAX: usize = u16::MAX as usize;

thread_local! {
    static CONTEXT: RefCell<Context> = RefCell::default();
    static DECODER: RefCell<DCtx<'static>> = RefCell::new({
        let mut context = DCtx::create();
        context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("a new context takes it");
        context
    });
}

/// The sums over all compressed strings and all dictionaries of a store.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) values: AtomicU64,
    pub(crate) plain_bytes: AtomicU64,
    pub(crate) stored_bytes: AtomicU64,
    pub(crate) dictionaries: AtomicU64,
}

/// A dictionary for decompression. Each string compressed with it holds a reference, so it is freed with the last such
/// string.
pub(crate) struct Dictionary {
    prepared: DDict<'static>,
    /// The tables for compressing. They are freed with the [`Encoder`], unless `kept_tables` holds them for
    /// recompressing changed hashes.
    tables: Weak<CDict<'static>>,
    kept_tables: OnceLock<Option<Arc<CDict<'static>>>>,
    totals: Arc<Totals>,
    /// Whether the strings that use this dictionary should be recompressed, so that it can be freed.
    pub(crate) is_withdrawn: AtomicBool,
}

impl Dictionary {
    /// Returns Zstandard's compression tables, and keeps them alive with this dictionary. `None`: they were already
    /// freed with the [`Encoder`].
    pub(crate) fn retain_compression_tables(&self) -> Option<&CDict<'static>> {
        self.kept_tables.get_or_init(|| self.tables.upgrade()).as_deref()
    }

    /// Compresses a changed value in the calling thread. `None`: the compression tables were already freed, or the
    /// value is too long or would not shrink.
    pub(crate) fn compress(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let tables = self.retain_compression_tables().filter(|_| plain.len() <= PLAIN_LEN_MAX)?;
        let mut form = Vec::new();
        let len = CONTEXT.with_borrow_mut(|context| context.encode(tables, plain, &mut form));
        (len < plain.len().min(COMPRESSED_LEN_MAX)).then_some(form)
    }

    /// Adds a stored string to the totals.
    pub(crate) fn add_to_totals(&self, form: &[u8]) {
        self.totals.values.fetch_add(1, Relaxed);
        self.totals.plain_bytes.fetch_add(plain_len(form) as u64, Relaxed);
        self.totals.stored_bytes.fetch_add(form.len() as u64, Relaxed);
    }

    /// Undoes [`Dictionary::add_to_totals`].
    pub(crate) fn subtract_from_totals(&self, form: &[u8]) {
        self.totals.values.fetch_sub(1, Relaxed);
        self.totals.plain_bytes.fetch_sub(plain_len(form) as u64, Relaxed);
        self.totals.stored_bytes.fetch_sub(form.len() as u64, Relaxed);
    }
}

impl Drop for Dictionary {
    fn drop(&mut self) {
        self.totals.dictionaries.fetch_sub(1, Relaxed);
    }
}

/// A dictionary with the tables for compressing, which are five times its size.
pub(crate) struct Encoder {
    pub(crate) dictionary: Arc<Dictionary>,
    prepared: Arc<CDict<'static>>,
}

impl Encoder {
    /// Prepares a trained dictionary. Returns `None` if Zstandard rejects it.
    pub(crate) fn new(trained: &[u8], totals: &Arc<Totals>) -> Option<Self> {
        let prepared = Arc::new(CDict::try_create(trained, LEVEL)?);
        let for_reading = DDict::try_create(trained)?;
        totals.dictionaries.fetch_add(1, Relaxed);
        let dictionary = Dictionary {
            prepared: for_reading,
            tables: Arc::downgrade(&prepared),
            kept_tables: OnceLock::new(),
            totals: totals.clone(),
            is_withdrawn: AtomicBool::new(false),
        };
        Some(Self { dictionary: Arc::new(dictionary), prepared })
    }

    /// Appends the compressed form of a string of at most [`PLAIN_LEN_MAX`] bytes, and returns its length.
    pub(crate) fn encode(&self, context: &mut Context, plain: &[u8], out: &mut Vec<u8>) -> usize {
        context.encode(&self.prepared, plain, out)
    }
}

/// The working memory for compressing: up to 1 MB, once it was used.
pub(crate) struct Context(CCtx<'static>);

impl Context {
    fn encode(&mut self, tables: &CDict<'static>, plain: &[u8], out: &mut Vec<u8>) -> usize {
        out.reserve(LEN_PREFIX_BYTES + compress_bound(plain.len()));
        out.extend_from_slice(&plain.len().to_le_bytes()[..LEN_PREFIX_BYTES]);
        let written = self.0.compress_with_cdict(&mut cursor_at_end(out), plain, tables);
        LEN_PREFIX_BYTES + written.expect("there is room for the worst case")
    }
}

impl Default for Context {
    fn default() -> Self {
        let mut context = CCtx::create();
        let omitted = [CParameter::DictIdFlag(false), CParameter::ContentSizeFlag(false)];
        for parameter in omitted.into_iter().chain([CParameter::Format(FrameFormat::Magicless)]) {
            context.set_parameter(parameter).expect("a new context takes it");
        }
        Self(context)
    }
}

/// A borrowed compressed string.
#[derive(Clone, Copy)]
pub struct Compressed<'a> {
    pub(crate) dictionary: &'a Arc<Dictionary>,
    /// The result of [`Encoder::encode`] with that dictionary.
    pub(crate) form: &'a [u8],
}

impl Compressed<'_> {
    /// The length of the plain string in bytes.
    pub(crate) fn len(self) -> usize {
        plain_len(self.form)
    }

    /// Appends the plain string.
    #[inline(never)]
    pub(crate) fn append_to(self, out: &mut Vec<u8>) {
        out.reserve(self.len());
        let frame = &self.form[LEN_PREFIX_BYTES..];
        let dictionary = &self.dictionary.prepared;
        let len = DECODER
            .with_borrow_mut(|context| context.decompress_using_ddict(&mut cursor_at_end(out), frame, dictionary));
        assert_eq!(len, Ok(self.len()), "a compressed string was damaged in memory");
    }
}

impl fmt::Debug for Compressed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Compressed({} in {} bytes)", self.len(), self.form.len())
    }
}

fn plain_len(form: &[u8]) -> usize {
    u32::from_le_bytes([form[0], form[1], form[2], 0]) as usize
}

/// Returns a cursor at the end of `out`, so that Zstandard appends instead of overwriting.
fn cursor_at_end(out: &mut Vec<u8>) -> Cursor<&mut Vec<u8>> {
    let end = out.len() as u64;
    let mut cursor = Cursor::new(out);
    cursor.set_position(end);
    cursor
}

/// With `TEST_COMPRESS_STRINGS` in the environment, compresses any string whose compressed form fits into an entry. The
/// command tests use this to show that compression is invisible to clients.
#[cfg(feature = "testing")]
pub(crate) fn compress_for_test(plain: &[u8]) -> Option<(&'static Arc<Dictionary>, Vec<u8>)> {
    use std::sync::LazyLock;
    static ENCODER: LazyLock<Option<Encoder>> = LazyLock::new(|| {
        std::env::var_os("TEST_COMPRESS_STRINGS").and_then(|_| Encoder::new(b"some value, some text", &Arc::default()))
    });
    let encoder = ENCODER.as_ref().filter(|_| plain.len() <= PLAIN_LEN_MAX)?;
    let mut form = Vec::new();
    let len = CONTEXT.with_borrow_mut(|context| encoder.encode(context, plain, &mut form));
    (len <= COMPRESSED_LEN_MAX).then_some((&encoder.dictionary, form))
}

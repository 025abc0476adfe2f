//! RDB files.
//!
//! ```text
//! REDIS0011 | records | 0xff | CRC-64 of all before (8 bytes, little endian; 0: none)
//! a key:  [0xfe database] [0xfc deadline] type key value
//! ```
//! The header decides what the type bytes from 22 on mean, because Redis and Valkey differ there. A later version
//! is read too: both give a new encoding a new type byte, and an unknown type byte is an error.

use std::io::{self, Read, Write};

use rondache_protocol::time::UnixTime;

use super::{Format, RestoredValue, VERSION, decode, encode, input::Input, kind, reader::Malformed};
use crate::{
    entry::{EntryRef, Value},
    types::limits::EncodingLimits,
    util::crc64,
};

/// Opcodes: the first byte of each kind of record that is not a key.
pub(super) mod opcode {
    pub(super) const SLOT_INFO: u8 = 244;
    pub(in crate::rdb) const LIBRARY: u8 = 245;
    pub(super) const MODULE_AUX: u8 = 247;
    pub(super) const IDLE: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const AUX: u8 = 250;
    pub(super) const RESIZE_DB: u8 = 251;
    pub(super) const DEADLINE_MS: u8 = 252;
    pub(super) const DEADLINE_S: u8 = 253;
    pub(super) const SELECT: u8 = 254;
    pub(super) const END: u8 = 255;
    /// The lowest opcode. Lower bytes are value types.
    pub(super) const LOWEST_OPCODE: u8 = 240;
}

/// The first RDB version whose files end with a checksum.
const VERSION_WITH_CHECKSUM: u16 = 5;

/// One decoded record of an RDB file.
#[derive(Debug)]
pub enum Record<'a> {
    /// A field that any reader may ignore.
    Aux {
        /// The field's name.
        name: &'a [u8],
        /// The field's value.
        value: &'a [u8],
    },
    /// A hint of how many keys a database has. It may be wrong.
    Size {
        /// The database.
        db: usize,
        /// The number of keys.
        keys: usize,
    },
    /// The text of a library of functions.
    Library(&'a [u8]),
    /// A key. Its deadline may have passed.
    Key {
        /// The key's database number, which may be out of range for this node.
        db: usize,
        /// The key's name.
        key: &'a [u8],
        /// When the key expires.
        deadline: Option<UnixTime>,
        /// The key's value.
        value: RestoredValue<'a>,
    },
    /// Data that only a module can read.
    Module {
        /// The name of the module's type.
        name: String,
        /// The key that holds the data. `None` for data without a key, such as an index definition.
        key: Option<&'a [u8]>,
    },
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileErrorKind {
    /// The file does not begin with an RDB header.
    #[error("it is not an RDB file")]
    Foreign,
    /// The file is truncated.
    #[error("it is cut off")]
    Cut,
    /// A record does not follow the format.
    #[error("it is damaged")]
    Damaged,
    /// The checksum does not match the file's content.
    #[error("its checksum is wrong")]
    Checksum,
    /// A record has this unknown type byte. The length of such a record is unknown, so nothing after it can be read.
    #[error("it is damaged, or has a type of data that does not exist here ({0})")]
    Type(u8),
    /// Reading from the source failed.
    #[error(transparent)]
    Io(io::Error),
}

/// An error in an RDB file, with its location.
#[derive(Debug, thiserror::Error)]
#[error("{fault}{place}")]
pub struct FileError {
    /// What is wrong with the file.
    pub fault: FileErrorKind,
    /// The byte offset and the key, worded to complete the error message.
    place: String,
}

/// Quotes, escapes and truncates a key for an error message.
pub fn quote_key(key: &[u8]) -> String {
    const LEN_MAX: usize = 100;
    format!("'{}{}'", key[..key.len().min(LEN_MAX)].escape_ascii(), if key.len() > LEN_MAX { "…" } else { "" })
}

/// Reads an RDB file to its end, and calls `visit` for each record. Skips empty collections, as Redis does. Returns any
/// bytes that were read from `source` after the file's end.
///
/// The checksum is at the end, so `visit` may get damaged records before the error.
///
/// # Errors
/// The first error of `visit`, or a [`FileError`].
pub fn read<E: From<FileError>>(
    source: &mut dyn Read,
    limits: &EncodingLimits,
    mut visit: impl FnMut(Record<'_>) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let mut file =
        FileReader { input: Input::of_stream(source), db: 0, key: Vec::new(), is_in_key: false, name: Vec::new() };
    let (format, version) = file.read_header().map_err(|fault| file.error_with_location(fault))?;
    loop {
        match file.next_record(format, version, limits) {
            Ok(ReadOutcome::Record(record)) => visit(record)?,
            Ok(ReadOutcome::Nothing) => {}
            Ok(ReadOutcome::End) => return Ok(file.input.rest().to_vec()),
            Err(fault) => return Err(file.error_with_location(fault).into()),
        }
    }
}

impl From<Malformed> for FileErrorKind {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}

/// A file that is being read.
struct FileReader<'a> {
    input: Input<'a>,
    db: usize,
    /// The name of the last key read. `is_in_key` is set while its value is being read.
    key: Vec<u8>,
    is_in_key: bool,
    /// A reusable buffer for an auxiliary field or a library's source code.
    name: Vec<u8>,
}

enum ReadOutcome<'a> {
    Record(Record<'a>),
    Nothing,
    End,
}

impl FileReader<'_> {
    fn error_with_location(&mut self, fault: FileErrorKind) -> FileError {
        let fault = match self.input.take_io_error() {
            Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => FileErrorKind::Cut,
            Some(error) => FileErrorKind::Io(error),
            None => fault,
        };
        let place = match (&fault, self.input.offset()) {
            (FileErrorKind::Foreign | FileErrorKind::Checksum, _) => String::new(),
            (_, offset) if self.is_in_key => format!(" at byte {offset}, in the key {}", quote_key(&self.key)),
            (_, offset) if !self.key.is_empty() => format!(" at byte {offset}, after the key {}", quote_key(&self.key)),
            (_, offset) => format!(" at byte {offset}"),
        };
        FileError { fault, place }
    }

    fn read_header(&mut self) -> Result<(Format, u16), FileErrorKind> {
        let header: [u8; 9] = self.input.read_array()?;
        let digits =
            header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY")).ok_or(FileErrorKind::Foreign)?;
        let version =
            str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(FileErrorKind::Foreign)?;
        Ok((if header.starts_with(b"VALKEY") { Format::Valkey } else { Format::Redis }, version))
    }

    fn next_record(
        &mut self,
        format: Format,
        version: u16,
        limits: &EncodingLimits,
    ) -> Result<ReadOutcome<'_>, FileErrorKind> {
        self.is_in_key = false;
        let input = &mut self.input;
        let mut deadline = None;
        let first = loop {
            match input.read_byte()? {
                opcode::DEADLINE_MS => deadline = Some(input.read_time()?.unwrap_or(UnixTime::ZERO)),
                opcode::DEADLINE_S => {
                    deadline = Some(UnixTime::from_ms(u64::from(u32::from_le_bytes(input.read_array()?)) * 1000))
                }
                opcode::IDLE => input.skip_numbers(1)?,
                opcode::FREQUENCY => _ = input.read_byte()?,
                opcode::SLOT_INFO => input.skip_numbers(3)?,
                opcode::SELECT => self.db = input.read_count()?,
                first => break first,
            }
        };

        let record = match first {
            opcode::AUX => {
                input.read_string_into(&mut self.name)?;
                let name_len = self.name.len();
                self.name.extend_from_slice(&input.read_string()?);
                let (name, value) = self.name.split_at(name_len);
                Record::Aux { name, value }
            }
            opcode::RESIZE_DB => {
                let keys = input.read_count()?;
                let _with_deadlines = input.read_number()?;
                Record::Size { db: self.db, keys }
            }
            opcode::LIBRARY => {
                input.read_string_into(&mut self.name)?;
                Record::Library(&self.name)
            }
            opcode::MODULE_AUX => Record::Module { name: skip_module(input)?, key: None },
            opcode::END if version < VERSION_WITH_CHECKSUM => return Ok(ReadOutcome::End),
            opcode::END => {
                let is_right = [input.checksum(), 0].contains(&u64::from_le_bytes(input.read_array()?));
                return if is_right { Ok(ReadOutcome::End) } else { Err(FileErrorKind::Checksum) };
            }
            opcode::LOWEST_OPCODE.. => return Err(FileErrorKind::Type(first)),
            kind => {
                input.read_string_into(&mut self.key)?;
                self.is_in_key = true;
                match kind {
                    kind::MODULE => Record::Module { name: skip_module(input)?, key: Some(&self.key) },
                    _ if !super::supports_type(format, kind) => return Err(FileErrorKind::Type(kind)),
                    _ => match decode::value(input, kind, format, limits)? {
                        Some(value) => Record::Key { db: self.db, key: &self.key, deadline, value },
                        None => return Ok(ReadOutcome::Nothing),
                    },
                }
            }
        };
        Ok(ReadOutcome::Record(record))
    }
}

/// Skips a module's data: the id of its type, and values with a tag each. Returns the name of the type.
fn skip_module(input: &mut Input<'_>) -> Result<String, Malformed> {
    const MODULE_NAME_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    // The id packs the type's name (nine characters of six bits each) and a ten-bit version.
    let id = input.read_number()?;
    loop {
        match input.read_number()? {
            0 => {
                return Ok((0..9)
                    .map(|at| char::from(MODULE_NAME_ALPHABET[(id >> (58 - 6 * at)) as usize % 64]))
                    .collect());
            }
            1 | 2 => input.skip_numbers(1)?,
            3 => _ = input.read_bytes(size_of::<f32>())?,
            4 => _ = input.read_bytes(size_of::<f64>())?,
            5 => _ = input.read_string()?,
            _ => return Err(Malformed),
        }
    }
}

/// A buffer of RDB records. It includes its own SELECT opcodes, so it can be written after any other buffer.
#[derive(Debug, Default)]
pub struct RecordBuffer {
    bytes: Vec<u8>,
    db: Option<usize>,
    keys: u64,
}

impl RecordBuffer {
    /// The length of the encoded records in bytes.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends [`Record::Aux`].
    pub fn push_aux(&mut self, name: &str, value: &[u8]) {
        self.bytes.push(opcode::AUX);
        encode::byte_string(&mut self.bytes, name.as_bytes());
        encode::byte_string(&mut self.bytes, value);
    }

    /// Appends [`Record::Size`].
    pub fn push_db_size(&mut self, db: usize, keys: usize) {
        self.select_db(db);
        self.bytes.push(opcode::RESIZE_DB);
        encode::len(&mut self.bytes, keys);
        encode::len(&mut self.bytes, 0);
    }

    /// Appends [`Record::Library`].
    pub fn push_library(&mut self, text: &[u8]) {
        self.bytes.push(opcode::LIBRARY);
        encode::byte_string(&mut self.bytes, text);
    }

    /// Appends a key. `how` is the format and the present time. Hash fields that have expired by then are left out, and
    /// a hash without any other fields is not appended at all.
    pub fn push_key(
        &mut self,
        db: usize,
        key: &[u8],
        deadline: Option<UnixTime>,
        value: Value<'_>,
        how: (Format, UnixTime),
    ) {
        self.select_db(db);
        let len = self.bytes.len();
        let (format, now) = how;
        self.push_deadline(deadline);
        match encode::value(&mut self.bytes, Some(key), value, format, now) {
            Some(_) => self.keys += 1,
            None => self.bytes.truncate(len),
        }
    }

    /// Appends the piece of a large collection that begins at `from`, and returns where the next one begins. No other
    /// record may come between the pieces.
    pub(crate) fn push_collection_piece(
        &mut self,
        db: usize,
        entry: EntryRef<'_>,
        format: Format,
        from: usize,
    ) -> Option<usize> {
        let Value::Object(object) = entry.value() else { return None };
        if from == 0 {
            self.select_db(db);
            self.push_deadline(entry.deadline());
            self.keys += 1;
        }
        encode::collection_piece(&mut self.bytes, entry.key(), object, format, from)
    }

    pub(crate) fn append(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.db = other.db.or(self.db);
        self.keys += other.keys;
    }

    fn push_deadline(&mut self, deadline: Option<UnixTime>) {
        if let Some(deadline) = deadline {
            self.bytes.push(opcode::DEADLINE_MS);
            self.bytes.extend_from_slice(&deadline.min(UnixTime::SIGNED_MAX).to_le_bytes());
        }
    }

    fn select_db(&mut self, db: usize) {
        if self.db.replace(db) != Some(db) {
            self.bytes.push(opcode::SELECT);
            encode::len(&mut self.bytes, db);
        }
    }
}

/// Writes a file.
pub struct Writer<W> {
    sink: W,
    checksum: crc64::Digest,
    keys: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the header. With `format` `None`, both Redis 7.2 and Valkey can read the file, but it must not contain
    /// hashes with field deadlines.
    ///
    /// # Errors
    /// Writing to the sink has failed.
    pub fn begin(sink: W, format: Option<Format>) -> io::Result<Self> {
        let header = match format.map_or(VERSION, Format::field_deadlines_version) {
            version if format == Some(Format::Valkey) => format!("VALKEY{version:03}"),
            version => format!("REDIS{version:04}"),
        };
        let mut writer = Self { sink, checksum: crc64::new_digest(), keys: 0 };
        writer.write_checksummed(header.as_bytes())?;
        Ok(writer)
    }

    /// Writes the records, and clears the buffer.
    ///
    /// # Errors
    /// Writing to the sink has failed.
    pub fn write(&mut self, records: &mut RecordBuffer) -> io::Result<()> {
        self.write_checksummed(&records.bytes)?;
        self.keys += std::mem::take(&mut records.keys);
        records.bytes.clear();
        // Shrink the buffer, so that one large value does not keep its memory until the file ends.
        records.bytes.shrink_to(1024 * 1024);
        records.db = None;
        Ok(())
    }

    /// The number of keys written so far.
    pub fn key_count(&self) -> u64 {
        self.keys
    }

    /// Writes the end marker and the checksum, and returns the sink.
    ///
    /// # Errors
    /// Writing to the sink has failed.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_checksummed(&[opcode::END])?;
        self.sink.write_all(&self.checksum.finalize().to_le_bytes())?;
        Ok(self.sink)
    }

    fn write_checksummed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.sink.write_all(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{object::CollectionType, string::StringRef, types::hash::Hash};

    fn example_rdb_file(format: Format) -> Vec<u8> {
        let mut records = RecordBuffer::default();
        let mut hash = Hash::default();
        hash.insert(b"f", b"v", UnixTime::ZERO, &EncodingLimits::default());
        hash.insert(b"g", b"w", UnixTime::ZERO, &EncodingLimits::default());
        hash.set_deadline(b"f", UnixTime::from_ms(7000), UnixTime::ZERO);
        records.push_aux("a", b"b");
        records.push_library(b"#!lua");
        records.push_key(
            0,
            b"text",
            Some(UnixTime::from_ms(5000)),
            Value::String(StringRef::Whole(&[b'x'; 70])),
            (format, UnixTime::from_ms(1)),
        );
        records.push_key(9, b"hash", None, Value::Object(&hash.into_object()), (format, UnixTime::from_ms(1)));
        let mut writer = Writer::begin(Vec::new(), Some(format)).unwrap();
        writer.write(&mut records).unwrap();
        writer.finish().unwrap()
    }

    fn describe_records(mut source: impl Read) -> Result<Vec<String>, FileError> {
        let mut seen = Vec::new();
        read(&mut source, &EncodingLimits::default(), |record| {
            seen.push(match record {
                Record::Key { db, key, deadline, value } => {
                    format!("{db} {} {deadline:?} {}", quote_key(key), value.digest(UnixTime::ZERO))
                }
                other => format!("{other:?}"),
            });
            Ok::<_, FileError>(())
        })?;
        Ok(seen)
    }

    #[test]
    fn both_formats_are_read_alike_however_the_bytes_arrive() {
        let redis = example_rdb_file(Format::Redis);
        let valkey = example_rdb_file(Format::Valkey);
        assert!(redis.starts_with(b"REDIS0012") && valkey.starts_with(b"VALKEY080"));
        let wanted = describe_records(&redis[..]).unwrap();
        assert!(wanted.len() == 4 && wanted[2].starts_with("0 'text' Some(5000)") && wanted[3].starts_with("9 'hash'"));
        for at in 0..valkey.len() {
            assert_eq!(describe_records(valkey[..at].chain(&valkey[at..])).unwrap(), wanted);
        }
    }

    #[test]
    fn every_cut_and_every_changed_bit_is_an_error() {
        let whole = example_rdb_file(Format::Redis);
        for at in 0..whole.len() {
            assert!(matches!(describe_records(&whole[..at]).unwrap_err().fault, FileErrorKind::Cut), "{at}");
        }
        // Skip the header: a flipped bit there could select an old version that has no checksum.
        for bit in 9 * 8..whole.len() * 8 {
            let mut changed = whole.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(describe_records(&changed[..]).is_err(), "{bit}");
        }
        assert!(describe_records(&whole[..60]).unwrap_err().to_string().ends_with("in the key 'text'"));
    }

    proptest! {
        #[test]
        fn no_damage_causes_a_panic(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6)) {
            let mut bytes = example_rdb_file(Format::Redis);
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            let _ = describe_records(&bytes[..]);
        }
    }
}

//! The files that must outlast a crash. A change is durable when its function returns.
//!
//! The simulation replaces the machine's disk by one in memory, which loses what was not synced.

#[cfg(feature = "testing")]
pub mod simulated;

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, UNIX_EPOCH},
};

/// Only the node's own user may read its files. They hold keys, and hashes of passwords.
const OWNER_ONLY_MODE: u32 = 0o600;

/// A disk writes this much entirely or not at all.
const SECTOR_BYTES: usize = 512;

/// A file that is being written.
pub trait WritableFile {
    /// Adds bytes at the end.
    fn append(&self, bytes: &[u8]) -> io::Result<()>;
    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
}

impl Write for &dyn WritableFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The size and the modification time of a file.
#[derive(Clone, Copy, Debug)]
pub struct Metadata {
    /// The file's size in bytes.
    pub len: u64,
    /// The Unix time of its last change.
    pub modified_us: u64,
}

/// The file system calls, real or simulated. A creation, rename or removal is durable only after `sync_folder`.
trait Disk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>>;
    fn create(&self, path: &Path) -> io::Result<Box<dyn WritableFile>>;
    fn overwrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_folder(&self, path: &Path) -> io::Result<()>;
}

fn current_disk() -> Box<dyn Disk> {
    #[cfg(feature = "testing")]
    if let Some(disk) = simulated::mounted() {
        return Box::new(disk);
    }
    Box::new(RealDisk)
}

/// Opens a file for reading.
pub fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    current_disk().open(path)
}

/// Reads a file of UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// Returns the size and the modification time of a file.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    current_disk().metadata(path)
}

/// Whether there is such a file.
pub fn exists(path: &Path) -> bool {
    metadata(path).is_ok()
}

/// Renames a file within its folder, and replaces a file that has the new name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    current_disk().rename(from, to).and_then(|()| current_disk().sync_folder(to))
}

/// Deletes a file, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    if exists(path) { current_disk().remove(path).and_then(|()| current_disk().sync_folder(path)) } else { Ok(()) }
}

/// Replaces a file by what `write` puts into `temporary`. After a crash the file has either its old or its new content.
pub fn replace_atomically<T>(
    path: &Path,
    temporary: &Path,
    write: impl FnOnce(&dyn WritableFile) -> io::Result<T>,
) -> io::Result<T> {
    let replaced = current_disk().create(temporary).and_then(|file| {
        let written = write(&*file)?;
        file.sync()?;
        rename(temporary, path).map(|()| written)
    });
    replaced.inspect_err(|_| drop(current_disk().remove(temporary)))
}

/// Replaces a file's content with `text`. After a crash the file has either its old or its new content.
pub fn replace_text_atomically(path: &Path, text: &str) -> io::Result<()> {
    replace_atomically(path, &path.with_added_extension(std::process::id().to_string()), |file| {
        file.append(text.as_bytes())
    })
}

/// Like [`replace_text_atomically`], but on a full disk a short text overwrites the file in place, padded with spaces.
/// That needs no free space, unless the file system copies on write.
pub fn replace_text_even_if_full(path: &Path, text: &str) -> io::Result<()> {
    replace_text_atomically(path, text).or_else(|error| match metadata(path) {
        Ok(old) if is_full(&error) && text.len() <= SECTOR_BYTES => {
            let padding = " ".repeat((old.len as usize).saturating_sub(text.len()));
            current_disk().overwrite(path, [text, &padding].concat().as_bytes())
        }
        _ => Err(error),
    })
}

/// Whether a write has failed for lack of space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Start times of the disk writes in progress. Bound: one for each thread.
fn active_write_starts() -> MutexGuard<'static, Vec<Instant>> {
    static ACTIVE_WRITE_STARTS: Mutex<Vec<Instant>> = Mutex::new(Vec::new());
    ACTIVE_WRITE_STARTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// For how long the oldest of this process's running writes has waited for a disk.
pub fn oldest_active_write_age() -> Duration {
    active_write_starts().first().map(Instant::elapsed).unwrap_or_default()
}

fn track_disk_write<T>(call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    active_write_starts().push(began);
    let result = call();
    active_write_starts().retain(|other| *other != began);
    result
}

struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(fs::File::open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn WritableFile>> {
        Ok(Box::new(track_disk_write(|| {
            fs::File::options().write(true).create(true).truncate(true).mode(OWNER_ONLY_MODE).open(path)
        })?))
    }

    fn overwrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut file = fs::File::options().write(true).open(path)?;
        track_disk_write(|| file.write_all(bytes).and_then(|()| file.sync_all()))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let file = fs::metadata(path)?;
        let modified = file.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Metadata { len: file.len(), modified_us: modified.as_micros() as u64 })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        track_disk_write(|| fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_folder(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path.parent().filter(|folder| *folder != "").unwrap_or(Path::new(".")))?.sync()
    }
}

impl WritableFile for fs::File {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        track_disk_write(|| (&*self).write_all(bytes))
    }

    fn sync(&self) -> io::Result<()> {
        track_disk_write(|| self.sync_all())
    }
}

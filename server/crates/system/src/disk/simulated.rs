//! A disk in memory, with one folder. Each thread can mount one in place of the machine's.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Cursor, ErrorKind, Read},
    path::Path,
    rc::Rc,
};

use super::{Disk, Metadata, WritableFile};
use crate::clock;

/// A disk. Its clones share the files.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Rc<RefCell<Folder>>);

#[derive(Debug, Default)]
struct Folder {
    files: BTreeMap<OsString, File>,
    /// The files at the last sync of the folder.
    synced: BTreeMap<OsString, File>,
    is_full: bool,
}

type File = Rc<RefCell<FileContent>>;

#[derive(Debug, Default)]
struct FileContent {
    bytes: Vec<u8>,
    synced_len: usize,
    modified_us: u64,
}

thread_local! {
    static MOUNTED: RefCell<Option<MemoryDisk>> = const { RefCell::new(None) };
}

/// Sets this thread's disk. `None`: the machine's.
pub fn mount(disk: Option<MemoryDisk>) {
    MOUNTED.set(disk);
}

pub(super) fn mounted() -> Option<MemoryDisk> {
    MOUNTED.with_borrow(Clone::clone)
}

fn file_name(path: &Path) -> OsString {
    path.file_name().unwrap_or_default().to_owned()
}

impl MemoryDisk {
    /// Simulates a power failure: undoes the creations, renames, removals and writes that were not synced.
    pub fn lose_power(&self) {
        let folder = &mut *self.0.borrow_mut();
        folder.files = folder.synced.clone();
        for file in folder.files.values() {
            let content = &mut *file.borrow_mut();
            content.bytes.truncate(content.synced_len);
        }
    }

    /// Sets whether the disk is full. While it is, creating a file fails.
    pub fn set_full(&self, is_full: bool) {
        self.0.borrow_mut().is_full = is_full;
    }

    fn file(&self, path: &Path) -> io::Result<File> {
        Ok(self.0.borrow().files.get(&file_name(path)).ok_or(ErrorKind::NotFound)?.clone())
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Cursor::new(self.file(path)?.borrow().bytes.clone())))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn WritableFile>> {
        let folder = &mut *self.0.borrow_mut();
        let file = File::default();
        if folder.is_full {
            return Err(ErrorKind::StorageFull.into());
        }
        folder.files.insert(file_name(path), file.clone());
        Ok(Box::new(file))
    }

    fn overwrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.file(path)?;
        let old = file.take().bytes;
        file.append(&[bytes, old.get(bytes.len()..).unwrap_or_default()].concat()).and_then(|()| file.sync())
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let file = self.file(path)?;
        let content = file.borrow();
        Ok(Metadata { len: content.bytes.len() as u64, modified_us: content.modified_us })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file(from)?;
        self.0.borrow_mut().files.insert(file_name(to), file);
        self.remove(from)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        Ok(self.0.borrow_mut().files.remove(&file_name(path)).map(drop).ok_or(ErrorKind::NotFound)?)
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        let folder = &mut *self.0.borrow_mut();
        folder.synced = folder.files.clone();
        Ok(())
    }
}

impl WritableFile for File {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let content = &mut *self.borrow_mut();
        content.bytes.extend_from_slice(bytes);
        content.modified_us = clock::unix_time().as_ms() * 1000;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let content = &mut *self.borrow_mut();
        content.synced_len = content.bytes.len();
        Ok(())
    }
}

//! Durability of files.

use std::{fs::File, io, path::Path};

/// Makes a change of a file's directory durable.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path.parent().filter(|folder| *folder != "").unwrap_or(Path::new(".")))?.sync_all()
}

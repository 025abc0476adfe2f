//! Cache access traces, decoded into requests.

mod decode;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;

use crate::error::{BenchError, Result};

/// How a trace is written, once decompressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TraceFormat {
    /// Text: `start count …` a line, for blocks start to start + count - 1, as in the ARC paper's traces
    Arc,
    /// Big-endian 4-byte integers, one key each
    Be32,
    /// Big-endian 8-byte integers, one key each
    Be64,
    /// Text: `time key size` a line
    Text,
}

/// One access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// The key.
    pub key: u64,
    /// The value's size in bytes, if the trace has it.
    pub size: Option<u32>,
}

/// A whole trace in memory.
#[derive(Debug, Clone)]
pub struct Trace {
    /// The file's name without directories.
    pub name: String,
    /// The accesses in order.
    pub accesses: Vec<Access>,
    /// How many different keys there are.
    pub distinct_keys: u64,
}

impl Trace {
    /// Reads and decodes a trace file. Without a `format`, guesses it from the file name. Runs the programs `xz` and
    /// `gzip` to unpack `.xz` and `.gz` files.
    ///
    /// # Errors
    /// [`BenchError::Trace`] for an unreadable, damaged, empty or unknown file.
    pub fn load(path: &Path, format: Option<TraceFormat>) -> Result<Self> {
        let failed = |reason: String| BenchError::Trace { path: path.to_owned(), reason };
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let format = format
            .or_else(|| detect_format(&name))
            .ok_or_else(|| failed("its name does not tell its format; say --format".to_owned()))?;
        let bytes = read_decompressed(path, &name).map_err(|error| failed(error.to_string()))?;
        let accesses = decode::decode(&bytes, format).map_err(failed)?;
        if accesses.is_empty() {
            return Err(failed("it has no accesses".to_owned()));
        }
        let keys: std::collections::HashSet<u64> = accesses.iter().map(|access| access.key).collect();
        Ok(Self { name, accesses, distinct_keys: keys.len() as u64 })
    }
}

/// Every file of a directory whose name shows a trace format, in order of name.
///
/// # Errors
/// [`BenchError::Trace`] when the directory cannot be read.
pub fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)
        .map_err(|error| BenchError::Trace { path: directory.to_owned(), reason: error.to_string() })?;
    let mut files: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.file_name().is_some_and(|name| detect_format(&name.to_string_lossy()).is_some()))
        .collect();
    files.sort();
    Ok(files)
}

/// Guesses the format from a file's extension, such as `.be32`, or from the name of a well-known public trace.
pub fn detect_format(name: &str) -> Option<TraceFormat> {
    let plain = name.trim_end_matches(".xz").trim_end_matches(".gz");
    let (stem, extension) = plain.rsplit_once('.').unwrap_or((plain, ""));
    match extension {
        "arc" | "lis" => return Some(TraceFormat::Arc),
        "be32" => return Some(TraceFormat::Be32),
        "be64" => return Some(TraceFormat::Be64),
        "txt" => return Some(TraceFormat::Text),
        _ => {}
    }
    let is_cache_trace = extension == "trace" || extension.is_empty();
    match stem {
        _ if !is_cache_trace => None,
        _ if stem.starts_with("orm-") || stem.starts_with("web") => Some(TraceFormat::Be32),
        _ if stem.starts_with("trace_") => Some(TraceFormat::Be64),
        _ if stem.starts_with("request") => Some(TraceFormat::Text),
        _ => None,
    }
}

fn read_decompressed(path: &Path, name: &str) -> io::Result<Vec<u8>> {
    let program = match name.rsplit('.').next() {
        Some("xz") => "xz",
        Some("gz") => "gzip",
        _ => return fs::read(path),
    };
    let output = Command::new(program).arg("-dc").stdin(fs::File::open(path)?).output();
    let output = output.map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use rondache_test_kit::programs;

    use super::*;

    #[test]
    fn file_name_determines_the_format() {
        assert_eq!(detect_format("orm-busy.trace.xz"), Some(TraceFormat::Be32));
        assert_eq!(detect_format("web07.trace.xz"), Some(TraceFormat::Be32));
        assert_eq!(detect_format("trace_vaultservice.gz"), Some(TraceFormat::Be64));
        assert_eq!(detect_format("request.trace.xz"), Some(TraceFormat::Text));
        assert_eq!(detect_format("P8.lis"), Some(TraceFormat::Arc));
        assert_eq!(detect_format("README.md"), None);
        assert_eq!(detect_format("web.html"), None);
    }

    #[test]
    fn packed_traces_are_unpacked() {
        for (program, name) in [("gzip", "a.be32.gz"), ("xz", "a.be32.xz")] {
            let Some(program) = programs::find(program) else { continue };
            let folder = tempfile::tempdir().expect("a temporary directory");
            let packed = programs::run(&mut Command::new(program), &[0, 0, 0, 7, 0, 0, 0, 9, 0, 0, 0, 7]).stdout;
            fs::write(folder.path().join(name), packed).expect("writable");
            let trace = Trace::load(&files_in(folder.path()).expect("readable")[0], None).expect("a good trace");
            assert_eq!(Vec::from_iter(trace.accesses.iter().map(|access| access.key)), [7, 9, 7]);
            assert_eq!(trace.distinct_keys, 2);
        }
    }

    #[test]
    fn error_names_the_path_of_a_missing_file() {
        let error = Trace::load(Path::new("/nonexistent/x.be32"), None).expect_err("missing");
        assert!(error.to_string().contains("/nonexistent/x.be32"));
    }
}

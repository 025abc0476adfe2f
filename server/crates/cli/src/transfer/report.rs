//! The progress of a copy on standard error, and its summary on standard output. Without a terminal, progress is a line
//! from time to time.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write as _},
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use rondache_store::rdb::file::quote_key;
use xxhash_rust::xxh3::xxh3_64;

use super::{Result, TransferError};
use crate::output::{counted, print_sentences};

/// The time between two lines of progress, if there is no terminal.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How many example keys the summary lists for each reason.
const EXAMPLES_MAX: usize = 3;
const FOLLOWING_STEP: &str = "following";

pub(super) struct Report {
    bar: ProgressBar,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    step: &'static str,
    /// Whether the bar counts bytes of a file, and not keys.
    counts_bytes: bool,
    mentioned: Option<Instant>,
    last_note: String,
    copied: u64,
    expired: u64,
    existing: u64,
    writes: u64,
    compared: u64,
    libraries: BTreeSet<u64>,
    left_out: BTreeMap<String, ReportedKeys>,
    different: BTreeMap<String, ReportedKeys>,
    /// The number of sources. `lags` has the lag in bytes of each source that is being followed.
    sources: usize,
    lags: BTreeMap<String, u64>,
}

/// The keys reported for one reason: their hashes, so that each counts once, and the first few names as examples.
#[derive(Default)]
struct ReportedKeys(BTreeSet<u64>, Vec<String>);

fn add_key_under_reason(reasons: &mut BTreeMap<String, ReportedKeys>, reason: &str, key: &[u8]) {
    let ReportedKeys(hashes, examples) = reasons.entry(reason.to_owned()).or_default();
    if hashes.insert(xxh3_64(key)) && examples.len() < EXAMPLES_MAX {
        examples.push(quote_key(key));
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Report {
    pub(super) fn new() -> Self {
        Self { bar: ProgressBar::no_length(), began: Instant::now(), state: Mutex::default() }
    }

    pub(super) fn set_source_count(&self, count: usize) {
        self.state.lock().sources = count;
    }

    /// Starts `step` on the progress bar, unless the bar already shows that step. Adds `keys` to the step's total. All
    /// nodes of a source cluster share one bar.
    pub(super) fn begin_step(&self, step: &'static str, keys: u64) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.step, step) != step {
            self.bar.reset();
            self.bar.set_length(0);
            self.bar.set_message(step);
            self.bar.set_style(style("{msg} {wide_bar} {percent} %, {eta} left"));
        }
        self.bar.inc_length(keys);
    }

    /// Starts `step` on the progress bar for a file of `len` bytes. Returns a reader that advances the bar.
    pub(super) fn begin_file_step<R: Read>(&self, step: &'static str, len: u64, file: R) -> impl Read + use<R> {
        self.begin_step(step, len);
        self.state.lock().counts_bytes = true;
        self.bar.wrap_read(file)
    }

    fn advance_progress(&self, state: &mut State, keys: u64) {
        self.bar.inc(if state.counts_bytes { 0 } else { keys });
        let message = (state.step == FOLLOWING_STEP).then(|| {
            let lag = HumanBytes(state.lags.values().sum());
            format!("{FOLLOWING_STEP}: {} writes, {lag} behind", HumanCount(state.writes))
        });
        if self.bar.is_hidden() && state.mentioned.unwrap_or(self.began).elapsed() >= PROGRESS_LINE_INTERVAL {
            state.mentioned = Some(Instant::now());
            let percent = (self.bar.position() * 100 / self.bar.length().unwrap_or(0).max(1)).min(100);
            let left = || format!("{}: {percent} %, {} left", state.step, HumanDuration(self.bar.eta()));
            self.print_line(&message.clone().unwrap_or_else(left));
        }
        message.into_iter().for_each(|message| self.bar.set_message(message));
    }

    fn print_line(&self, line: &str) {
        // If the output is closed, the copy goes on.
        let _ = self.bar.suspend(|| writeln!(io::stderr(), "{line}"));
    }

    /// Prints a line, unless it is the same as the last.
    pub(super) fn print_unless_repeated(&self, line: &str) {
        if std::mem::replace(&mut self.state.lock().last_note, line.to_owned()) != line {
            self.print_line(line);
        }
    }

    pub(super) fn begin_following(&self, source: &str) {
        let mut state = self.state.lock();
        state.lags.insert(source.to_owned(), 0);
        state.last_note.clear();
        if state.lags.len() >= state.sources && std::mem::replace(&mut state.step, FOLLOWING_STEP) != FOLLOWING_STEP {
            self.bar.set_style(style("{msg}"));
            self.print_line("All keys are copied, and writes follow. To switch: stop the writers, and press Ctrl-C or send SIGTERM.");
        }
    }

    pub(super) fn end_following(&self, source: &str) {
        let mut state = self.state.lock();
        if state.lags.remove(source).is_some() && state.lags.is_empty() {
            self.print_line("The last writes are copied. All keys are compared now.");
        }
    }

    pub(super) fn set_lag(&self, source: &str, bytes: u64) {
        self.state.lock().lags.insert(source.to_owned(), bytes);
    }

    pub(super) fn count_writes(&self, writes: u64) {
        let state = &mut *self.state.lock();
        state.writes += writes;
        self.advance_progress(state, 0);
    }

    /// Records that `handled` keys were processed, of which `copied` were written.
    pub(super) fn count_copied(&self, copied: u64, handled: u64) {
        let state = &mut *self.state.lock();
        state.copied += copied;
        self.advance_progress(state, handled);
    }

    /// Subtracts keys that will be copied again, so that they do not count twice.
    pub(super) fn uncount_copied(&self, keys: u64) {
        self.state.lock().copied -= keys;
    }

    pub(super) fn count_compared(&self, keys: u64) {
        let state = &mut *self.state.lock();
        state.compared += keys;
        self.advance_progress(state, keys);
    }

    pub(super) fn count_expired(&self) {
        self.state.lock().expired += 1;
    }

    pub(super) fn count_key_already_at_destination(&self) {
        self.state.lock().existing += 1;
    }

    pub(super) fn count_library(&self, text: &[u8]) {
        self.state.lock().libraries.insert(xxh3_64(text));
    }

    /// Records a key that was not copied. The summary prints `reason` after the word "because".
    pub(super) fn record_skipped_key(&self, reason: &str, key: &[u8]) {
        add_key_under_reason(&mut self.state.lock().left_out, reason, key);
    }

    pub(super) fn record_differing_key(&self, how: &str, key: &[u8]) {
        add_key_under_reason(&mut self.state.lock().different, how, key);
    }

    pub(super) fn has_differences(&self) -> bool {
        !self.state.lock().different.is_empty()
    }

    /// Prints the summary. Returns an error if `copied` is one, if keys could not be copied, or if the destination
    /// differs from the source.
    pub(super) fn finish(&self, copied: Result<()>) -> Result<()> {
        self.bar.finish_and_clear();
        let state = self.state.lock();
        if copied.is_err() && state.copied == 0 {
            return copied;
        }

        let keys = |count| counted(count, "key", "keys");
        let seconds = self.began.elapsed().as_secs_f32();
        let libraries = counted(state.libraries.len() as u64, "library", "libraries");
        let mut lines = vec![format!("Copied: {} and {libraries} of functions, in {seconds:.1} s", keys(state.copied))];
        lines.extend((state.writes > 0).then(|| format!("Followed: {}", counted(state.writes, "write", "writes"))));

        let skipped = [
            (state.expired, "they had expired"),
            (state.existing, "the destination has them already; --replace replaces them"),
        ];
        let skipped = skipped.into_iter().filter(|(count, _)| *count > 0);
        lines.extend(skipped.map(|(count, reason)| format!("Not copied: {}, because {reason}", keys(count))));
        for (head, reasons) in [("Not copied", &state.left_out), ("Different", &state.different)] {
            lines.extend(reasons.iter().map(|(reason, ReportedKeys(hashes, examples))| {
                format!("{head}: {}, because {reason} (such as {})", keys(hashes.len() as u64), examples.join(", "))
            }));
        }

        if state.different.is_empty() && state.left_out.is_empty() && copied.is_ok() {
            lines.push(format!("Verified: {}, no difference", keys(state.compared)));
        }

        // Ignore a closed output: the exit code still reports the result.
        let _ = print_sentences(&(lines.join("\n") + "\n"));

        copied?;
        let problem = match (state.left_out.is_empty(), state.different.is_empty()) {
            (true, true) => return Ok(()),
            (false, _) => "some keys could not be copied",
            (_, false) if state.existing > 0 => {
                "the copy differs from its source. Without --replace, keys that exist stay as they are"
            }
            (_, false) => {
                "the copy differs from its source. Has the destination too little memory, or do clients write to either side?"
            }
        };
        Err(TransferError::Other(problem.to_owned()))
    }
}

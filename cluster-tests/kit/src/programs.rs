//! Finds programs that may not be installed.

use std::{
    env,
    fmt::Display,
    io::{self, Write},
    path::PathBuf,
    process::{Command, Output, Stdio},
};

/// A program on the search path. If it is missing, prints a message and returns `None`: the test must be skipped.
///
/// # Panics
/// If the program is missing but required.
pub fn find(name: &str) -> Option<PathBuf> {
    let on_path = env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(name))
        .find(|candidate| candidate.is_file());
    on_path.or_else(|| skip_for_missing(name))
}

/// Finds a Python interpreter that has a module, such as `redis` or `glide`.
pub fn python_with(module: &str) -> Option<PathBuf> {
    let python = env::var_os("TEST_PYTHON").map_or_else(|| PathBuf::from("python3"), PathBuf::from);
    let probe = Command::new(&python).args(["-c", &format!("import {module}")]).stderr(Stdio::null()).status();
    if probe.is_ok_and(|status| status.success()) {
        Some(python)
    } else {
        skip_for_missing(&format!("Python's {module}"))
    }
}

/// Prints that the test is skipped because `what` is missing. Always returns `None`, for the caller to pass on.
///
/// # Panics
/// If `TEST_REQUIRE_CLIENTS=1` forbids skipping.
pub fn skip_for_missing(what: &str) -> Option<PathBuf> {
    assert!(env::var_os("TEST_REQUIRE_CLIENTS").is_none_or(|value| value != "1"), "{what} is required, and missing");
    print_skip_reason(format_args!("{what} is not on this machine"));
    None
}

/// Returns whether the test must be skipped, because only Linux has `what`. If so, prints that reason.
pub fn skip_outside_linux(what: &str) -> bool {
    let must_skip = cfg!(not(target_os = "linux"));
    if must_skip {
        print_skip_reason(format_args!("it needs Linux, for {what}"));
    }
    must_skip
}

/// Prints why the running test is skipped. It bypasses the test harness, which hides the output of tests that pass.
pub fn print_skip_reason(reason: impl Display) {
    let test = std::thread::current();
    // A closed output must not fail the test. One write keeps the line whole, for .ci/run to find.
    let _ = io::stderr().write_all(format!("SKIPPED {}: {reason}\n", test.name().unwrap_or_default()).as_bytes());
}

/// Runs a command to its end, with `input` as its standard input.
pub fn run(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));

    let mut stdin = child.stdin.take().expect("its input is a pipe");
    let input = input.to_vec();
    // In a separate thread, because the child may stop reading until its output is read.
    let writer = std::thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().expect("its output is readable");
    // The child may close its input early, which is not an error.
    let _ = writer.join();
    output
}

//! Commands for scripts and functions. For a script that is called repeatedly, [`Script`](crate::Script) is better,
//! because its text is sent only once.

use super::commands;
use crate::{Bytes, Cmd, ToArg, ToArgs, Value};

commands! {
    /// Executes a script. Its keys must be in one slot. Use `()` for no keys or no arguments.
    eval<T>(script: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("EVAL").arg(script).counted_args(keys).add_args(args);
    /// Like [`eval`], for a script that only reads.
    eval_ro<T>(script: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("EVAL_RO").arg(script).counted_args(keys).add_args(args);
    /// Executes a loaded script by its SHA-1 digest.
    evalsha<T>(digest: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("EVALSHA").arg(digest).counted_args(keys).add_args(args);
    /// Like [`evalsha`], for a script that only reads.
    evalsha_ro<T>(digest: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("EVALSHA_RO").arg(digest).counted_args(keys).add_args(args);
    /// Loads a script, and returns its SHA-1 digest.
    script_load(script: &str) -> String = Cmd::new("SCRIPT").arg("LOAD").arg(script);
    /// Returns for each digest whether its script is loaded.
    script_exists(digests: impl ToArgs) -> Vec<bool> = Cmd::new("SCRIPT").arg("EXISTS").add_args(digests);
    /// Returns the text of a loaded script.
    script_show(digest: &str) -> String = Cmd::new("SCRIPT").arg("SHOW").arg(digest);
    /// Removes all loaded scripts.
    script_flush() -> () = Cmd::new("SCRIPT").arg("FLUSH");
    /// Stops the running script, if it has not written anything.
    script_kill() -> () = Cmd::new("SCRIPT").arg("KILL");
    /// Calls a function of a loaded library. Its keys must be in one slot.
    fcall<T>(function: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("FCALL").arg(function).counted_args(keys).add_args(args);
    /// Like [`fcall`], for a function that only reads.
    fcall_ro<T>(function: &str, keys: impl ToArgs, args: impl ToArgs) -> T =
        Cmd::new("FCALL_RO").arg(function).counted_args(keys).add_args(args);
    /// Loads a library of functions, and returns its name. Fails if the library exists and `replace` is false.
    function_load(code: &str, replace: bool) -> String =
        Cmd::new("FUNCTION").arg("LOAD").flag("REPLACE", replace).arg(code);
    /// Removes a library.
    function_delete(library: &str) -> () = Cmd::new("FUNCTION").arg("DELETE").arg(library);
    /// Returns all libraries and their functions.
    function_list() -> Value = Cmd::new("FUNCTION").arg("LIST");
    /// Returns all libraries in serialized form, for [`function_restore`].
    function_dump() -> Bytes = Cmd::new("FUNCTION").arg("DUMP");
    /// Loads the libraries that [`function_dump`] has returned. Fails if a library exists and `replace` is false.
    function_restore(dump: impl ToArg, replace: bool) -> () =
        Cmd::new("FUNCTION").arg("RESTORE").arg(dump).flag("REPLACE", replace);
    /// Removes all libraries.
    function_flush() -> () = Cmd::new("FUNCTION").arg("FLUSH");
    /// Stops the running function, if it has not written anything.
    function_kill() -> () = Cmd::new("FUNCTION").arg("KILL");
}

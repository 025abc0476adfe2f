//! The commands and categories of Redis 8.8 and Valkey 9.1 that do not exist here. Rules may name them, so that the
//! users of those servers can be loaded unchanged.

use super::is_one_word;

const UNSUPPORTED_NAMES: &str = "\
    bgrewriteaof digest failover migrate psync replconf restore-asking sentinel sync trimslots \
    waitaof xcfgset xidmprecord xnack \
    client|import-source hotkeys|start hotkeys|stop module|load module|loadex module|unload \
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration \
    cluster|syncslots \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset \
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    @array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

/// The command prefixes of the modules that ship with Redis and Valkey.
const MODULE_COMMAND_PREFIXES: &str = "bf. cf. cms. ft. _ft. json. search. tdigest. timeseries. topk. ts.";

/// Whether `name`, which follows the `+` or `-` of a rule, is a command or category that only Redis or Valkey has.
pub fn is_unsupported_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    // Also match a rule of the form `command|first-argument` by its command alone.
    let command = name.split('|').next().unwrap_or_default();
    let is_listed = UNSUPPORTED_NAMES.split(' ').any(|absent| absent == name || absent == command);
    is_one_word(&name) && (is_listed || MODULE_COMMAND_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)))
}

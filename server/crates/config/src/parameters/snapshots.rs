//! Parameters of snapshots.

use super::{Parameter, ValueFormat};

/// The `save` rule (seconds, changes) that `appendonly yes` adds, because there is no append-only file.
const APPENDONLY_SAVE_POINT: (u64, u64) = (10, 1);

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::text(
        "save",
        ValueFormat::Text("pairs of seconds and changes, such as `3600 1 60 10000`"),
        |s| {
            Vec::from_iter(s.snapshots.points.iter().map(|(seconds, changes)| format!("{seconds} {changes}"))).join(" ")
        },
        |s, text| {
            let numbers: Result<Vec<u64>, _> = text.split_ascii_whitespace().map(str::parse).collect();
            let numbers =
                numbers.ok().filter(|numbers| numbers.len().is_multiple_of(2)).ok_or("Invalid save parameters")?;
            s.snapshots.points = numbers.chunks(2).map(|pair| (pair[0], pair[1])).collect();
            Ok(())
        },
        "The node writes a [snapshot](snapshots.md) when one of these times has passed since the last, and keys have changed \
         so often. It rests for three times as long as the last one took. An empty `save` in the configuration also turns off \
         the snapshot of a planned stop. The default does not.",
    ),
    Parameter::text(
        "appendonly",
        ValueFormat::Text("yes or no"),
        |_| "no".to_owned(),
        |s, text| {
            s.snapshots.is_append_only = ValueFormat::Switch.read(text)? == super::Value::Number(1);
            if s.snapshots.is_append_only && !s.snapshots.points.contains(&APPENDONLY_SAVE_POINT) {
                s.snapshots.points.push(APPENDONLY_SAVE_POINT);
            }
            Ok(())
        },
        "There is no append-only file, so CONFIG GET always says `no`. `yes` adds `10 1` to `save`: a crash then loses \
         the writes of ten seconds or more.",
    ),
    Parameter::text(
        "dbfilename",
        ValueFormat::Text("a file name"),
        |s| s.snapshots.file_name.clone(),
        |s, name| {
            if name.is_empty() || name.contains('/') {
                return Err("dbfilename can't be a path, just a filename".to_owned());
            }
            s.snapshots.file_name = name.to_owned();
            Ok(())
        },
        "The file in `dir` that SAVE, BGSAVE and `save` write, and that a node loads if it is alone.",
    )
    .startup_only(),
    Parameter::number(
        "restore-wait",
        ValueFormat::duration(),
        |s| s.snapshots.restore_wait_ms as i64,
        |s, ms| s.snapshots.restore_wait_ms = ms as u64,
        "How long requests wait for members that may have snapshots, when a whole cluster starts again. The time \
         begins when `expect-nodes` nodes have met, and anew with each node that arrives.",
    ),
    Parameter::number(
        "restore-max-age",
        ValueFormat::duration(),
        |s| s.snapshots.restore_age_ms_max as i64,
        |s, ms| s.snapshots.restore_age_ms_max = ms as u64,
        "The snapshot of a planned stop is not loaded if it is older when the wait for members ends. Applications \
         cannot delete values while the cache is away. 0: a planned stop writes no snapshot.",
    ),
    Parameter::text(
        "restore-prefixes",
        ValueFormat::Text("prefixes of keys, separated by blanks"),
        |s| s.snapshots.restore_prefixes.join(" "),
        |s, text| {
            s.snapshots.restore_prefixes = text.split_ascii_whitespace().map(str::to_owned).collect();
            Ok(())
        },
        "The keys that a cluster takes from the snapshots of `save` after a crash of all nodes, besides those of whole \
         databases. Keys that were deleted after the snapshot come back.",
    ),
    Parameter::text(
        "replicaof",
        ValueFormat::Text("nothing, or `no one`"),
        |_| String::new(),
        |_, text| match text.is_empty() || text.eq_ignore_ascii_case("no one") {
            true => Ok(()),
            false => {
                Err("a node is no replica of another server: 'rondache import --follow' copies from Redis, and --join \
                          makes a cluster"
                    .to_owned())
            }
        },
        "Refused: see [From Redis](from-redis.md).",
    )
    .alias("slaveof")
    .startup_only(),
];

//! Writes snapshots. Each goes to a temporary file, which is synced and then renamed. So the last good one stays until
//! the next is complete.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_cluster::restart::{SlotBits, SnapshotHeader};
use rondache_config::settings::Settings;
use rondache_node::{
    Node,
    state::snapshots::{ClusterExit, Stopped},
};
use rondache_peers::{problems, saved};
use rondache_protocol::bus::identity::ClusterId;
use rondache_request::REDIS_VERSION;
use rondache_store::{
    rdb::{
        Format,
        file::{RecordBuffer, Writer},
    },
    replicate::Role,
};
use rondache_system::{
    clock,
    disk::{self, WritableFile},
    quota::{self, Priority},
};

use super::{
    HEADER_AUX_FIELD,
    files::{self, LastRun},
};

/// How often the save points are checked.
const SAVE_POINT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After a failure, the next automatic save begins at least this long after the failed one began, as in Redis.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The next automatic save starts no earlier than this many times the last save's duration after that save's start. So
/// the disk is mostly idle.
const SAVE_INTERVAL_TO_DURATION_RATIO: u32 = 4;
/// About this many bytes of a snapshot are buffered for one write to the file.
const WRITE_LEN: usize = 128 * 1024;
/// The file is synced after this many bytes, because unsynced pages count against a container's memory limit.
const BYTES_PER_FSYNC: usize = 32 * 1024 * 1024;
/// The time between two lines of progress in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Saves when a command has asked for it, or a save point is reached. Runs until the node shuts down.
pub(crate) async fn run(node: Arc<Node>) {
    // A process that was killed during a save may have left its temporary file.
    let _ = fs::remove_file(temporary_path(&node.settings.load()));

    let mut ticks = node.activity.ticks(SAVE_POINT_CHECK_INTERVAL);
    loop {
        if is_save_due(&node) {
            let node = node.clone();
            // The only possible error is a panic, which is already logged.
            let _ = tokio::task::spawn_blocking(move || save_dump(&node, false)).await;
        }

        tokio::select! {
            () = node.snapshots.wait_until_wanted() => {}
            () = ticks.tick() => {}
        }
    }
}

/// Whether a save should start now: a command or a save point asks for one, and the node may save. If the last save
/// failed, also keeps that failure in the node's list of problems.
fn is_save_due(node: &Node) -> bool {
    let settings = node.settings.load();
    let changes = node.key_change_count();
    let state = node.snapshots.state();

    let since_s = clock::unix_time().ms_since(state.saved_at.unwrap_or(node.started_at)) / 1000;
    let is_reached =
        |&(seconds, count): &(u64, u64)| since_s >= seconds && changes.abs_diff(state.saved_changes) >= count;
    let rest = if state.failure.is_some() {
        RETRY_AFTER
    } else {
        state.took.unwrap_or_default() * SAVE_INTERVAL_TO_DURATION_RATIO
    };
    let is_due = settings.snapshots.points.iter().any(is_reached) && state.began.is_none_or(|at| at.elapsed() >= rest);

    if let Some(failure) = &state.failure {
        let remedy = "the last good snapshot is unchanged; correct that, or make room in 'dir', and try BGSAVE";
        node.cluster.problems.raise(problems::ONGOING_PROBLEM_TTL, failure.clone(), remedy);
    }

    (state.wanted > state.begun || is_due) && node.check_may_save().is_ok()
}

/// Writes `dump.rdb`. A member writes the slots that it owns.
fn save_dump(node: &Node, is_last: bool) -> Result<(), String> {
    let snapshots = &node.snapshots;
    let changes = node.key_change_count();
    let began = Instant::now();
    let _alone = snapshots.lock_snapshot_file();
    {
        let state = &mut *snapshots.state();
        state.begun += 1;
        state.began = Some(began);
    }

    let member = node.cluster.control.membership().filter(|_| node.cluster.routing.is_clustered());
    let header = member.map(|(cluster, _, members)| {
        let owned = SlotBits::from_predicate(|slot| node.cluster.routing.is_mine(slot));
        SnapshotHeader {
            cluster,
            saved_at: clock::unix_time(),
            is_of_stop: false,
            members,
            absent: Vec::new(),
            held: owned.clone(),
            owned,
        }
    });

    let path = files::dump_path(&node.settings.load());
    let saved = match member_sharing_dump_path(node) {
        Some(name) => {
            Err(format!("cannot save {}: {name} has files there, too; give each node its own 'dir'", path.display()))
        }
        None => save(node, &path, header.as_ref(), is_last),
    };

    let state = &mut *snapshots.state();
    state.ended = state.begun;
    state.took = Some(began.elapsed());
    state.failure = saved.clone().err();
    if saved.is_ok() {
        state.saved_at = Some(clock::unix_time());
        state.saved_changes = changes;
    }
    saved
}

/// Returns another member that would write the same `dump.rdb`, because it shares this node's `dir`. Not checked if the
/// operator has chosen another file name.
fn member_sharing_dump_path(node: &Node) -> Option<String> {
    let settings = node.settings.load();
    let status = node.cluster.status(&settings);
    let own = status.me().filter(|_| settings.snapshots.file_name == "dump.rdb")?.addrs.bus;
    let is_here = |bus: SocketAddr| {
        bus != own && bus.ip() == own.ip() && Path::new(&settings.dir).join(saved::file_name(bus.port())).exists()
    };
    let mut live = status.members.iter().filter(|member| !member.state.is_gone());
    live.find(|member| is_here(member.addrs.bus)).map(|member| member.name.clone())
}

/// Writes the snapshot and the `.run` file of a stopped node, for its next start.
///
/// # Errors
/// The reason why its keys could not be saved.
pub fn save_at_shutdown(node: &Node) -> Result<(), String> {
    let settings = node.settings.load();
    let snapshots = &node.snapshots;
    let Some((cluster, me, _)) = node.cluster.control.membership() else { return Ok(()) };
    if snapshots.is_restarting() || node.cluster.control.winner().is_some() {
        return Ok(());
    }

    let (saves, parting, is_saved) = {
        let _idle = snapshots.lock_snapshot_file();
        let mut state = snapshots.state();
        // Skip the final save only if SHUTDOWN has just saved. An unchanged `key_change_count` alone is not enough,
        // because it does not count changes of function libraries.
        let is_recent = state.saves_at_end == Some(true)
            && state
                .saved_at
                .is_some_and(|time| clock::unix_time() < time + SAVE_POINT_CHECK_INTERVAL.as_millis() as u64);
        (state.saves_at_end, state.parting.take(), is_recent && state.saved_changes == node.key_change_count())
    };

    let is_alone = !node.cluster.routing.is_clustered();
    let has_dump = is_alone && saves.unwrap_or(!settings.snapshots.points.is_empty());
    let is_cut_off = matches!(&parting, Some(ClusterExit::Stopped(stopped)) if stopped.is_minority);
    let alone = || ClusterExit::Stopped(Stopped { members: Vec::from_iter(me), ..Stopped::default() });

    let (stayed, saved) = match parting.or(is_alone.then(alone)) {
        None => return Ok(()),
        Some(ClusterExit::Left(stayed)) => (stayed, Ok(())),
        Some(_) if has_dump => (Vec::new(), if is_saved { Ok(()) } else { save_dump(node, true) }),
        Some(ClusterExit::Stopped(stopped)) => {
            let _alone = snapshots.lock_snapshot_file();
            let path = files::stop_snapshot_path(&settings).filter(|_| me.is_some() && saves != Some(false));
            if let (None, keys @ 1..) = (&path, node.count_keys().owned) {
                tracing::info!(
                    keys,
                    "the keys are not saved: that needs --dir, and neither NOSAVE nor an empty 'save'"
                );
            }

            let saved = path.map_or(Ok(()), |path| {
                save(node, &path, Some(&shutdown_snapshot_header(node, cluster, &stopped)), true)
            });
            (stopped.members, saved)
        }
    };

    let _alone = snapshots.lock_run_file();
    // If another node with the same `dir` and port has written the `.run` file, delete the snapshot: the two nodes use
    // the same file names. Check only now, because that node may have started during the save.
    let known = [me, snapshots.state().run_at_start].map(|run| run.map(|run| run.generation));
    if me.and(LastRun::read_recorded_run(&settings)).is_some_and(|run| !known.contains(&Some(run.generation))) {
        tracing::warn!(
            "no snapshot of this stop is kept: another node has the same dir and port; give each its own dir"
        );
        return saved.and(
            files::remove_stop_snapshot(&settings).map_err(|error| format!("cannot delete the snapshot: {error}")),
        );
    }

    let last = me.map(|run| LastRun { cluster, run, is_cut_off, ended: Some((clock::unix_time(), stayed)) });
    if let Some(Err(failure)) = last.map(|last| last.write(&settings)) {
        tracing::warn!("{failure}");
    }
    saved
}

/// Builds the header of a shutdown snapshot. It lists a slot that this node replicates only if the replica has applied
/// every write that the owner made before it stopped.
fn shutdown_snapshot_header(node: &Node, cluster: ClusterId, stopped: &Stopped) -> SnapshotHeader {
    let store = &node.store;
    let owned = SlotBits::from_predicate(|slot| {
        store.with_slot_control(slot, |control| {
            matches!(control.role(), Role::Owner | Role::Parked) && !control.is_sealed()
        })
    });

    let is_in_sync = |slot| {
        store.with_slot_control(slot, |it| {
            it.role() == Role::Replica && Some(&it.position()) == stopped.positions.get(&slot)
        })
    };
    let held = SlotBits::from_predicate(|slot| owned.contains(slot) || is_in_sync(slot));

    let members = stopped.members.clone();
    let absent = stopped.absent.clone();
    SnapshotHeader { cluster, saved_at: clock::unix_time(), is_of_stop: true, members, absent, held, owned }
}

/// The temporary file of a save. Its name contains the port, because nodes may share a `dir`.
fn temporary_path(settings: &Settings) -> PathBuf {
    let port = settings.main_addrs().first().map_or(0, |addr| addr.port());
    Path::new(&settings.dir).join(format!("{}.{port}.tmp", settings.snapshots.file_name))
}

/// Writes a snapshot to `path`. `is_last`: this is the final save of a stopped node. A shutdown aborts any other save.
fn save(node: &Node, path: &Path, header: Option<&SnapshotHeader>, is_last: bool) -> Result<(), String> {
    let temporary = temporary_path(&node.settings.load());
    let began = Instant::now();
    let saved = disk::replace_atomically(path, &temporary, |file| write(node, file, header, is_last));
    let keys = saved.map_err(|error| format!("cannot save {}: {error}", path.display()))?;
    tracing::info!(keys, took_ms = began.elapsed().as_millis() as u64, "{} is saved", path.display());
    Ok(())
}

/// Writes the snapshot's content. Returns the number of keys.
fn write(node: &Node, file: &dyn WritableFile, header: Option<&SnapshotHeader>, is_last: bool) -> io::Result<u64> {
    let format = node.settings.load().as_redis.as_ref().map_or(Format::Valkey, |redis| redis.format);
    let mut snapshot = node
        .keyspace()
        .begin_snapshot(format, node.memory.buffer_len_max(), |slot| header.is_none_or(|it| it.held.contains(slot)));
    {
        let state = &mut *node.snapshots.state();
        state.fixed = state.begun;
    }

    let mut writer = Writer::begin(file, snapshot.has_field_deadlines.then_some(format))?;
    let mut records = RecordBuffer::default();
    let mut ahead = RecordBuffer::default();
    records.push_aux("redis-ver", REDIS_VERSION.as_bytes());
    records.push_aux("ctime", clock::unix_time().as_secs().to_string().as_bytes());
    if let Some(header) = header {
        records.push_aux(HEADER_AUX_FIELD, &serde_json::to_vec(header)?);
    }

    node.scripts.libraries.all().libraries().for_each(|library| records.push_library(&library.text));
    snapshot
        .sizes
        .iter()
        .enumerate()
        .filter(|(_, keys)| **keys > 0)
        .for_each(|(db, keys)| records.push_db_size(db, *keys));

    let total = snapshot.sizes.iter().sum::<usize>() as u64;
    node.snapshots.expect_keys(total);

    let mut unsynced = 0;
    let mut logged_at = Instant::now();
    let mut has_more = true;
    while has_more {
        let began = Instant::now();
        while has_more && records.bytes_len() < WRITE_LEN {
            has_more = snapshot.step(&mut records).map_err(io::Error::other)?;
        }

        if !is_last && node.shutdown.is_cancelled() {
            return Err(io::Error::other("the node is shutting down"));
        }

        snapshot.take_saved_old_values(&mut ahead);
        unsynced += records.bytes_len() + ahead.bytes_len();
        writer.write(&mut records)?;
        writer.write(&mut std::mem::take(&mut ahead))?;

        node.memory.publish_thread_usage();
        node.snapshots.note_keys_saved(writer.key_count());
        if !is_last {
            std::thread::sleep(quota::rest_after(began.elapsed(), Priority::Required));
        }

        if unsynced >= BYTES_PER_FSYNC {
            unsynced = 0;
            file.sync()?;
        }
        if logged_at.elapsed() >= LOG_INTERVAL {
            logged_at = Instant::now();
            tracing::info!("saving: {} of {total} keys", writer.key_count());
        }
    }

    let keys = writer.key_count();
    writer.finish().map(|_| keys)
}

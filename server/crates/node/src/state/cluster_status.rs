//! The cluster's status, completed with the node's own figures.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_peers::{catalog::Catalog, status};
use rondache_status::{ClusterStatus, HitsAndMisses, KeysByDatabase, MemberState, problems::problem};
use rondache_store::{DATABASES, SHARDS, databases::DbSize};

use super::{Node, shield_hints};

/// How long the count of keys waits for shards that commands have locked.
const COUNT_LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// The number of keys on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Keys in slots that the node owns.
    pub owned: u64,
    /// Keys in slots that the node replicates.
    pub copied: u64,
    /// The keys in `owned`, by database.
    pub by_database: KeysByDatabase,
}

impl Node {
    /// The cluster's status as this node knows it.
    pub fn cluster_status(&self) -> Arc<ClusterStatus> {
        status::with_current_owners(self.cluster.status(&self.settings.load()), &self.cluster.routing)
    }

    /// The cluster's status, with this node's current reads, memory, problems and hints. `keys` is the number of keys
    /// in slots that it owns.
    pub fn cluster_status_with_own_stats(&self, keys: u64) -> ClusterStatus {
        let mut status = ClusterStatus::clone(&self.cluster_status());
        let present = self.cluster.standalone_status(&self.settings.load());
        status.problems = present.problems;
        status.growth = present.growth;
        status.evicts = self.memory.evicts();

        status.hints.extend(self.settings.load().shield.iter().flat_map(shield_hints::of_rule));
        if self.store.has_evicted_non_cache_data() && self.settings.load().keep.is_empty() {
            status.hints.push(problem(
                "strings or hashes without a TTL have been evicted".to_owned(),
                "if they are jobs or sessions, name their databases or prefixes in the setting 'keep'",
            ));
        }
        if self.store.sampler().has_java_keys() {
            status.hints.push(problem(
                "some keys are named by serialised Java objects, as RedisTemplate does by default. They have no readable \
                 prefix, so the forecast finds no family for them, and rules, 'keep' and INVALIDATE miss them"
                    .to_owned(),
                "use string keys: StringRedisTemplate, or setKeySerializer(RedisSerializer.string()). The application then \
                 no longer finds its present keys: expect their loads, and move sessions and other data first",
            ));
        }

        let myself = usize::from(status.myself);
        let is_leaving = self.cluster.control.is_leaving();
        if let Some(me) = status.members.get_mut(myself) {
            me.keys = Some(keys);
            me.reads = Some(self.hits_and_misses());
            me.memory_bytes = Some(self.memory.used_bytes());
            me.memory_bytes_max = Some(self.settings.load().maxmemory_bytes);
            me.saved_bytes = Some(self.store.savings().saved_bytes());
            if is_leaving {
                me.state = MemberState::Leaving;
            }
        }
        status
    }

    /// This node's lookups of keys.
    pub fn hits_and_misses(&self) -> HitsAndMisses {
        HitsAndMisses {
            hits: self.stats.sum(|worker| worker.hits.get()),
            misses: self.stats.sum(|worker| worker.misses.get()),
        }
    }

    /// The number of keys on this node, in all databases. Locks one shard after the other, so the caller must not have
    /// locked any. If a long command has locked a shard, returns the previous counts.
    pub fn count_keys(&self) -> KeyCounts {
        let counted = self.try_count_keys();
        let mut known = self.key_counts.lock();
        *known = counted.unwrap_or(*known);
        *known
    }

    fn try_count_keys(&self) -> Option<KeyCounts> {
        let deadline = Instant::now() + COUNT_LOCK_TIMEOUT;
        let mut sizes = [DbSize::default(); DATABASES];
        let mut all = 0;
        for shard in 0..SHARDS {
            let shard = self.store.lock_until(shard, deadline)?;
            for (at, db) in (0..shard.db_count()).filter_map(|at| Some((at, shard.db(at)?))) {
                sizes[at].add(db, shard.served_slots());
                all += db.table.len() as u64;
            }
        }
        let owned = sizes.iter().map(|size| size.keys as u64).sum();
        Some(KeyCounts { owned, copied: all - owned, by_database: sizes.map(DbSize::key_counts) })
    }

    /// Whether the node should get requests: it has the catalog and its share of the data, may write, and is not
    /// stalled, loading or about to stop.
    pub fn is_ready(&self) -> bool {
        !self.shutdown.is_cancelled()
            && self.progress.stall_duration().is_none()
            && !self.is_withdrawn()
            && !self.cluster.control.is_leaving()
            && self.cluster.may_write()
            && self.cluster.catalog.read(Catalog::is_initialized)
            && !self.snapshots.is_loading()
            // During `restore-wait` a node counts as ready: an orchestrator may start the remaining members
            // only once this node is ready.
            && (self.snapshots.awaits_members() || self.cluster.status.latest().is_none_or(|status| status.is_warm))
    }
}

//! May this node serve the data that it has? One pure function decides that: [`judge_freshness`].
//!
//! A node that runs without interruption sees its slots' rows change, and needs no proof. During a *gap* (a freeze or a
//! restart), other nodes may have served its slots, and their clients may have deleted keys.
//!
//! ```text
//! a freeze ──── the rows of the members ──────┐            ┌─► Serve
//! a stop ────── which members have parked ────┼─► judge ───┼─► Wait:  requests wait, and the caller asks again
//! a restart ─── the files of the members ─────┘            └─► Flush: the data is dropped, and the loss is reported
//! ```
//!
//! A node that was only cut off is not checked here: unlike a frozen node, it cannot know which side is behind.

use rondache_protocol::bus::identity::{ClusterId, Identity};

use crate::{
    member::Standing,
    ownership::{Context, PartitionPolicy},
    restart::{Offer, SnapshotHeader},
    table::Row,
};

/// The decision about a node's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node may serve the data.
    Serve(FreshnessProof),
    /// It is not known yet whether the data is current. Requests wait for more replies from the members.
    Wait,
    /// The node must not serve the data. Only a whole database in memory is kept: it may hold job queues, which cannot
    /// be reloaded from the origin.
    Flush(StalenessReason),
}

/// Why data may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreshnessProof {
    /// The members have shown that the node is still the owner, or a replica in sync.
    InSync,
    /// No other node can have executed writes.
    Alone,
    /// The node has compared its changes with those of a live owner.
    Admitted,
    /// The snapshot is of a planned stop, and no member is known to have served since.
    Restored,
    /// The operator accepts possibly outdated data, by providing a `dump.rdb` or by setting `save`.
    Configured,
}

/// Why data may be outdated. The text completes a message to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts describe the variants")]
pub enum StalenessReason {
    #[error("a node has served clients since")]
    ServedSince,
    #[error("another member may have served its slots")]
    NoWitness,
    #[error("the cluster serves already")]
    NotVacant,
    #[error("its age is more than restore-max-age")]
    TooOld,
    #[error("another snapshot in the same folder is newer")]
    NewerFile,
    #[error("it belongs to another cluster, or the .cluster file beside it is missing")]
    OtherCluster,
    #[error("a member of a cluster loads it only if it has written it as a member, and 'save' is set")]
    NotConfigured,
}

/// Where a node's data comes from, and the facts that show whether it is current.
#[derive(Clone, Copy)]
pub enum FreshnessEvidence<'a> {
    /// A slot's data was in memory while the node was frozen.
    Thawed {
        /// The members, and which of them have replied since the freeze.
        context: &'a Context<'a>,
        /// The newest slot table row that this node knows for the slot.
        row: &'a Row,
        /// For the row's owner: whether it knows no other node that claims the slot. For a replica: whether it has all
        /// keys, and has seen no claim that outranks its owner's.
        is_in_sync: bool,
        /// Whether the node has reconciled its data with another live owner of the slot since the freeze, by comparing
        /// their change lists. If so, the data is current.
        is_admitted: bool,
        /// Whether the slot may keep waiting for a silent member, which may still be frozen.
        may_wait: bool,
    },
    /// The whole cluster stops, and the data is about to be saved.
    Stopping {
        /// Whether every live member has stopped serving.
        have_all_parked: bool,
        /// Whether the node has no quorum, and a member that seems dead may just be frozen or unreachable.
        is_cut_off: bool,
        /// Whether some of the node's data may be old: it has not checked all its slots since a freeze.
        awaits_proof: bool,
    },
    /// The data is in a file, or was loaded from one.
    Saved {
        /// The file.
        file: &'a SnapshotFile,
        /// The node's cluster.
        cluster: Option<ClusterId>,
        /// The members' reports of their last runs.
        offers: &'a [&'a Offer],
        /// Whether some slot has no owner yet.
        is_vacant: bool,
        /// Whether this node still waits for a member's report of its last run (its `Offer`).
        awaits_members: bool,
    },
}

/// A snapshot, as a node has found it at its start.
#[derive(Clone, Debug, Default)]
pub struct SnapshotFile {
    /// `None`: the snapshot is the `dump.rdb` of a single node, or of another program.
    pub header: Option<SnapshotHeader>,
    /// Whether the snapshot was older than `restore-max-age`.
    pub is_too_old: bool,
    /// Whether the snapshot's folder has a later snapshot of the same keys.
    pub has_successor: bool,
    /// Whether the node has neither seeds nor former members.
    pub is_node_alone: bool,
    /// Whether `save` is set.
    pub has_save_points: bool,
}

/// Which members have replied since this node's last freeze. Their rows show whether its slots were taken over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Witnesses {
    /// The other members that were alive before the freeze. Members that joined later may not know of a takeover that
    /// happened during the freeze.
    pub known_before: Vec<Identity>,
    /// The members that see this node alive again, and have sent it their rows.
    pub answered: Vec<Identity>,
    /// The members that were frozen at the same time, and so may have missed a takeover as well.
    pub also_frozen: Vec<Identity>,
    /// Whether the wait for the silent members has run out.
    pub is_overdue: bool,
}

impl Witnesses {
    /// Whether one of the other live members may still answer.
    pub fn has_pending_answers(&self, others: &[Identity]) -> bool {
        !self.is_overdue && others.iter().any(|node| !self.answered.contains(node))
    }
}

/// Decides whether a node may serve its data. Reads no clock and does no I/O.
pub fn judge_freshness(facts: FreshnessEvidence<'_>) -> Verdict {
    use Verdict::{Flush, Serve, Wait};
    match facts {
        FreshnessEvidence::Thawed { is_admitted: true, .. } => Serve(FreshnessProof::Admitted),
        FreshnessEvidence::Thawed { context, row, is_in_sync, may_wait, .. } => {
            let Witnesses { known_before, answered, also_frozen, .. } = context.witnesses;
            let has_answered = |node: &Identity| answered.contains(node);
            let has_quorum = answered.len() + 1 >= context.quorum;

            // Another node may have taken the slot over while this node was frozen. A failover needs no quorum, so
            // perhaps only the slot's holders (the nodes in its row) know of it. The replies rule that out if they
            // come from the owner, from all other holders, or from a quorum with another holder in it. Any quorum
            // will do if all other holders have ended.
            let holders = || row.holders().filter(|node| known_before.contains(node));
            let has_ended = |node| !matches!((context.standing)(node), Standing::Alive | Standing::Missing);
            let does_quorum_know = has_quorum && (holders().any(has_answered) || holders().all(has_ended));
            let are_enough = has_answered(&row.owner) || holders().all(has_answered) || does_quorum_know;

            let writes_need_quorum = context.policy == PartitionPolicy::Majority;
            let is_irreplaceable = row.owner == context.me && writes_need_quorum && known_before.len() < context.quorum;

            // A member that was frozen at the same time may have missed the same writes. So require a reply from a
            // member that was not frozen, unless the silent members were too few to write. Even under `majority` a
            // holder needs only its `write-acks`: it declares the frozen members dead one by one, and writes meanwhile.
            let witnesses = || known_before.iter().filter(|node| has_answered(node));
            let silent = known_before.len() - witnesses().count();
            let is_holder_silent = !holders().all(has_answered);
            let needed_to_write = match context.policy {
                PartitionPolicy::Available => 1,
                PartitionPolicy::Majority if is_holder_silent => context.quorum.min(1 + context.write_acks),
                PartitionPolicy::Majority => context.quorum,
            };
            let is_gap_covered = witnesses().any(|node| silent < needed_to_write || !also_frozen.contains(node));

            let is_late = |node| !has_answered(node) && !has_ended(node);
            let expects_late_thaw = may_wait && !also_frozen.is_empty() && known_before.iter().any(is_late);
            let may_learn_more = !(has_quorum && are_enough) || holders().any(is_late);

            match is_in_sync {
                _ if context.witnesses.has_pending_answers(context.others) => Wait,
                false => Flush(StalenessReason::ServedSince),
                true if known_before.is_empty() || is_irreplaceable => Serve(FreshnessProof::Alone),
                true if are_enough && is_gap_covered => Serve(FreshnessProof::InSync),
                true if writes_need_quorum && may_learn_more || expects_late_thaw => Wait,
                true => Flush(StalenessReason::NoWitness),
            }
        }
        FreshnessEvidence::Stopping { have_all_parked: true, is_cut_off: false, awaits_proof: false } => {
            Serve(FreshnessProof::Alone)
        }
        FreshnessEvidence::Stopping { .. } => Flush(StalenessReason::NoWitness),
        FreshnessEvidence::Saved { file, cluster, offers, is_vacant, awaits_members } => {
            let proof = match &file.header {
                _ if file.has_successor => Err(StalenessReason::NewerFile),
                None if file.is_node_alone => Ok(FreshnessProof::Configured),
                Some(header) if Some(header.cluster) != cluster => Err(StalenessReason::OtherCluster),
                Some(header) if header.is_of_stop && !file.is_too_old => {
                    let is_outdated = header.is_outdated_by(offers, awaits_members);
                    if is_outdated { Err(StalenessReason::ServedSince) } else { Ok(FreshnessProof::Restored) }
                }
                Some(_) if file.has_save_points && !file.is_node_alone => Ok(FreshnessProof::Configured),
                Some(header) if header.is_of_stop => Err(StalenessReason::TooOld),
                Some(_) | None => Err(StalenessReason::NotConfigured),
            };

            match proof {
                Err(doubt) => Flush(doubt),
                Ok(_) if !is_vacant => Flush(StalenessReason::NotVacant),
                Ok(_) if awaits_members => Wait,
                Ok(proof) => Serve(proof),
            }
        }
    }
}

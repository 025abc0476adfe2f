//! The part of a placement that depends on memory. It applies only if all members have a `maxmemory`.
//!
//! 1. A member's weight follows its `maxmemory`, unless an operator has set it.
//! 2. Large whole databases are placed by their bytes, because the rest of the placement only counts slots, whatever
//!    their size. A database stays with its holders unless it leaves less than a quarter of a holder free, and another
//!    member has clearly more room.
//! 3. A member's weight is reduced by the share of its memory that these databases take.

use std::{cmp::Reverse, collections::BTreeMap};

pub use rondache_common::WEIGHT_MAX;
use rondache_protocol::bus::identity::Identity;

use crate::member::{MemberInfo, WEIGHT_ONE};

fn can_hold_slots(member: &MemberInfo) -> bool {
    member.weight > 0 && !member.is_leaving
}

fn all_have_maxmemory(members: &[&MemberInfo]) -> bool {
    members.iter().all(|member| !can_hold_slots(member) || member.capacity.bytes > 0)
}

/// Returns `weight` × `part` ÷ `all`, at most `WEIGHT_MAX`. A weight above 0 is never rounded down to 0.
fn scale_weight(weight: u32, part: u64, all: u64) -> u32 {
    let scaled = u128::from(weight) * u128::from(part) / u128::from(all.max(1));
    scaled.clamp(u128::from(weight.min(1)), u128::from(WEIGHT_MAX)) as u32
}

/// The weight of each of the live members. Weights that are derived from `maxmemory` average 1.
pub fn effective_weights(members: &[&MemberInfo]) -> Vec<u32> {
    let are_limited = all_have_maxmemory(members);
    let follows = |member: &MemberInfo| are_limited && can_hold_slots(member) && member.capacity.sets_weight;
    let limits = members.iter().filter(|member| follows(member)).map(|member| u128::from(member.capacity.bytes));
    let mean = (limits.clone().sum::<u128>() / limits.count().max(1) as u128) as u64;
    let weight = |member: &&MemberInfo| match follows(member) {
        true => scale_weight(WEIGHT_ONE, member.capacity.bytes, mean),
        false => member.weight,
    };
    members.iter().map(weight).collect()
}

/// The holders of the large whole databases, and the weights that result for all other slots.
#[derive(Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// Each member's weight for placing the slots that hold no large whole database.
    pub weights: Vec<u32>,
    /// The slot of each large whole database, with its owner and then its replicas.
    pub whole_databases: Vec<(u16, Vec<Identity>)>,
}

/// Places the large whole databases, and reduces their holders' weights by the memory that they take. `holders` returns
/// a slot's present owner and replicas.
pub(crate) fn plan_by_memory(
    members: &[&MemberInfo],
    holders: impl Fn(u16) -> Vec<Identity>,
    replicas: usize,
) -> MemoryPlan {
    let able: Vec<usize> = (0..members.len()).filter(|at| can_hold_slots(members[*at])).collect();
    let count = able.len().min(replicas + 1);
    let databases =
        if all_have_maxmemory(members) && count > 0 { whole_databases_largest_first(members) } else { Vec::new() };
    let mut free: Vec<u64> = members.iter().map(|member| member.capacity.bytes).collect();

    // First reserve memory for the databases that stay, so that a moving database does not displace them.
    let mut chosen: Vec<Vec<usize>> = Vec::new();
    for &(slot, bytes) in &databases {
        let held = holders(slot);
        let held: Vec<usize> =
            held.iter().filter_map(|node| able.iter().copied().find(|at| members[*at].identity == *node)).collect();
        let free_max = able.iter().filter(|at| !held.contains(at)).map(|at| free[*at]).max().unwrap_or(0);
        let stays =
            |at: &usize| free[*at] >= bytes + members[*at].capacity.bytes / 4 || free_max <= free[*at] + bytes / 4;
        let kept: Vec<usize> = held.into_iter().filter(stays).take(count).collect();
        kept.iter().for_each(|at| free[*at] = free[*at].saturating_sub(bytes));
        chosen.push(kept);
    }

    for (&(slot, bytes), chosen) in databases.iter().zip(&mut chosen) {
        let held = holders(slot);
        while chosen.len() < count {
            let rank = |at: &usize| {
                let member = members[*at];
                let fits = free[*at] >= bytes;
                let is_new_zone = member.zone.is_empty() || chosen.iter().all(|at| members[*at].zone != member.zone);
                (fits, is_new_zone, free[*at], held.contains(&member.identity))
            };
            let Some(best) = able.iter().copied().filter(|at| !chosen.contains(at)).max_by_key(rank) else { break };
            free[best] = free[best].saturating_sub(bytes);
            chosen.push(best);
        }
    }

    let reduced = |(at, weight): (usize, u32)| match members[at].capacity.bytes {
        0 => weight,
        bytes => scale_weight(weight, free[at], bytes),
    };
    let identities = |chosen: Vec<usize>| chosen.into_iter().map(|at| members[at].identity).collect();
    MemoryPlan {
        weights: effective_weights(members).into_iter().enumerate().map(reduced).collect(),
        whole_databases: databases.iter().map(|(slot, _)| *slot).zip(chosen.into_iter().map(identities)).collect(),
    }
}

/// The slots and sizes of the whole databases, largest first. Uses the largest reported size, because a replica that is
/// being filled reports too little.
fn whole_databases_largest_first(members: &[&MemberInfo]) -> Vec<(u16, u64)> {
    let mut sizes = BTreeMap::new();
    for &(slot, bytes) in members.iter().flat_map(|member| &member.capacity.whole_databases) {
        let size = sizes.entry(slot).or_insert(0);
        *size = bytes.max(*size);
    }
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{member::MemberMemory, simulation::info};

    fn member(id: u128, bytes: u64, whole_databases: &[(u16, u64)]) -> MemberInfo {
        let capacity = MemberMemory { bytes, sets_weight: true, whole_databases: whole_databases.to_vec() };
        MemberInfo { capacity, ..info(id, 1) }
    }

    #[test]
    fn weights_follow_maxmemory_if_all_members_have_one() {
        let large = member(1, 300, &[]);
        let small = member(2, 30, &[]);
        assert_eq!(effective_weights(&[&large, &large, &small]), [142, 142, 14]);
        assert_eq!(effective_weights(&[&large, &small, &member(3, 0, &[])]), [100; 3]);
        let mut set = MemberInfo { weight: 200, ..member(3, 5000, &[]) };
        set.capacity.sets_weight = false;
        assert_eq!(effective_weights(&[&large, &large, &set]), [100, 100, 200]);
    }

    #[test]
    fn holder_of_a_large_database_keeps_it_and_gets_fewer_other_slots() {
        let full = member(1, 100, &[(8, 90)]);
        let empty = member(2, 100, &[]);
        let division = plan_by_memory(&[&full, &empty], |_| vec![full.identity], 0);
        assert_eq!(division, MemoryPlan { weights: vec![10, 100], whole_databases: vec![(8, vec![full.identity])] });
    }

    #[test]
    fn smaller_of_two_databases_that_nearly_fill_a_member_moves_to_the_emptiest_member() {
        let members = [member(1, 100, &[(8, 35), (9, 50)]), member(2, 50, &[]), member(3, 100, &[])];
        let division = plan_by_memory(&members.each_ref(), |_| vec![members[0].identity], 0);
        assert_eq!(division.whole_databases, [(9, vec![members[0].identity]), (8, vec![members[2].identity])]);
    }

    #[test]
    fn replica_of_a_leaving_owner_becomes_the_owner() {
        let leaving = MemberInfo { is_leaving: true, ..member(1, 100, &[(8, 60)]) };
        let members = [leaving, member(2, 100, &[(8, 60)]), member(3, 30, &[]), member(4, 100, &[])];
        let division = plan_by_memory(&members.each_ref(), |_| vec![members[0].identity, members[1].identity], 1);
        assert_eq!(division.whole_databases, [(8, vec![members[1].identity, members[3].identity])]);
    }
}

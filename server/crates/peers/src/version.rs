//! The cluster version: which messages, effects, shared settings and files the members may use.
//!
//! Each release speaks a range of versions. The cluster has one, in its catalog, and every member's range contains it. It
//! rises when all members have been there and able to speak a higher one for `upgrade-delay`. Until then
//! a member uses nothing of the higher version, so any of them can go back to the release before.
//!
//! A version for each connection would not be enough: a new node could still write a file, or store the result of an
//! effect, that the release before cannot read.

use rondache_cluster::member::View;
use rondache_protocol::{bus::identity::Identity, time::BootTime};

/// The version of a cluster whose catalog names none.
pub const FIRST_VERSION: u16 = 3;

/// Checks that a binary which supports the cluster versions `min` to `max` can be a member of a cluster at `version`.
///
/// # Errors
/// `version` is outside the range. The text includes the remedy.
pub fn check_compatible(version: u16, (min, max): (u16, u16)) -> Result<(), String> {
    let (age, remedy) = match version {
        _ if version > max => ("old", "that cannot be undone, so start the release that the other members run"),
        _ if version < min => ("new", "first upgrade all members to a release in between, and let the version rise"),
        _ => return Ok(()),
    };
    Err(format!(
        "this binary is too {age}: it speaks the cluster versions {min} to {max}, and the cluster has version {version}; {remedy}"
    ))
}

/// The highest version that at least half of the live members support.
///
/// A restarted node may have a higher cluster version in its files than the cluster has now. It raises the cluster to
/// that version only if the version is within this limit. Members that do not support the raised version exit. So
/// without the limit, a node that upgraded alone could shut down most of the cluster.
pub(super) fn highest_version_supported_by_half(view: &View) -> u16 {
    let mut versions = Vec::from_iter(view.live().map(|member| member.info.protocol.1));
    versions.sort_unstable();
    versions.get(versions.len() / 2).copied().unwrap_or(FIRST_VERSION)
}

/// [`UpgradeTimer::due_version`] is called every second. After a longer gap the node was frozen, and its view may be
/// out of date.
const FREEZE_DETECTION_GAP_MS: u64 = 5_000;

/// Decides when the version rises.
#[derive(Debug, Default)]
pub(super) struct UpgradeTimer {
    /// The members at the last check, if all were alive and supported a higher version.
    members: Vec<Identity>,
    /// The time of the last check. `since`: since when all `members` have been alive without interruption.
    checked_at: BootTime,
    since: BootTime,
}

impl UpgradeTimer {
    /// Returns the version to which the cluster must rise now, if any: one that all members have supported for
    /// `delay_ms` (the setting `upgrade-delay`).
    ///
    /// The delay restarts whenever a member is down, because that member may be rolling back to the previous release.
    pub(super) fn due_version(
        &mut self,
        version: u16,
        view: &View,
        delay_ms: Option<u64>,
        now: BootTime,
    ) -> Option<u16> {
        let before = std::mem::take(&mut self.members);
        let common = view.live().map(|member| member.info.protocol.1).min().filter(|common| *common > version)?;
        if view.quorum_population() > view.live().count() || view.live().any(|member| member.info.is_leaving) {
            return None;
        }
        let have_stayed = !before.is_empty() && before.iter().all(|member| view.is_alive(member));
        if !have_stayed || now - self.checked_at > FREEZE_DETECTION_GAP_MS {
            self.since = now;
        }
        self.members = view.live().map(|member| member.info.identity).collect();
        self.checked_at = now;
        (now - self.since >= delay_ms?).then_some(common)
    }
}

#[cfg(test)]
mod tests {
    use rondache_cluster::{
        member::{Health, Member, MemberInfo},
        simulation::info,
    };

    use super::*;

    /// A member's id, the highest version that it speaks, and its health.
    type Members<'a> = &'a [(u128, u16, Health)];

    const UPGRADED_MEMBERS: Members<'_> = &[(1, 2, Health::Alive), (2, 2, Health::Alive), (3, 3, Health::Alive)];

    fn view(members: Members<'_>) -> View {
        let member = |(id, max, health): &(u128, u16, Health)| {
            let info = MemberInfo { protocol: (1, *max), ..info(*id, 1) };
            (info.identity.id, Member { info, health: *health })
        };
        View { version: 1, members: members.iter().map(member).collect() }
    }

    #[test]
    fn one_new_member_outweighs_one_old_member_but_not_two() {
        let members = [(1, 2, Health::Alive), (2, 1, Health::Alive), (3, 1, Health::Alive)];
        assert_eq!([2, 3].map(|len| highest_version_supported_by_half(&view(&members[..len]))), [2, 1]);
    }

    /// Returns the first of the given seconds at which the cluster version rises from 1 to 2, with an `upgrade-delay`
    /// of 10 s.
    fn second_of_version_upgrade(
        seconds: impl Iterator<Item = u64>,
        members_at: impl Fn(u64) -> Members<'static>,
    ) -> Option<u64> {
        let mut rise = UpgradeTimer::default();
        let mut held = UpgradeTimer::default();
        seconds.into_iter().find(|second| {
            let view = view(members_at(*second));
            assert_eq!(held.due_version(1, &view, None, BootTime::from_ms(second * 1000)), None);
            rise.due_version(1, &view, Some(10_000), BootTime::from_ms(second * 1000)) == Some(2)
        })
    }

    #[test]
    fn version_rises_only_after_all_members_have_spoken_it_for_the_whole_delay() {
        assert_eq!(second_of_version_upgrade(0..100, |_| UPGRADED_MEMBERS), Some(10));

        let old: Members<'_> = &[(1, 2, Health::Alive), (2, 2, Health::Alive), (3, 1, Health::Alive)];
        let dead: Members<'_> = &[(1, 2, Health::Alive), (2, 2, Health::Alive), (3, 2, Health::Dead)];
        for members in [old, dead] {
            assert_eq!(
                second_of_version_upgrade(0..100, |second| if (9..30).contains(&second) {
                    members
                } else {
                    UPGRADED_MEMBERS
                }),
                Some(40)
            );
        }
    }

    #[test]
    fn delay_begins_anew_when_a_member_has_left_or_this_node_was_frozen() {
        assert_eq!(
            second_of_version_upgrade(0..100, |second| if second < 9 {
                UPGRADED_MEMBERS
            } else {
                &UPGRADED_MEMBERS[..2]
            }),
            Some(19)
        );
        assert_eq!(second_of_version_upgrade((0..9).chain(50..100), |_| UPGRADED_MEMBERS), Some(60));
    }

    #[test]
    fn program_outside_the_version_is_told_which_way() {
        assert_eq!([check_compatible(2, (2, 3)), check_compatible(3, (2, 3))], [Ok(()), Ok(())]);
        assert!(check_compatible(4, (2, 3)).is_err_and(|reason| reason.contains("too old")));
        assert!(check_compatible(1, (2, 3)).is_err_and(|reason| reason.contains("too new")));
    }
}

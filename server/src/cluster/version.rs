//! The cluster version: which messages, effects, shared settings and files the members may use.
//!
//! Each release speaks a range of versions. The cluster has one, in its catalog, and every member's range contains it. It
//! rises when all members have been able to speak a higher one for `upgrade-delay`, and never falls. Until then a member
//! uses nothing of the higher version, so any of them can go back to the release before.

use rondache_cluster::member::{Standing, View};

/// The version of a cluster whose catalog names none.
pub(crate) const FIRST: u16 = 1;

/// Checks that a program with this range of versions can be a member.
///
/// # Errors
/// The reason why not, with the remedy.
pub(crate) fn check(version: u16, (min, max): (u16, u16)) -> Result<(), String> {
    let (age, remedy) = match version {
        _ if version > max => ("old", "that cannot be undone, so start the release that the other members run"),
        _ if version < min => ("new", "first upgrade all members to a release in between, and let the version rise"),
        _ => return Ok(()),
    };
    Err(format!(
        "this program is too {age}: it speaks the cluster versions {min} to {max}, and the cluster has version {version}; {remedy}"
    ))
}

/// Decides when the version rises.
#[derive(Debug, Default)]
pub(super) struct Rise {
    /// The highest version that all members speak, and since when.
    common: Option<(u16, u64)>,
}

impl Rise {
    /// The version to which the cluster has to rise now, if any. `delay_ms`: `upgrade-delay`. `now_ms` is monotonic.
    pub(super) fn due(&mut self, version: u16, view: &View, delay_ms: Option<u64>, now_ms: u64) -> Option<u16> {
        let members = || view.standings().filter(|(_, standing)| *standing != Standing::Gone);
        let common = members().map(|(member, _)| member.info.protocol.1).min()?;
        let since_ms = self.common.filter(|(known, _)| *known == common).map_or(now_ms, |(_, since_ms)| since_ms);
        self.common = Some((common, since_ms));
        // A member that is away, or about to be, may be on its way back to the release before.
        let are_all_there = members().all(|(member, standing)| standing == Standing::Alive && !member.info.is_leaving);
        (common > version && are_all_there && now_ms - since_ms >= delay_ms?).then_some(common)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_outside_the_version_is_told_which_way() {
        assert_eq!([check(2, (2, 3)), check(3, (2, 3))], [Ok(()), Ok(())]);
        assert!(check(4, (2, 3)).is_err_and(|reason| reason.contains("too old")));
        assert!(check(1, (2, 3)).is_err_and(|reason| reason.contains("too new")));
    }
}

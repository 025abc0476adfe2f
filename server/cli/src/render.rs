//! The cluster's status as text for the terminal.

use std::{collections::BTreeSet, fmt::Write as _};

use rondache_cluster::member::WEIGHT_ONE;
use rondache_config::sizes::human_size;
use rondache_node::peers::status::{ClusterStatus, MemberState, MemberStatus, Rebalancing};
use rondache_protocol::slot::SLOTS;

/// Characters of a bar.
const BAR_LEN: usize = 20;

/// The whole report.
#[must_use]
pub fn status(status: &ClusterStatus) -> String {
    if status.is_searching() {
        return "this node is not in a cluster yet; its log says what it has found at its seeds\n".to_owned();
    }
    let mut text = headline(status);
    text.push_str(&members(status));
    let dead = status.members.iter().filter(|member| member.state == MemberState::Dead);
    let waiting: u32 = dead.clone().map(|member| member.slots_owned).sum();
    text.extend(progress(&status.rebalancing).filter(|_| status.rebalancing.slots_left > waiting));
    let reads = || status.members.iter().filter_map(|member| member.reads);
    let (hits, misses) =
        reads().fold((0.0, 0.0), |(hits, misses), of| (hits + of.hits as f64, misses + of.misses as f64));
    // Writing to a String cannot fail.
    let _ = match hits + misses {
        0.0 => writeln!(text, "hit ratio: no reads yet"),
        all => writeln!(text, "hit ratio: {:.1} % of {all} reads since the nodes started", hits / all * 100.0),
    };
    let (version, highest) =
        (status.cluster_version, status.known_members().map(|(_, member)| member.cluster_version_max));
    let _ = match highest.min().filter(|common| *common > version) {
        _ if version == 0 => Ok(()),
        Some(common) => match status.upgrade_delay_ms {
            None => writeln!(text, "cluster version: {version}; 'upgrade-delay never' holds it below {common}"),
            Some(delay_ms) => writeln!(
                text,
                "cluster version: {version}; it rises to {common} when all members have been there for {} s \
                 (upgrade-delay), and then no node can go back",
                delay_ms / 1000
            ),
        },
        None => writeln!(text, "cluster version: {version}"),
    };
    let unserved = u32::from(SLOTS) - status.slots_served();
    if unserved > 0 {
        let _ = writeln!(text, "{unserved} of {SLOTS} slots have no live owner");
    }
    let takeovers = status.takeovers;
    if takeovers.firm + takeovers.provisional + takeovers.cold > 0 {
        let all = takeovers.firm + takeovers.provisional;
        let _ = writeln!(text, "failovers: this node has taken over {all} slots, {} of them empty", takeovers.cold);
    }
    if let saved @ 1.. = status.members.iter().filter_map(|member| member.saved_bytes).sum() {
        let used: u64 = status.members.iter().filter_map(|member| member.memory_bytes).sum();
        let factor = (used + saved) as f64 / used.max(1) as f64;
        let _ =
            writeln!(text, "compression: saves {}, so the memory holds {factor:.1} times as much", human_size(saved));
    }
    match status.headroom_bytes {
        Some(bytes) if bytes < 0 => {
            let _ = writeln!(text, "memory: short by {} if the largest node dies", human_size(bytes.unsigned_abs()));
        }
        Some(bytes) => {
            let _ = writeln!(text, "memory: {} to spare if the largest node dies", human_size(bytes.unsigned_abs()));
        }
        None => {}
    }
    if waiting > 0 {
        let _ = writeln!(text, "{waiting} slots wait for dead members");
    }
    if waiting > 0 || !status.has_majority {
        let names = Vec::from_iter(BTreeSet::from_iter(dead.map(|member| status.unique_name(member)))).join(" ");
        let _ = writeln!(text, "only if these have ended for good, and are not just cut off: rondache forget {names}");
    }
    text
}

fn headline(status: &ClusterStatus) -> String {
    let id = status.cluster_id.get(..8).map(|id| format!(" ({id})")).unwrap_or_default();
    let count = match status.known_members().count() {
        1 => "1 member".to_owned(),
        count => format!("{count} members"),
    };
    let quorum = if status.has_majority { "" } else { ", NO QUORUM" };
    let replicas = if status.replicas == 1 { "replica" } else { "replicas" };
    format!("cluster {}{id}: {count}{quorum}, {} {replicas} of each slot\n\n", status.cluster_name, status.replicas)
}

fn members(status: &ClusterStatus) -> String {
    let heads = [
        "", "MEMBER", "ADDRESS", "STATE", "WEIGHT", "ZONE", "SLOTS", "SHARE", "REPLICAS", "KEYS", "MEMORY", "LAG",
        "VERSION",
    ];
    columns(heads, status.known_members().map(|(place, member)| row(member, place == status.myself)))
}

/// A table, and an empty line.
pub(crate) fn columns<const LEN: usize>(heads: [&str; LEN], rows: impl Iterator<Item = [String; LEN]>) -> String {
    let rows = Vec::from_iter([heads.map(str::to_owned)].into_iter().chain(rows));
    // Columns that are empty in every row are left out.
    let is_shown = |column: usize| column == 0 || rows[1..].iter().any(|row| !row[column].is_empty());
    let shown: Vec<usize> = (0..rows[0].len()).filter(|column| is_shown(*column)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = shown.iter().map(|column| width(*column)).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: Vec<String> =
            shown.iter().zip(&widths).map(|(column, width)| format!("{:<width$}", row[*column])).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text.push('\n');
    text
}

fn row(member: &MemberStatus, is_me: bool) -> [String; 13] {
    let share = f64::from(member.slots_owned) / f64::from(SLOTS);
    let planned = if member.slots_planned == member.slots_owned {
        member.slots_owned.to_string()
    } else {
        format!("{} → {}", member.slots_owned, member.slots_planned)
    };
    let memory = member.memory_bytes.map(|used| match member.memory_bytes_max {
        Some(limit) if limit > 0 => format!("{} of {}", human_size(used), human_size(limit)),
        _ => human_size(used),
    });
    [
        if is_me { "*" } else { "" }.to_owned(),
        member.name.clone(),
        member.addrs.client.to_string(),
        member.state.name().to_owned(),
        (f64::from(member.weight) / f64::from(WEIGHT_ONE)).to_string(),
        member.zone.clone(),
        planned,
        format!("{} {:>5.1} %", bar(share), share * 100.0),
        member.slots_copied.to_string(),
        member.keys.map_or_else(String::new, |keys| keys.to_string()),
        memory.unwrap_or_default(),
        member.lag_ms.map_or_else(String::new, |ms| format!("{ms} ms")),
        member.release.clone(),
    ]
}

/// A progress bar that is filled up to `share`.
pub(crate) fn bar(share: f64) -> String {
    let full = (share.clamp(0.0, 1.0) * BAR_LEN as f64).round() as usize;
    format!("{}{}", "█".repeat(full), "░".repeat(BAR_LEN - full))
}

/// A line about slots that are being moved. `None` if there are none.
#[must_use]
pub(crate) fn progress(moving: &Rebalancing) -> Option<String> {
    if moving.slots_left == 0 {
        return None;
    }
    let share = moving.share_done();
    let left =
        moving.seconds_left().map_or_else(|| "time left unknown".to_owned(), |s| format!("{} left", duration(s)));
    Some(format!(
        "moving {}: {} {:.0} %, {} slots to go, {} right now, {}/s, {left}\n",
        human_size(moving.bytes_done + moving.bytes_left),
        bar(share),
        share * 100.0,
        moving.slots_left,
        moving.slots_moving,
        human_size(moving.bytes_per_s),
    ))
}

pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use rondache_node::peers::status::{Reads, three_nodes};

    use super::*;

    #[test]
    fn members_are_listed_in_columns_with_their_shares() {
        let text = status(&three_nodes());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "cluster test: 3 members, 0 replicas of each slot");
        assert_eq!(
            lines[2],
            "   MEMBER  ADDRESS         STATE   WEIGHT  SLOTS  SHARE                         REPLICAS  VERSION"
        );
        let row = "*  a       127.0.0.1:7001  active  1       5462   ███████░░░░░░░░░░░░░  33.3 %  5462      ";
        assert_eq!(lines[3], format!("{row}{}", env!("CARGO_PKG_VERSION")));
        assert!(!text.contains("moving") && !text.contains("NO QUORUM"), "{text}");
    }

    #[test]
    fn moving_slots_are_shown_with_progress_and_time() {
        let mut moving = three_nodes();
        moving.members[0].slots_planned = 4096;
        moving.rebalancing = Rebalancing {
            slots_left: 300,
            slots_moving: 4,
            slots_done: 100,
            bytes_done: 1 << 20,
            bytes_left: 3 << 20,
            bytes_per_s: 1 << 20,
        };
        let text = status(&moving);
        assert!(text.contains("5462 → 4096"), "{text}");
        assert!(
            text.contains("█████░░░░░░░░░░░░░░░ 25 %, 300 slots to go, 4 right now, 1.00M/s, 3 s left\n"),
            "{text}"
        );
    }

    #[test]
    fn hit_ratio_is_that_of_all_members() {
        let mut cluster = three_nodes();
        cluster.members[0].reads = Some(Reads { hits: 700, misses: 0 });
        cluster.members[2].reads = Some(Reads { hits: 225, misses: 75 });
        assert!(status(&cluster).contains("hit ratio: 92.5 % of 1000 reads"), "{}", status(&cluster));
    }

    #[test]
    fn problems_are_shown() {
        let mut trouble = three_nodes();
        trouble.has_majority = false;
        trouble.members[2].state = MemberState::Dead;
        trouble.headroom_bytes = Some(-1024);
        (trouble.takeovers.firm, trouble.takeovers.cold) = (5, 3);
        let text = status(&trouble);
        for line in
            ["NO QUORUM", "5460 of 16384 slots have no live owner", "5 slots, 3 of them empty", "short by 1.00K"]
        {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }

    #[test]
    fn times_are_rounded_to_their_unit() {
        assert_eq!([119, 120, 7200].map(duration), ["119 s", "2 min", "2 h"]);
    }
}

//! The cluster's status as text for the terminal.

use std::{array, collections::BTreeSet, fmt::Write as _, ops::Range};

use rondache_cluster::member::WEIGHT_ONE;
use rondache_config::sizes::human_size;
use rondache_protocol::slot::SLOTS;
use rondache_status::{ClusterStatus, MemberState, MemberStatus, Rebalancing, problems::AdvisedCommand};

use crate::{Target, client::ClientError};

/// Characters of a bar.
const BAR_LEN: usize = 20;
/// Characters of a line in a standard terminal.
const LINE_LEN_MAX: usize = 80;

/// The whole report.
pub fn status(status: &ClusterStatus, target: &Target) -> String {
    if status.is_searching_for_cluster() {
        return format!("{}\n", ClientError::NoCluster);
    }

    let mut text = headline(status);
    text.push_str(&member_tables(status));
    let dead = status.members.iter().filter(|member| member.state == MemberState::Dead);
    let waiting: u32 = dead.clone().map(|member| member.slots_owned).sum();
    text.extend(rebalancing_progress(&status.rebalancing).filter(|_| status.rebalancing.slots_left > waiting));

    let reads = || status.members.iter().filter_map(|member| member.reads);
    let (hits, misses) =
        reads().fold((0.0, 0.0), |(hits, misses), of| (hits + of.hits as f64, misses + of.misses as f64));
    // Writing to a String cannot fail.
    let _ = match hits + misses {
        0.0 => writeln!(text, "hit ratio: no reads yet"),
        all => writeln!(text, "hit ratio: {:.1} % of {all} reads since the nodes started", hits / all * 100.0),
    };

    let version = status.cluster_version;
    let highest = status.known_members().map(|(_, member)| member.cluster_version_max);
    let _ = match highest.min().filter(|common| *common > version) {
        _ if version == 0 => Ok(()),
        Some(common) => match status.upgrade_delay_ms {
            None => writeln!(text, "cluster version: {version}; 'upgrade-delay never' holds it below {common}"),
            Some(delay_ms) => writeln!(
                text,
                "cluster version: {version}; it rises to {common} when all members have been there for {} s\n  \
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
        let members = Vec::from_iter(BTreeSet::from_iter(dead.map(|member| status.unique_name(member))));
        if !members.is_empty() {
            text += "only if these have ended for good, and are not just cut off:\n";
            text += &target.advise(&AdvisedCommand::Forget { members, is_forced: !status.has_majority });
        }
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

/// Formats the members as two tables, because one would not fit into 80 columns.
fn member_tables(status: &ClusterStatus) -> String {
    let mark = |place| if place == status.myself { "*" } else { "" };
    let has_weights = status.known_members().any(|(_, member)| member.weight != WEIGHT_ONE);
    let identities = status.known_members().map(|(place, member)| identity_row(member, mark(place), has_weights));
    let contents = status.known_members().map(|(place, member)| usage_row(member, mark(place)));
    wrap_table(["", "MEMBER", "ADDRESS", "STATE", "ZONE", "WEIGHT", "SHARE", "VERSION"], identities)
        + &wrap_table(["", "MEMBER", "SLOTS", "REPLICAS", "KEYS", "MEMORY", "LAG"], contents)
}

/// Formats a table of members. Columns that do not fit into a line continue in another table, which repeats the first
/// two columns. Names are never shortened, because `rondache forget` needs them.
fn wrap_table<const LEN: usize>(heads: [&str; LEN], rows: impl Iterator<Item = [String; LEN]>) -> String {
    const REPEATED_COLUMNS: usize = 2;

    let rows = Vec::from_iter(rows);
    let part = |columns: Range<usize>| {
        let is_shown = |column| column < REPEATED_COLUMNS || columns.contains(&column);
        let cells =
            |row: &[String; LEN]| array::from_fn(|at| if is_shown(at) { row[at].clone() } else { String::new() });
        format_table(heads, rows.iter().map(cells))
    };

    let mut text = String::new();
    let mut first = REPEATED_COLUMNS;
    for column in (REPEATED_COLUMNS + 1..LEN).filter(|column| rows.iter().any(|row| !row[*column].is_empty())) {
        if part(first..column + 1).lines().any(|line| line.chars().count() > LINE_LEN_MAX) {
            text.push_str(&part(first..column));
            first = column;
        }
    }
    text + &part(first..LEN)
}

/// Formats a table with aligned columns, followed by an empty line.
pub(crate) fn format_table<const LEN: usize>(heads: [&str; LEN], rows: impl Iterator<Item = [String; LEN]>) -> String {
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

fn identity_row(member: &MemberStatus, mark: &str, shows_weight: bool) -> [String; 8] {
    [
        mark.to_owned(),
        member.name.clone(),
        member.addrs.client.to_string(),
        member.state.name().to_owned(),
        member.zone.clone(),
        if shows_weight { (f64::from(member.weight) / f64::from(WEIGHT_ONE)).to_string() } else { String::new() },
        format!("{:.1} %", f64::from(member.slots_owned) / f64::from(SLOTS) * 100.0),
        member.release.clone(),
    ]
}

fn usage_row(member: &MemberStatus, mark: &str) -> [String; 7] {
    let planned = if member.slots_planned == member.slots_owned {
        member.slots_owned.to_string()
    } else {
        format!("{} → {}", member.slots_owned, member.slots_planned)
    };
    let memory = member.memory_bytes.map(|used| match member.memory_bytes_max {
        Some(limit) if limit > 0 => format!("{}/{}", human_size(used), human_size(limit)),
        _ => human_size(used),
    });
    [
        mark.to_owned(),
        member.name.clone(),
        planned,
        member.slots_copied.to_string(),
        member.keys.map_or_else(String::new, |keys| keys.to_string()),
        memory.unwrap_or_default(),
        member.lag_ms.map_or_else(String::new, |ms| format!("{ms} ms")),
    ]
}

/// Draws a progress bar. `share` is the filled fraction, from 0 to 1.
pub(crate) fn bar(share: f64) -> String {
    let full = (share.clamp(0.0, 1.0) * BAR_LEN as f64).round() as usize;
    format!("{}{}", "█".repeat(full), "░".repeat(BAR_LEN - full))
}

/// A line that shows the progress of rebalancing. `None` if no slots are being moved.
pub(crate) fn rebalancing_progress(moving: &Rebalancing) -> Option<String> {
    if moving.slots_left == 0 {
        return None;
    }
    let share = moving.share_done();
    let left = moving
        .seconds_left()
        .map_or_else(|| "time left unknown".to_owned(), |s| format!("{} left", format_duration(s)));
    Some(format!(
        "moving {}: {} {:.0} %, {left}\n  {} slots to go, {} right now, {}/s\n",
        human_size(moving.bytes_done + moving.bytes_left),
        bar(share),
        share * 100.0,
        moving.slots_left,
        moving.slots_moving,
        human_size(moving.bytes_per_s),
    ))
}

pub(crate) fn format_duration(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use rondache_status::{HitsAndMisses, three_nodes};

    use super::*;

    fn status(status: &ClusterStatus) -> String {
        super::status(status, &Target::of_demo(1))
    }

    #[test]
    fn members_are_listed_in_columns_with_their_shares() {
        let text = status(&three_nodes());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "cluster test: 3 members, 0 replicas of each slot");
        assert_eq!(lines[2], "   MEMBER  ADDRESS         STATE   SHARE   VERSION");
        assert_eq!(lines[3], concat!("*  a       127.0.0.1:7001  active  33.3 %  ", env!("CARGO_PKG_VERSION")));
        assert_eq!(lines[7..9], ["   MEMBER  SLOTS  REPLICAS", "*  a       5462   5462"]);
        assert!(!text.contains("moving") && !text.contains("NO QUORUM"), "{text}");
    }

    #[test]
    fn status_of_pods_fits_into_80_columns() {
        let mut pods = three_nodes();
        for pod in &mut pods.members {
            pod.zone = "ap-southeast-2a".to_owned();
            pod.addrs.client = "10.244.100.100:6379".parse().unwrap();
            pod.slots_planned = 4096;
            pod.keys = Some(10_000_000);
            pod.lag_ms = Some(10);
            pod.memory_bytes = Some(700 << 20);
            pod.memory_bytes_max = Some(768 << 20);
        }
        pods.members[2].state = MemberState::Dead;
        pods.rebalancing.slots_left = 10_000;
        pods.cluster_version = 1;
        pods.upgrade_delay_ms = Some(3_600_000);

        for name_len in 1..=56 {
            for (pod, letter) in pods.members.iter_mut().zip(["a", "b", "c"]) {
                pod.name = letter.repeat(name_len);
            }

            let text = status(&pods);
            // A command must stay on one line, so that it can be pasted.
            assert!(text.lines().all(|line| line.chars().count() <= 80 || line.starts_with("    rondache ")), "{text}");
            for head in ["ADDRESS", "STATE", "ZONE", "SHARE", "VERSION", "SLOTS", "REPLICAS", "KEYS", "MEMORY", "LAG"] {
                assert_eq!(text.matches(head).count(), 1, "{head} in {text}");
            }
        }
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
            text.contains("█████░░░░░░░░░░░░░░░ 25 %, 3 s left\n  300 slots to go, 4 right now, 1.00M/s\n"),
            "{text}"
        );
    }

    #[test]
    fn hit_ratio_is_that_of_all_members() {
        let mut cluster = three_nodes();
        cluster.members[0].reads = Some(HitsAndMisses { hits: 700, misses: 0 });
        cluster.members[2].reads = Some(HitsAndMisses { hits: 225, misses: 75 });
        assert!(status(&cluster).contains("hit ratio: 92.5 % of 1000 reads"), "{}", status(&cluster));
    }

    #[test]
    fn problems_are_shown() {
        let mut trouble = three_nodes();
        trouble.has_majority = false;
        trouble.members[2].state = MemberState::Dead;
        trouble.headroom_bytes = Some(-1024);
        trouble.takeovers.firm = 5;
        trouble.takeovers.cold = 3;
        let text = status(&trouble);
        for line in
            ["NO QUORUM", "5460 of 16384 slots have no live owner", "5 slots, 3 of them empty", "short by 1.00K"]
        {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }

    #[test]
    fn times_are_rounded_to_their_unit() {
        assert_eq!([119, 120, 7200].map(format_duration), ["119 s", "2 min", "2 h"]);
    }
}

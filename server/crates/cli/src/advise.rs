//! `rondache advise`: predicts the hit ratio at other cluster sizes, shows which keys are worth their memory, and
//! forecasts avalanches.

use std::fmt::{self, Write as _};

use rondache_advice::{
    Advice, KeyFamilyStats, Recommendation, ScenarioSize, format_bytes, format_count, format_percent, show_name,
};
use rondache_status::{ClusterStatus, problems::Problem};

use crate::{
    Target,
    client::{Client, ClientError},
    output::{counted, print, print_sentences},
    render::{bar, format_duration, format_table},
};

/// The largest number of key families in the text output. The JSON output has more.
const FAMILIES_MAX: usize = 12;

/// Prints the advice, as text or as one line of JSON.
///
/// # Errors
/// The node cannot be reached, refuses, or is in no cluster.
pub fn run(target: &Target, is_json: bool) -> Result<(), ClientError> {
    let (mut client, target) = Client::connect_or_find_demo(target)?;
    let status = client.status().ok();
    if status.as_ref().is_some_and(|status| status.is_searching_for_cluster()) {
        return Err(ClientError::NoCluster);
    }

    let advice: Advice = client.query_json("ADVISE")?;
    let printed = match is_json {
        true => print(&(serde_json::to_string(&advice).unwrap_or_default() + "\n")),
        false => {
            // Such as a longer `WAIT`, if an advised rule was not enough.
            let hints = status
                .iter()
                .flat_map(|status| hints_of_all_members(status, &advice.silent_members, &target))
                .map(|hint| format!("\nnote: {}", render_problem(&hint, &target)));
            print_sentences(&(render_advice(&advice, &target).unwrap_or_default() + &String::from_iter(hints)))
        }
    };
    printed.map_err(ClientError::Output)
}

/// Collects the hints of the members that can be reached, because only a key's owner sees how the key is loaded.
fn hints_of_all_members(status: &ClusterStatus, silent: &[String], target: &Target) -> Vec<Problem> {
    let mut hints = status.hints.clone();

    for (_, member) in status.known_members() {
        let is_asked = status.me() != Some(member) && !member.state.is_gone() && !silent.contains(&member.name);
        if is_asked && let Ok(other) = target.at_member(member).and_then(|target| Client::connect(&target)?.status()) {
            hints.extend(other.hints);
        }
    }

    hints.sort();
    hints.dedup_by(|next, kept| next.what == kept.what);
    hints
}

fn render_advice(advice: &Advice, target: &Target) -> Result<String, fmt::Error> {
    let nodes = counted(advice.nodes as u64, "node", "nodes");
    let limit =
        if advice.is_limited { format!(" of {}", format_bytes(advice.memory_bytes)) } else { ", no limit".to_owned() };
    let mut out = format!(
        "{nodes}, {}{limit}; {} reads in {}",
        format_bytes(advice.used_bytes),
        format_count(advice.reads),
        format_duration(advice.window_s)
    );
    writeln!(
        out,
        "{}\n",
        advice.hit_ratio.map(|ratio| format!(", {} hits", format_percent(ratio))).unwrap_or_default()
    )?;
    if !advice.silent_members.is_empty() {
        writeln!(out, "Left out, because they have not answered: {}\n", advice.silent_members.join(", "))?;
    }

    avalanche_advice(advice).for_each(|it| out += &(render_recommendation(it, target) + "\n"));
    match &advice.lacking {
        Some(lacking) => writeln!(out, "{lacking}\n")?,
        None => {
            let rows = advice.scenarios.iter().map(|it| {
                let mark = if it.name == ScenarioSize::Now { "*" } else { "" };
                [
                    mark.to_owned(),
                    it.label.clone(),
                    format_percent(it.hit_ratio),
                    bar(it.hit_ratio),
                    format_count(it.loads_per_s.round() as u64),
                ]
            });
            out += &format_table(["", "SIZE", "HITS", "", "LOADS/S"], rows);
        }
    }

    let causes = advice.causes.labeled_shares().into_iter().filter(|(_, share)| *share >= 0.005);
    let causes = Vec::from_iter(causes.map(|(name, share)| format!("{:.0} % {name}", share * 100.0)));
    if advice.lacking.is_none() && !causes.is_empty() {
        writeln!(out, "Why keys miss: {}\n", causes.join(", "))?;
    }

    if !advice.families.is_empty() {
        let heads = ["FAMILY (ESTIMATES)", "KEYS", "BYTES", "HITS", "MISSES", "NO TTL", "NEVER READ", "STAMPEDES"];
        out += &format_table(heads, advice.families.iter().take(FAMILIES_MAX).map(family_row));
    }
    if advice.hidden_families > 0 {
        writeln!(out, "Families that this user may not read: {}\n", advice.hidden_families)?;
    }

    advice.advice.iter().for_each(|it| out += &(render_recommendation(it, target) + "\n"));
    out.pop();
    Ok(out)
}

pub(crate) fn avalanche_advice(advice: &Advice) -> impl Iterator<Item = &Recommendation> {
    advice.forecast.avalanches.iter().flat_map(|avalanche| &avalanche.advice)
}

pub(crate) fn render_recommendation(Recommendation { text, command, .. }: &Recommendation, target: &Target) -> String {
    format!("{text}\n{}", command.as_ref().map(|command| target.advise(command)).unwrap_or_default())
}

pub(crate) fn render_problem(Problem { what, remedy, command }: &Problem, target: &Target) -> String {
    format!("{what}\n  → {remedy}\n{}", command.as_ref().map(|command| target.advise(command)).unwrap_or_default())
}

fn family_row(family: &KeyFamilyStats) -> [String; 8] {
    let share =
        |keys: u64| (keys * 100).checked_div(family.keys).map_or_else(String::new, |share| format!("{share} %"));
    [
        show_name(&family.name),
        format_count(family.keys),
        format_bytes(family.bytes),
        format_count(family.hits),
        format_count(family.misses),
        share(family.keys_without_ttl),
        share(family.keys_never_read),
        format_count(family.stampedes),
    ]
}

//! The notes of `rondache doctor` and `rondache advise` on rules that do not suit their clients.

use rondache_advice::{AdvisedCommand, show_name};
use rondache_config::shield::show_options;
use rondache_status::problems::{Problem, problem};
use rondache_store::shield::{
    rules::{Options, Rule},
    symptoms::Finding,
};
use rondache_system::clock;

/// The hints that follow from this node's keys under a rule.
pub(super) fn of_rule(rule: &Rule) -> impl Iterator<Item = Problem> {
    let now = clock::unix_time();
    let longer_wait = rule.advised_wait_ms(now).map(|wait_ms| longer_wait_hint(rule, wait_ms));

    rule.findings(now).map(move |finding| describe(rule, finding)).chain(longer_wait)
}

/// The rule's prefix for a sentence, which may be pasted into a shell along with its command.
fn name_of(rule: &Rule) -> String {
    if rule.prefix.is_empty() { "*".to_owned() } else { show_name(&String::from_utf8_lossy(&rule.prefix)) }
}

fn describe(rule: &Rule, finding: Finding) -> Problem {
    let prefix = name_of(rule);

    match finding {
        Finding::ClientsCannotWait => problem(
            format!(
                "missing keys of '{prefix}' have stampedes despite the rule: their reads cannot wait, because they \
                 come in pipelines or over multiplexed connections (Spring's Lettuce, ioredis, rueidis)"
            ),
            "no WAIT helps these clients. Load with FETCH and FILL: copy RondacheCache from docs/spring.md, or a \
             recipe from docs/shield-reference.md",
        ),
        Finding::WaitsExhaustPool => Problem {
            what: format!(
                "reads that wait for '{prefix}' seem to take all connections of a pool: the loader's SET came only \
                 when WAIT was over, and hits wait as long"
            ),
            remedy: "give the pool a connection for each thread (Jedis's maxTotal is 8 by default). If you cannot, \
                     return to the default WAIT, which lets slow loads run several times"
                .to_owned(),
            command: change_rule(rule, &Options { wait_ms: None, ..rule.options }),
        },
        Finding::NobodyReloads => Problem {
            what: format!("the rule '{prefix}' has served stale values that nobody reloads"),
            remedy: "that is intended while the database is down. Otherwise the rows are gone, or clients read in \
                     transactions or scripts (rueidis's DoCache), or read again before they load (Spring's sync = \
                     true). Use FETCH and FILL (docs/shield.md) or, only if the database is healthy, remove STALE"
                .to_owned(),
            command: change_rule(rule, &Options { stale_ms: 0, ..rule.options }),
        },
    }
}

fn longer_wait_hint(rule: &Rule, wait_ms: u32) -> Problem {
    let prefix = name_of(rule);

    Problem {
        what: format!("loads of '{prefix}' take longer than clients wait by default, so several clients load one key"),
        remedy: format!(
            "if their timeouts and pools allow it, add WAIT {wait_ms}ms to the rule. Multiplexed connections cannot \
             wait, and need FETCH and FILL instead (docs/shield.md)"
        ),
        command: change_rule(rule, &Options { wait_ms: Some(wait_ms), ..rule.options }),
    }
}

fn change_rule(rule: &Rule, options: &Options) -> Option<AdvisedCommand> {
    let prefix = str::from_utf8(&rule.prefix).ok()?;
    Some(AdvisedCommand::call("SHIELD SET", prefix, &show_options(options)))
}

//! Compares the forecast of avalanches with what then happens to a node and its look-aside clients.

use rondache_commands::executor::harness::Harness;
use rondache_config::settings::Settings;
use rondache_protocol::time::{BootTime, UnixTime};
use rondache_store::sample::{Policy, SIMULATED_SIZES, SamplerInputs};
use rondache_system::clock::simulated::{self, Times};
use serde_json::Value;

const KEYS: u64 = 100_000;

/// The commands that store and that read the key `K`, each separated by `|`. `T` stands for a TTL of 60 to 120 s.
#[derive(Clone, Copy, Debug)]
struct Workload {
    /// Several prefixes, separated by blanks, share the keys.
    prefix: &'static str,
    store: &'static str,
    read: &'static str,
    reads_per_ms: u64,
    /// 1: all keys are read equally often. The higher, the fewer keys get most of the reads.
    skew: i32,
}

const PRICES: Workload =
    Workload { prefix: "price:", store: "SET K 9.90 EX 90", read: "GET K", reads_per_ms: 7, skew: 1 };

struct Site {
    node: Harness,
    workload: Workload,
    random: fastrand::Rng,
}

impl Site {
    /// Stores all keys within two seconds, and reads them for eight.
    fn start(workload: Workload) -> Self {
        let mut site = Self { node: Harness::new(Settings::default()), workload, random: fastrand::Rng::with_seed(1) };
        assert_eq!(site.node.run("CONFIG SET keep kept: shield-rules shielded:"), "+OK|");
        let rooms = [f64::INFINITY; SIMULATED_SIZES];
        let policy = Policy::default();
        site.node.node().store.sampler().tick(&SamplerInputs { limit_bytes: 0, rooms, policy, now: UnixTime::ZERO });
        site.fill();
        site.peak_during(8);
        site
    }

    fn fill(&mut self) {
        for key in 0..KEYS {
            self.node.now += u64::from(key % 50 == 0);
            self.send(self.workload.store, key);
        }
    }

    /// Returns whether a reply was nil.
    fn send(&mut self, lines: &str, key: u64) -> bool {
        let prefixes = Vec::from_iter(self.workload.prefix.split(' '));
        let lines = lines.replace(" K", &format!(" {}{key}", prefixes[key as usize % prefixes.len()]));
        let lines = lines.replace(" T", &format!(" {}", self.random.u8(60..120)));
        lines.split('|').filter(|line| self.node.run(line) == "$-1|").count() > 0
    }

    /// Runs the clients, and returns the loads of the worst second, and its end.
    fn peak_during(&mut self, seconds: u64) -> (u64, UnixTime) {
        let Workload { store, read, reads_per_ms, skew, .. } = self.workload;
        let second = |_| {
            let mut loads = 0;
            for step in 0..1000 * reads_per_ms {
                self.node.now += u64::from(step % reads_per_ms == 0);
                let key = (self.random.f64().powi(skew) * KEYS as f64) as u64;
                loads += u64::from(self.send(read, key) && !self.send(store, key));
            }
            self.node.take_effects();
            (loads, self.node.now)
        };
        (0..seconds).map(second).max().expect("a second")
    }

    fn avalanche(&mut self) -> Value {
        simulated::set(Some(Times { unix_time: self.node.now, boot_time: BootTime::ZERO }));
        let advice: Value = serde_json::from_str(&self.node.run_flattened("RONDACHE ADVISE")).expect("JSON");
        advice["forecast"]["avalanches"][0].clone()
    }

    /// Runs an advised command, and returns the peak that its sentence has promised.
    fn follow(&mut self, advice: &Value) -> u64 {
        let words: Vec<String> = serde_json::from_value(advice["command"]["call"].clone()).expect("a command");
        let text = advice["text"].as_str().expect("advice");
        let command = words.join(" ");
        assert_eq!(self.node.run(&command), "+OK|", "{command}");
        let figure = text.split_once("fewer than ").and_then(|(_, rest)| rest.split(' ').next());
        figure.and_then(|figure| figure.replace(',', "").parse().ok()).unwrap_or_else(|| panic!("{text}"))
    }
}

#[test]
fn forecast_has_the_time_and_the_peak_of_the_loads() {
    for workload in [
        PRICES,
        Workload { skew: 12, ..PRICES },
        Workload { reads_per_ms: 2, store: "HSET K f v|EXPIRE K 90", read: "HGET K f", ..PRICES },
        Workload { prefix: "shielded:", ..PRICES },
    ] {
        let mut site = Site::start(workload);
        let avalanche = site.avalanche();
        let (peak, peak_at) = site.peak_during(90);

        let [loads, until_ms] = ["loads_per_s", "until_ms"].map(|name| avalanche[name].as_u64().unwrap_or(0));
        let is_right =
            loads * 2 < peak * 3 && peak * 2 < loads * 3 && peak_at.abs_diff(UnixTime::from_ms(until_ms)) < 5_000;
        assert!(is_right, "{workload:?}: {peak} at {peak_at} after {avalanche}");
    }
}

#[test]
fn advised_commands_keep_the_peak_below_their_figures() {
    for workload in [PRICES, Workload { store: "SET K 9.90|EXPIRE K 90", ..PRICES }] {
        let mut site = Site::start(workload);
        let avalanche = site.avalanche();
        let [next, this] = [1, 2].map(|at| site.follow(&avalanche["advice"][at]));
        let (peak, _) = site.peak_during(100);
        site.fill();
        let (next_peak, _) = site.peak_during(100);
        assert!(peak < this && next_peak < next, "{workload:?}: {peak} and {next_peak} after {avalanche}");
    }
}

fn commands_of(avalanche: &Value) -> Vec<String> {
    let advice = avalanche["advice"].as_array().expect("an avalanche");
    let calls = advice.iter().filter_map(|it| serde_json::from_value(it["command"]["call"].clone()).ok());
    calls.map(|words: Vec<String>| words.join(" ")).collect()
}

#[test]
fn families_that_expire_together_get_jitter_and_no_other_key_does() {
    let prefix = "brand: item: offer: page: price: stock: session: revoked_token:";
    let mut site = Site::start(Workload { prefix, store: "SET K 9.90 EX 600", reads_per_ms: 4, ..PRICES });

    let commands = commands_of(&site.avalanche());
    let named = commands.iter().map(|command| command.split(' ').nth(2));
    assert!(named.eq(prefix.split(' ').take(6).map(Some)), "{commands:?}");
    commands.iter().for_each(|command| assert_eq!(site.node.run(command), "+OK|"));

    site.node.run("SET revoked_token:1 1 EX 600");
    assert_eq!(site.node.run("PTTL revoked_token:1"), ":600000|");
    assert!(site.node.run("CONFIG GET ttl-jitter").ends_with("|10|"));
    assert!(commands_of(&site.avalanche()).is_empty());
}

#[test]
fn avalanche_gets_no_command_that_may_harm_or_hardly_helps() {
    for workload in [
        Workload { store: "SET K 9.90 EX 120", reads_per_ms: 2, ..PRICES },
        Workload { prefix: "app: app:revoked:", ..PRICES },
        Workload { store: "SET K 9.90 EX 600|SET K:banned 1 EX 600", ..PRICES },
        Workload { prefix: ":1:", ..PRICES },
        Workload { prefix: "", ..PRICES },
    ] {
        let mut site = Site::start(workload);
        // Less time is left for early loads.
        site.node.now += 35_000;

        let avalanche = site.avalanche();
        assert!(commands_of(&avalanche).is_empty(), "{workload:?}: {avalanche}");
    }
}

#[test]
fn integers_count_once_their_prefix_is_named() {
    let mut site = Site::start(Workload { store: "SET K 990 EX 90", ..PRICES });
    for (keys, is_announced) in [("page:", false), ("all", false), ("price:", true)] {
        site.node.run(&format!("CONFIG SET ttl-jitter-keys {keys}"));
        assert_eq!(site.avalanche().is_object(), is_announced, "{keys}");
    }
}

#[test]
fn early_loads_are_not_advised_above_exempt_keys() {
    let mut site = Site::start(PRICES);
    site.node.run("CONFIG SET keep price:basket:");
    assert_eq!(site.avalanche()["advice"].as_array().map(Vec::len), Some(2));
}

#[test]
fn steady_traffic_counters_sessions_and_unread_keys_get_no_warning() {
    for workload in [
        Workload { store: "SET K 9.90 EX T", ..PRICES },
        Workload { store: "SET K true EX 90", ..PRICES },
        Workload { store: "INCR K|EXPIRE K 90", ..PRICES },
        Workload { store: "HINCRBY K f 1|EXPIRE K 90", read: "HGET K f", ..PRICES },
        Workload { read: "GET K|EXPIRE K 90", ..PRICES },
        Workload { read: "SET K 9.90 EX 90|GET K", ..PRICES },
        Workload { prefix: "user:7:session:", ..PRICES },
        Workload { prefix: "kept:", ..PRICES },
        Workload { read: "GET price:1", ..PRICES },
    ] {
        let mut site = Site::start(workload);
        for _ in 0..3 {
            assert_eq!(site.avalanche(), Value::Null, "{workload:?}");
            site.peak_during(5);
        }
    }
}

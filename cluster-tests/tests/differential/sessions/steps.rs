//! Generates sessions. A session stays valid when any of its steps are left out, which makes it easy to shrink.

use fastrand::Rng;

use crate::differential::pick_from_list;

pub(super) const CONNECTIONS: usize = 4;
/// All keys have this hash tag.
pub(super) const HASH_TAG: &str = "{t}";
const STEPS_PER_SESSION: usize = 40;

/// Every key that a session can name.
pub(super) fn keys() -> impl Iterator<Item = String> {
    "slhezxp".chars().flat_map(|kind| [1, 2].map(|number| format!("{HASH_TAG}{kind}{number}")))
}

/// Runs before each session.
pub(super) const SETUP_COMMANDS: [&str; 3] = [
    "FLUSHALL",
    "ACL SETUSER reader reset on >secret ~* &* +@all -@write",
    "ACL SETUSER narrow reset on >secret ~{t}s* %R~{t}l* &c1 +@all",
];

pub(super) const LIBRARY: &str = "#!lua name=relay
local function relay(keys, args) return redis.call(args[1], keys[1], unpack(args, 2)) end
redis.register_function('relay', relay)
redis.register_function{function_name = 'relay_ro', callback = relay, flags = {'no-writes'}}";

/// Each of these runs the command in `ARGV[1]` on `KEYS[1]`. Blanks separate arguments, so the scripts have none.
const READING_SCRIPTS: &str = "
    EVAL_RO return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2))) , FCALL_RO relay_ro";
const SCRIPTS: &str = "
    EVAL return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2))) , FCALL relay
    EVAL redis.setresp(3);return{redis.pcall(ARGV[1],KEYS[1],unpack(ARGV,2))}";

// The words that begin with `$` are replaced: see `Generator::random_from_templates`. The first argument is a key. No
// reply depends on the time or on the order of a hash table, and no key expires during a session.
const READ_TEMPLATES: &str = "
    GET $s , GET $s , GET $s , MGET $s $s , STRLEN $s , GETRANGE $s 0 $i , EXISTS $k $k , TYPE $k , BITCOUNT $s
    EXPIRETIME $k , LRANGE $l 0 -1 , LLEN $l , LINDEX $l $i , LPOS $l $v , HGET $h $v , HGETALL $h , HMGET $h a b
    SCARD $e , SISMEMBER $e $n , SMEMBERS $e , SORT_RO $e , ZRANGE $z 0 -1 WITHSCORES , ZSCORE $z $v , ZRANK $z $v
    XRANGE $x - + , XLEN $x , TOUCH $k , PFCOUNT $p";
const WRITE_TEMPLATES: &str = "
    SET $s $v , SET $s $v , SET $s $n , SET $s $v NX , SET $s $v XX GET , SET $s $v EXAT 4000000000 , MSET $s $v $s $v
    APPEND $s $v , INCR $s , INCRBYFLOAT $s 0.5 , GETDEL $s , GETEX $s PERSIST , SETBIT $s $n 1 , DEL $k , UNLINK $k $k
    RENAME $s $s , COPY $k $k REPLACE , EXPIREAT $k 4000000000 , EXPIRE $k 0 , PERSIST $k , LPUSH $l $v , LPOP $l
    RPUSH $l $v $v , RPOP $l 2 , LMOVE $l $l LEFT RIGHT , LTRIM $l 1 -1 , LSET $l $i $v , LREM $l 0 $v , HSET $h $v $n
    HDEL $h $v , HINCRBY $h $v $i , SADD $e $n $n , SREM $e $n , SMOVE $e $e $n , SINTERSTORE $e $e $e , ZADD $z $n $v
    ZINCRBY $z 1.5 $v , ZPOPMIN $z , ZREM $z $v , ZUNIONSTORE $z 2 $z $z , XADD $x $n-* $v $v , XTRIM $x MAXLEN 1
    PFADD $p $v , SET $s , INCRBY $s $v";
const BLOCKING_TEMPLATES: &str = "
    BLPOP $l 0 , BRPOP $l $l 0 , BLMOVE $l $l LEFT RIGHT 0 , BLMPOP 0 1 $l LEFT COUNT 2 , BZPOPMIN $z 0
    XREAD BLOCK 0 STREAMS $x 0";
const UNBLOCKING_WRITE_TEMPLATES: &str = "RPUSH $l $v , RPUSH $l $v $v , ZADD $z $n $v , XADD $x $n-* $v $v";
/// Commands about clients, which may share a transaction with commands on keys. `#2` stands for the id of connection 2.
const CLIENT_COMMAND_TEMPLATES: &str = "
    CLIENT ID , CLIENT GETNAME , CLIENT SETNAME $v , CLIENT GETREDIR , CLIENT KILL ID $c , CLIENT UNBLOCK $c
    CLIENT UNBLOCK $c ERROR , ACL WHOAMI , ECHO $v , PUBLISH c$1 $v , SELECT $d , UNWATCH";
const NON_TRANSACTION_TEMPLATES: &str = "
    HELLO 2 , HELLO 3 , RESET , CLIENT NO-TOUCH ON , CLIENT NO-TOUCH OFF , CLIENT TRACKINGINFO , CLIENT TRACKING OFF
    AUTH reader secret , AUTH narrow secret , AUTH default any , ACL SETUSER narrow -get , FLUSHDB , NOTHING
    CLIENT KILL USER reader , SUBSCRIBE c$1 , PSUBSCRIBE c* , UNSUBSCRIBE c$1 , PUNSUBSCRIBE c* , PUBLISH c$1 $v
    PUBLISH c$1 $v , PUBSUB NUMSUB c1 , WATCH $k , WATCH $s $l , WATCH $s , EXEC , DISCARD , DBSIZE";
const TRACKING_OPTIONS: &str =
    "ON , ON , ON NOLOOP , ON NOLOOP , ON OPTIN , ON OPTOUT , ON BCAST , ON BCAST PREFIX {t}s NOLOOP";

/// Commands that one connection sends in one write. Afterwards no transaction is open, and `CLIENT REPLY` is on. Only
/// the last command may block. Another command always precedes it, so that the test has a reply to wait for.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) connection: usize,
    pub(super) commands: Vec<String>,
}

impl Step {
    /// The index of the last command that reads `key`. If the step is a transaction, returns the index of the step's
    /// last command instead, because a queued read has no value in its own reply.
    pub(super) fn last_read_of(&self, key: &str) -> Option<usize> {
        let is_name = |word: &&str| !["EVAL", "FCALL"].iter().any(|script| word.starts_with(script));
        let reads_key = |command: &String| {
            let name = command.split(' ').filter(|word| word.starts_with(char::is_uppercase)).find(is_name);
            let is_read = name == Some("XREAD")
                || READ_TEMPLATES.split(['\n', ',']).any(|read| read.split_whitespace().next() == name);
            is_read && command.contains(key)
        };
        let at = self.commands.iter().rposition(reads_key)?;
        Some(if self.commands[0] == "MULTI" { self.commands.len() - 1 } else { at })
    }
}

#[derive(Default)]
struct Generator {
    rng: Rng,
    /// The connection that got the last blocking command.
    waiter: usize,
    /// The connections that track with BCAST and NOLOOP. They run no scripts, because Valkey would send them
    /// invalidations for their own scripts' writes.
    without_scripts: Vec<usize>,
    /// The connection of the current step.
    connection: usize,
}

pub(super) fn generate(seed: u64) -> Vec<Step> {
    let mut generator = Generator { rng: Rng::with_seed(seed), ..Generator::default() };
    (0..CONNECTIONS + STEPS_PER_SESSION).map(|at| generator.step(at)).collect()
}

impl Generator {
    fn step(&mut self, at: usize) -> Step {
        self.connection = if at < CONNECTIONS { at } else { self.rng.usize(..CONNECTIONS) };
        let commands = if at < CONNECTIONS { self.connection_setup_commands() } else { self.pipeline() };
        Step { connection: self.connection, commands }
    }

    /// A connection's first commands. Tracking is turned on only here: if it were turned off and on again, Valkey would
    /// still send invalidations for keys that were read before.
    fn connection_setup_commands(&mut self) -> Vec<String> {
        let tracking = format!("CLIENT TRACKING {}", pick_from_list(&mut self.rng, TRACKING_OPTIONS));
        if tracking.contains("BCAST") && tracking.contains("NOLOOP") {
            self.without_scripts.push(self.connection);
        }
        match self.rng.u8(..6) {
            0 | 1 if self.connection == 0 => vec!["SUBSCRIBE __redis__:invalidate".into()],
            0 => vec!["HELLO 2".into()],
            1 => vec!["HELLO 3".into()],
            2 if self.connection > 0 => vec![format!("{tracking} REDIRECT #0")],
            _ => vec!["HELLO 3".into(), tracking],
        }
    }

    fn pipeline(&mut self) -> Vec<String> {
        match self.rng.u8(..24) {
            0 | 1 => {
                self.waiter = self.connection;
                vec!["PING".into(), self.random_from_templates(BLOCKING_TEMPLATES)]
            }
            2 => vec![self.random_from_templates(UNBLOCKING_WRITE_TEMPLATES)],
            3 => vec![
                self.random_from_templates(CLIENT_COMMAND_TEMPLATES),
                self.random_from_templates(UNBLOCKING_WRITE_TEMPLATES),
                self.random_from_templates("EXISTS $l $z"),
            ],
            4 => vec![
                self.random_from_templates("CLIENT KILL ID $c , CLIENT UNBLOCK $c"),
                self.random_from_templates(UNBLOCKING_WRITE_TEMPLATES),
                self.random_from_templates("EXISTS $l $z"),
            ],
            5..8 => vec![self.random_from_templates(NON_TRANSACTION_TEMPLATES)],
            8..11 => self.transaction(),
            11 => vec![
                self.random_from_templates("CLIENT CACHING YES , CLIENT CACHING NO , CLIENT REPLY SKIP"),
                self.random_read_or_write(),
            ],
            12 => vec!["CLIENT REPLY OFF".into(), self.random_read_or_write(), "CLIENT REPLY ON".into()],
            _ => (0..self.rng.u8(1..5)).map(|_| self.random_read_or_write()).collect(),
        }
    }

    /// Generates a transaction. It avoids those connection-state commands that a cluster refuses in a transaction with
    /// keys.
    fn transaction(&mut self) -> Vec<String> {
        let mut commands = vec!["MULTI".to_owned()];
        for _ in 0..self.rng.u8(..4) {
            commands.push(match self.rng.u8(..8) {
                0 | 1 => self.random_from_templates(CLIENT_COMMAND_TEMPLATES),
                2 => self.random_from_templates(BLOCKING_TEMPLATES),
                _ => self.random_read_or_write(),
            });
        }
        commands.push(if self.rng.u8(..10) == 0 { "DISCARD" } else { "EXEC" }.into());
        commands
    }

    /// A read or a write, which a script may run.
    fn random_read_or_write(&mut self) -> String {
        let templates = if self.rng.bool() { READ_TEMPLATES } else { WRITE_TEMPLATES };
        let command = self.random_from_templates(templates);
        let keys: Vec<&str> = command.split(' ').filter(|word| word.starts_with(HASH_TAG)).collect();
        let script = match self.rng.u8(..10) {
            _ if self.without_scripts.contains(&self.connection) => return command,
            0 => pick_from_list(&mut self.rng, READING_SCRIPTS),
            1 => pick_from_list(&mut self.rng, SCRIPTS),
            _ => return command,
        };
        let mut words: Vec<&str> = command.split(' ').collect();
        words.remove(1);
        format!("{script} {} {} {}", keys.len(), keys.join(" "), words.join(" "))
    }

    /// One of the templates, with a value for each `$` and the letter after it.
    fn random_from_templates(&mut self, templates: &str) -> String {
        let mut parts = pick_from_list(&mut self.rng, templates).split('$');
        let mut command = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (kind, rest) = part.split_at(1);
            let rng = &mut self.rng;
            command += &match kind {
                "1" => rng.u8(1..=2).to_string(),
                "c" => format!("#{}", if rng.bool() { self.waiter } else { rng.usize(..CONNECTIONS) }),
                "d" => pick_from_list(rng, "0 , 0 , 1 , 99").to_owned(),
                "i" => rng.i8(-2..3).to_string(),
                "n" => rng.u8(1..6).to_string(),
                "v" => pick_from_list(rng, "a , b , c").to_owned(),
                // Pick a key of any type for `$k`, and one time in 30 for the other letters, to provoke WRONGTYPE.
                _ if kind == "k" || rng.u8(..30) == 0 => {
                    format!("{HASH_TAG}{}1", pick_from_list(rng, "s , s , l , h , e , z , x"))
                }
                _ => format!("{HASH_TAG}{kind}{}", pick_from_list(rng, "1 , 1 , 1 , 2")),
            };
            command += rest;
        }
        command
    }
}

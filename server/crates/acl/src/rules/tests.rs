use proptest::prelude::*;
use rondache_protocol::command::AclCategories;

use super::*;

const SHA256_OF_SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

/// Applies rules, separated by blanks, to a new user. Returns the user's description, or the error's text.
fn description_or_error(rules: &str) -> String {
    match parse_user("u", rules, false) {
        Ok(user) => describe(&user),
        Err(error) => error.to_string(),
    }
}

/// The part of the description about commands.
fn described_command_rules(rules: &str) -> String {
    let user = parse_user("u", rules, false).unwrap_or_else(|error| panic!("{rules}: {error}"));
    SelectorFields::of_user(&user).next().unwrap().commands
}

#[test]
fn user_is_described_in_one_order() {
    for (rules, described_as) in [
        ("", "off resetchannels -@all"),
        ("on nopass +@all allkeys allchannels", "on nopass ~* &* +@all"),
        (
            "+get db=1,0,1 &b &a ~y %R~x >secret on",
            format!("on #{SHA256_OF_SECRET} ~y %R~x resetchannels &b &a db=0,1 -@all +get").as_str(),
        ),
        (
            "( +get  ~a ) resetdbs (db=3)",
            "off resetchannels resetdbs -@all (~a resetchannels -@all +get) (resetchannels db=3 -@all)",
        ),
        ("%R~a %W~a %rw~b %W~c", "off ~a ~b %W~c resetchannels -@all"),
        ("%R~* %W~*", "off ~* resetchannels -@all"),
        ("sanitize-payload skip-sanitize-payload ON", "on resetchannels -@all"),
        ("on >a ~x &y +get (+set) db=1 reset", "off resetchannels -@all"),
        ("(+get) clearselectors ~a resetkeys &a resetchannels db=1 alldbs", "off resetchannels -@all"),
        (">secret nopass", "off nopass resetchannels -@all"),
        ("nopass resetpass", "off resetchannels -@all"),
        (
            format!("nopass >secret #{SHA256_OF_SECRET}").as_str(),
            format!("off #{SHA256_OF_SECRET} resetchannels -@all").as_str(),
        ),
        (format!(">secret !{SHA256_OF_SECRET} >x <x").as_str(), "off resetchannels -@all"),
    ] {
        assert_eq!(description_or_error(rules), described_as, "{rules}");
    }
}

#[test]
fn rules_about_commands_are_kept_in_their_order_without_loss() {
    for (rules, kept) in [
        ("+@all -@hash -@slow +hget", "+@all -@hash -@slow +hget"),
        ("+@all -@hash -@slow +hget -@hash", "+@all -@slow +hget -@hash"),
        ("+@all -@slow +hget -@hash +@hash", "+@all -@slow +hget +@hash"),
        ("-@string -@slow +@all", "+@all"),
        ("+@HASH +@hash +HGET +hget", "-@all +@hash +hget"),
        ("+client|list +client|list +config|get +config +acl|list -acl", "-@all +client|list +config -acl"),
        ("+select|0 +select|0 +debug|segfault +debug", "-@all +select|0 +debug"),
        ("+config +config|get -config|set +config", "-@all +config"),
        ("-@dangerous", "-@all -@dangerous"),
        ("+@all +client|id", "+@all +client|id"),
        ("allcommands nocommands", "-@all"),
    ] {
        assert_eq!(described_command_rules(rules), kept, "{rules}");
    }
}

#[test]
fn errors_are_those_of_valkey() {
    for (rules, error) in [
        ("x", RuleError::Syntax),
        ("%~a", RuleError::Syntax),
        ("%RR~a", RuleError::Syntax),
        ("%", RuleError::Syntax),
        (")", RuleError::Syntax),
        ("+nonsense", RuleError::UnknownCommand),
        ("+@nonsense", RuleError::UnknownCommand),
        ("+config|nonsense", RuleError::UnknownCommand),
        ("-select|0", RuleError::UnknownCommand),
        ("+get|a|b", RuleError::UnknownCommand),
        ("+config|get|port", RuleError::FirstArgOfSubcommand),
        ("+debug|", RuleError::Syntax),
        ("<secret", RuleError::NoSuchPassword),
        ("#123", RuleError::NoHash),
        ("!123", RuleError::NoHash),
        ("db=-1", RuleError::DatabaseOutOfRange),
        ("db=12345678987654321", RuleError::DatabaseOutOfRange),
        ("db=a,b", RuleError::Syntax),
        ("db=,0", RuleError::Syntax),
        ("db=0,,1", RuleError::Syntax),
        ("db=", RuleError::Syntax),
        ("(on)", RuleError::Syntax),
    ] {
        assert_eq!(description_or_error(rules), RulesError::Rule { rule: rules.to_owned(), error }.to_string());
    }
    assert!(description_or_error("~* ~a").contains("'~a': Adding a pattern after the * pattern"));
    assert!(description_or_error("(&* &a)").contains("start with an empty list of channels"));
}

#[test]
fn selector_must_end_where_it_is_closed() {
    assert_eq!(description_or_error("(+ping (+select"), "Unmatched parenthesis in acl selector starting at '(+ping'.");
    assert!(
        description_or_error("(+ping (+select (+del ) ) )")
            .starts_with("Error in ACL SETUSER modifier '(+ping (+select (+del )'")
    );
    let mut user = User::new("u", false);
    assert!(apply_rules(&mut user, &[b"(~a) +get)"], false).is_err(), "read again, it would end at the first one");
}

#[test]
fn patterns_are_text_without_blanks() {
    for rule in [&b"~a b"[..], b"~a\0", b"&a\tb", b"~\xff", b"\xff"] {
        let mut user = User::new("u", false);
        let error = apply_rules(&mut user, &[rule], false).unwrap_err();
        assert!(error.to_string().ends_with("Syntax error"), "{error}");
    }
    let mut user = User::new("u", false);
    apply_rules(&mut user, &[b">\xff a\0"], false).unwrap();
    assert!(user.passwords.contains(&PasswordHash::of(b"\xff a\0")), "a password can be anything");
}

#[test]
fn new_users_and_selectors_have_the_channels_of_the_setting() {
    let user = parse_user("u", "(+get)", true).unwrap();
    assert_eq!(describe(&user), "off &* -@all (&* -@all +get)");
}

/// Rules that are valid in any order after `resetkeys resetchannels`.
fn any_rule() -> impl Strategy<Value = String> {
    let categories: Vec<String> = AclCategories::all().reply_names().collect();
    let commands = ["get", "config", "config|get", "client|id", "acl", "hset", "debug", "select"];
    prop_oneof![
        prop::sample::select(vec!["on", "off", "nopass", "resetpass", "alldbs", "resetdbs", "+@all", "-@all", "reset"])
            .prop_map(str::to_owned),
        (any::<bool>(), prop::sample::select(categories)).prop_map(|(allows, name)| sign(allows) + "@" + &name),
        (any::<bool>(), prop::sample::select(commands.to_vec())).prop_map(|(allows, name)| sign(allows) + name),
        "[0-9]{1,2}".prop_map(|number| format!("+select|{number}")),
        "(%R|%W|%RW|)~[a-c*?():|+]{0,4}".prop_map(|rule| format!("resetkeys {rule}")),
        "%(R|W)~[a-c*]{1,2}".prop_map(|rule| format!("resetkeys ~x {rule}")),
        "&[a-c*?()]{0,4}".prop_map(|rule| format!("resetchannels {rule}")),
        "db=[0-9]{1,3}(,[0-9]{1,2}){0,2}",
        ">[a-c]{0,3}",
    ]
}

fn sign(allows: bool) -> String {
    if allows { "+" } else { "-" }.to_owned()
}

proptest! {
    #[test]
    fn described_user_is_read_unchanged(
        rules in prop::collection::vec(any_rule(), 0..12),
        selectors in prop::collection::vec(prop::collection::vec(any_rule(), 0..4), 0..3),
        all_channels: bool,
    ) {
        let mut text = rules.join(" ");
        for selector in selectors {
            text += &format!(" ({} )", selector.join(" "));
        }

        // Some rules are not allowed in selectors. Skip these cases.
        if let Ok(user) = parse_user("u", &text, all_channels) {
            let again = parse_user("u", &describe(&user), !all_channels);
            prop_assert_eq!(again.as_ref(), Ok(&user), "{}", describe(&user));
        }
    }

    #[test]
    fn any_rules_are_applied_or_refused(rules: Vec<Vec<u8>>, all_channels: bool) {
        let mut user = User::new("u", all_channels);
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        let _ = apply_rules(&mut user, &rules, all_channels);
        let described = describe(&user);
        let again = parse_user("u", &described, all_channels);
        prop_assert_eq!(again.as_ref(), Ok(&user), "{}", described);
    }
}

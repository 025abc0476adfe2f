//! Rules of style that a program can check. What is checked here needs no reviewer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The prefixes of paths that may use `unsafe`: the store's core, and the allocator's options in `main.rs`.
const UNSAFE_ALLOWED: [&str; 3] = ["server/crates/store/src/", "server/src/main.rs", "server/src/allocator.rs"];

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_owned).expect("the crate lies in the workspace")
}

/// A source file, with its path relative to the root.
struct Source {
    path: String,
    text: String,
}

impl Source {
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(at, line)| (at + 1, line))
    }

    /// `path:line` of each line for which `is_bad` holds.
    fn matching_lines(&self, is_bad: impl Fn(&str) -> bool) -> Vec<String> {
        self.lines()
            .filter(|(_, line)| is_bad(line))
            .map(|(number, line)| format!("{}:{number}: {line}", self.path))
            .collect()
    }

    fn is_test(&self) -> bool {
        self.path.contains("/tests/") || self.path.ends_with("/tests.rs")
    }
}

fn sources() -> Vec<Source> {
    let root = workspace_root();
    let mut folders = vec![root.clone()];
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a readable folder").map(|entry| entry.expect("a readable entry")) {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                folders.push(path);
            } else if name.ends_with(".rs") || name.ends_with(".py") {
                let text = fs::read_to_string(&path).expect("sources are UTF-8");
                let path = path.strip_prefix(&root).unwrap_or(&path).to_string_lossy().replace('\\', "/");
                sources.push(Source { path, text });
            }
        }
    }

    assert!(sources.len() > 100, "the sources are not where they are looked for");
    sources
}

fn read(path: &str) -> String {
    fs::read_to_string(workspace_root().join(path)).expect(path)
}

/// The folders of the workspace's crates, each with a slash at its end.
fn crates() -> Vec<String> {
    let manifest = read("Cargo.toml");
    let members = manifest.lines().skip_while(|line| *line != "members = [").skip(1);
    let folders_of = |member: &str| match member.strip_suffix('*') {
        Some(parent) => {
            let entries = fs::read_dir(workspace_root().join(parent)).expect(parent).flatten();
            entries.map(|entry| format!("{parent}{}/", entry.file_name().display())).collect()
        }
        None => vec![format!("{member}/")],
    };
    members.map_while(|line| line.split('"').nth(1)).flat_map(folders_of).collect()
}

fn assert_no_violations(what: &str, places: &[String]) {
    assert!(places.is_empty(), "{what}:\n{}", places.join("\n"));
}

#[test]
fn unsafe_code_stays_in_the_core_of_the_store() {
    let is_unsafe = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        ["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern", "unsafe("].iter().any(|form| code.contains(form))
            && !code.contains('"')
    };
    let is_allowed = |source: &&Source| UNSAFE_ALLOWED.iter().any(|prefix| source.path.starts_with(prefix));
    let places: Vec<String> = sources()
        .iter()
        .filter(|source| !is_allowed(source))
        .flat_map(|source| source.matching_lines(is_unsafe))
        .collect();
    assert_no_violations("unsafe code outside the store", &places);
}

#[test]
fn the_store_knows_no_clock_and_no_runtime() {
    let names = ["Instant::now", "SystemTime::now", "tokio::", "std::fs"];
    let is_outside = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        names.iter().any(|name| code.contains(name))
    };
    let is_store = |source: &&Source| source.path.starts_with("server/crates/store/");
    let places: Vec<String> =
        sources().iter().filter(is_store).flat_map(|source| source.matching_lines(is_outside)).collect();
    assert_no_violations("the store uses a clock, a runtime or files", &places);
}

#[test]
fn every_thread_of_a_node_has_a_meter_of_its_memory() {
    // `spawn_blocking` is not listed: the memory of its threads is counted with their runtime.
    let calls = ["thread::spawn(", "thread::Builder::new(", "runtime::Builder::new"];
    // Exempt are the program's own threads, which do not belong to the node. `advertise.rs` runs before there is a node.
    let exempt = [
        "server/crates/memory/",
        "server/crates/runtime/src/lifecycle/advertise.rs",
        "server/crates/cli/",
        "server/fuzz/",
        "server/src/",
    ];
    let is_node = |source: &&Source| {
        source.path.starts_with("server/")
            && source.path.contains("/src/")
            && !source.path.ends_with("tests.rs")
            && !exempt.iter().any(|prefix| source.path.starts_with(prefix))
    };

    let mut places = Vec::new();
    for source in sources().iter().filter(is_node) {
        let (code, _tests) = source.text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&source.text, ""));
        let code = Source { path: source.path.clone(), text: code.to_owned() };
        places.extend(code.matching_lines(|line| calls.iter().any(|call| line.contains(call))));
    }
    assert_no_violations("threads that were not started with Memory::spawn or Memory::runtime", &places);
}

#[test]
fn command_names_are_compared_only_in_their_families() {
    let forms = ["spec.name ==", "spec.name !=", "match spec.name", "matches!(spec.name", "args.is(0,"];
    // Exempt `foreign.rs`, which compares HTTP words, and the benches, where `spec.name` is a server's name.
    let exempt = ["server/crates/commands/src/handlers/", "server/crates/commands/src/executor/foreign.rs", "benches/"];
    let is_checked = |source: &&Source| !source.is_test() && !exempt.iter().any(|path| source.path.starts_with(path));
    let compares = |line: &str| forms.iter().any(|form| line.contains(form));
    let places: Vec<String> =
        sources().iter().filter(is_checked).flat_map(|source| source.matching_lines(compares)).collect();
    assert_no_violations("facts that belong into the command table", &places);
}

#[test]
fn files_that_the_guides_for_engineers_name_exist() {
    let sources = sources();
    let text = ["ARCHITECTURE.md", "CONTRIBUTING.md", "docs/simulation.md"].map(read).concat();
    let is_path = |code: &&str| !code.contains(char::is_whitespace) && (code.ends_with(".rs") || code.ends_with('/'));
    let is_missing = |path: &&str| !sources.iter().any(|source| source.path.contains(path));
    let places: Vec<String> = text.split('`').filter(is_path).filter(is_missing).map(str::to_owned).collect();
    assert_no_violations("paths that do not exist", &places);
}

#[test]
fn gate_runs_the_tests_that_the_guarantees_name() {
    let sources = sources();
    let guarantees = read("docs/guarantees.md");
    let gate = read(".ci/run");
    let (_, table) = guarantees.split_once("## The tests of").expect("a table of tests");

    let is_run = |name: &&str| {
        let before = sources.iter().find_map(|source| source.text.split_once(&format!("fn {name}()")));
        let attribute = before.and_then(|(before, _)| before.rsplit('\n').nth(1)).unwrap_or_default().trim();
        attribute == "#[test]" || attribute.starts_with("#[tokio::test") || runs_ignored_group(&gate, attribute)
    };
    let names = table.split('`').skip(1).step_by(2).filter(|name| !is_run(name));
    assert_no_violations(
        "tests that do not exist, or that .ci/run leaves out",
        &Vec::from_iter(names.map(str::to_owned)),
    );
}

/// Whether a CI script runs the test group that an `ignore` attribute names.
fn runs_ignored_group(script: &str, attribute: &str) -> bool {
    let group = attribute.strip_prefix("#[ignore = \".ci/ignored ").and_then(|rest| rest.strip_suffix("\"]"));
    let mut calls = script.lines().filter_map(|line| line.split('#').next()?.split_once(".ci/ignored "));
    calls.any(|(_, arguments)| arguments.split(' ').next() == group)
}

#[test]
fn script_runs_every_ignored_test() {
    let gate = read(".ci/run");
    let nightly = read(".ci/nightly");

    let mut places = Vec::new();
    for source in sources() {
        // Ignored tests of real clusters must run in `.ci/run`. Only those of `upgrade.rs`, which need a second
        // build, and those that take minutes may be left to `.ci/nightly`.
        let is_nightly = ["/upgrade.rs", "/long.rs"].iter().any(|file| source.path.ends_with(file));
        let may_wait = !source.path.starts_with("cluster-tests/tests/") || is_nightly;
        for ((number, line), next) in source.lines().zip(source.text.lines().skip(1)) {
            let line = line.trim();
            let is_ignored = line.starts_with("#[ignore") || line.starts_with("#[cfg_attr") && line.contains(" ignore");
            // Require `fn` on the line after `#[ignore]`: `.ci/ignored` reads the test's name from there.
            if is_ignored
                && !((runs_ignored_group(&gate, line) || may_wait && runs_ignored_group(&nightly, line))
                    && next.contains("fn "))
            {
                places.push(format!("{}:{number}: {line}", source.path));
            }
        }
    }

    assert_no_violations("ignored tests that no script runs: see CONTRIBUTING.md", &places);
}

#[test]
fn gate_runs_every_program_of_tests_that_cargo_test_leaves_out() {
    let commands = read(".ci/run") + &read(".cargo/config.toml");
    let commands: String = commands.lines().filter(|line| !line.contains("--no-run")).collect();
    let manifests: String = crates().iter().map(|folder| read(&format!("{folder}Cargo.toml"))).collect();
    let targets = manifests.split("[[test]]\n").skip(1).filter_map(|rest| rest.split("\n\n").next());
    let left_out =
        targets.filter(|target| target.contains("test = false")).filter_map(|target| target.split('"').nth(1));
    let (run, forgotten): (Vec<_>, Vec<_>) = left_out.partition(|name| commands.contains(&format!("--test {name}")));
    assert!(!run.is_empty() && forgotten.is_empty(), "no command runs {forgotten:?}");
}

#[test]
fn every_file_with_tests_is_a_module_of_its_parent() {
    for source in sources().iter().filter(|source| source.is_test()) {
        let Some(module) = source.path.strip_suffix("/mod.rs").or(source.path.strip_suffix(".rs")) else { continue };
        let (folder, name) = module.rsplit_once('/').expect("a folder");
        let parent = ["mod.rs", "main.rs", "lib.rs"]
            .iter()
            .find_map(|file| fs::read_to_string(workspace_root().join(folder).join(file)).ok());

        let declares = |line: &str| line.ends_with(&format!("mod {name};")) && !line.contains("//");
        // Cargo itself discovers the test files in a folder that has no parent module.
        assert!(
            name == "main" || parent.is_none_or(|text| text.lines().any(declares)),
            "{} is never built",
            source.path
        );
    }
}

/// The path of a module or an item, without `crate`.
type RustPath = Vec<String>;

/// The paths in the code of `module` that begin with `crate` or `super`. A `use` with braces gives several.
fn crate_paths_in(module: &[String], code: &str) -> Vec<RustPath> {
    let code: Vec<&str> = code.lines().filter_map(|line| line.split("//").next()).collect();
    let spaced = code.join(" ").replace("::", " § ");
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let spaced: String = spaced.chars().map(|c| if is_in_word(c) { c.to_string() } else { format!(" {c} ") }).collect();

    let mut tokens = spaced.split_whitespace().peekable();
    let mut paths = Vec::new();
    while let Some(first) = tokens.next() {
        let mut path = match first {
            _ if tokens.peek() != Some(&"§") => continue,
            "crate" => Vec::new(),
            "super" => module[..module.len() - 1].to_vec(),
            _ => continue,
        };

        // The length of the path at each open brace.
        let mut open = Vec::new();
        while let Some(token) = tokens.next_if(|token| !open.is_empty() || *token == "§") {
            match if token == "§" { tokens.next().unwrap_or_default() } else { token } {
                "{" => open.push(path.len()),
                "super" => drop(path.pop()),
                end @ ("," | "}") => {
                    let len = *open.last().expect("an open brace");
                    paths.extend((path.len() > len).then(|| path.clone()));
                    open.pop_if(|_| end == "}");
                    path.truncate(open.last().copied().unwrap_or(0));
                }
                name => path.push(name.to_owned()),
            }
        }
        paths.push(path);
    }
    paths
}

/// The modules that each module of a crate imports, apart from tests and from its own submodules.
fn import_graph(folder: &str) -> BTreeMap<RustPath, BTreeSet<RustPath>> {
    let is_for_tests =
        |path: &str| ["tests", "testing", "harness", "simulation"].iter().any(|name| path.contains(name));

    let mut paths = BTreeMap::new();
    for source in sources().iter().filter(|source| !is_for_tests(&source.path)) {
        let Some(file) = source.path.strip_prefix(folder).and_then(|file| file.strip_suffix(".rs")) else { continue };
        let module: RustPath = file.split('/').filter(|name| *name != "mod").map(str::to_owned).collect();
        let code = source.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        paths.insert(module.clone(), crate_paths_in(&module, code));
    }

    let module_of =
        |path: &RustPath| (1..=path.len()).rev().map(|len| path[..len].to_vec()).find(|to| paths.contains_key(to));
    let imports = paths.iter().map(|(module, paths)| {
        (module.clone(), paths.iter().filter_map(module_of).filter(|to| !to.starts_with(module)).collect())
    });
    imports.collect()
}

#[test]
fn rooms_of_the_server_import_only_those_below_them() {
    ["runtime", "commands", "node"].into_iter().for_each(assert_no_upward_imports);
}

fn assert_no_upward_imports(name: &str) {
    let guide = read("ARCHITECTURE.md");
    let list = guide.lines().skip_while(|line| !line.starts_with(&format!("  {name}/ "))).skip(1);
    let rooms: Vec<&str> = list.map_while(|line| line.strip_prefix("    ")?.split('/').next()).collect();
    let depth =
        |module: &RustPath| rooms.iter().position(|room| *room == module[0]).expect("the guide lists each room");

    let mut imports = import_graph(&format!("server/crates/{name}/src/"));
    // The crate's root may import every layer.
    imports.retain(|module, _| module[0] != "lib");
    let pairs: Vec<_> = imports.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to))).collect();
    assert!(pairs.len() > 10, "only {} imports were found", pairs.len());

    let upwards = pairs.iter().filter(|(from, to)| depth(to) < depth(from));
    let places: Vec<String> = upwards.map(|(from, to)| format!("{} uses {}", from.join("::"), to.join("::"))).collect();
    assert_no_violations("imports from a higher room", &places);
}

#[test]
fn circles_of_imports_have_few_files() {
    const FILES_MAX: usize = 5;
    for imports in crates()
        .iter()
        .filter(|folder| folder.starts_with("server/") || *folder == "client/")
        .map(|folder| import_graph(&format!("{folder}src/")))
    {
        let reached_from = |start| {
            let mut reached = BTreeSet::new();
            let mut next = vec![start];
            while let Some(module) = next.pop() {
                next.extend(imports[module].iter().filter(|to| reached.insert(*to)));
            }
            (start, reached)
        };

        let reached: BTreeMap<&RustPath, BTreeSet<&RustPath>> = imports.keys().map(reached_from).collect();
        for (module, others) in &reached {
            let circle: Vec<_> = others.iter().filter(|other| reached[*other].contains(module)).collect();
            assert!(circle.len() <= FILES_MAX, "these import each other: {circle:?}");
        }
    }
}

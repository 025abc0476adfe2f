"""Every block of code in the documents is run, is checked, or names the test that runs it."""

import functools
import json
import re
import shlex
import sys
import tempfile
import tomllib
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pages import blocks, commands, is_for_developers, pages, prose
from pykit import ROOT, attempt, make_certificate, need, node_binary, run
from session import is_played

PROGRAM = node_binary("debug")
BLOCKS = [block for page in pages() for block in blocks(page)]
# Code in sentences and tables.
SPANS = sorted({" ".join(span.split()) for page in pages() for span in re.findall(r"`([^`]+)`", prose(page))})
NAMESPACES = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
WORKSPACE = tomllib.loads((ROOT / "Cargo.toml").read_text())


@functools.cache
def code_in(folder):
    return "".join(
        f"{file}\n{file.read_text()}" for file in folder.rglob("*.rs") if "target" not in file.relative_to(folder).parts
    )


def mistakes_of_cargo(words):
    """Packages, targets, profiles, features and names of tests that do not exist."""
    action, *words = words[: words.index("--")] if "--" in words else words
    members = [folder for pattern in WORKSPACE["workspace"]["members"] for folder in ROOT.glob(pattern)]
    manifests = {folder: (folder / "Cargo.toml").read_text() for folder in members}

    if action == "fuzz":
        yield from [word for word in words[-1:] if not (ROOT / f"server/fuzz/fuzz_targets/{word}.rs").exists()]
    if action == "add":
        name, _, version = words[0].partition("@")
        if f'name = "{name}"\nversion = "{version}' not in (ROOT / "Cargo.lock").read_text():
            yield words[0]
    if action in ("add", "fuzz", "install"):
        return

    if packages := [name for flag, name in zip(words, words[1:]) if flag in ("-p", "--package")]:
        manifests = {
            folder: text for folder, text in manifests.items() if tomllib.loads(text)["package"]["name"] in packages
        }

    folders = {"--test": "tests", "--bench": "benches", "--example": "examples", "--bin": "src/bin"}
    for flag, word in zip(["", *words], words):
        if flag in folders:

            def is_file(folder):
                return any((folder / folders[flag] / name).exists() for name in (f"{word}.rs", f"{word}/main.rs"))

            exists = any(
                is_file(folder) or f'[[{flag[2:]}]]\nname = "{word}"' in text for folder, text in manifests.items()
            )
        elif flag in ("-p", "--package"):
            exists = any(f'name = "{word}"' in text for text in manifests.values())
        elif flag == "--profile":
            exists = word in WORKSPACE["profile"]
        elif flag == "--features":
            exists = any(word in tomllib.loads(text).get("features", []) for text in manifests.values())
        else:
            exists = word.startswith("-") or any(
                all(name in code_in(folder) for name in word.split("::")) for folder in manifests
            )
        if not exists:
            yield word


def mistakes(line):
    """The words of a developer's command that name nothing in the repository."""
    for command in line.split("|")[0].replace("2>&1", "").split("&&"):
        words = shlex.split(command, comments=True)
        flags = [word[2:].split("=")[0] for word in words if re.match(r"--\w", word) and word != "--help"]
        scripts = [word for word in words if re.match(r"(\.ci|benches|docs/book|deploy|server)/[^*]*$", word)]
        yield from [script for script in scripts if not (ROOT / script).exists()]

        if "cargo" in words:
            words = [word for word in words[words.index("cargo") + 1 :] if not word.startswith("+")]
            yield from mistakes_of_cargo(words)
        elif any(word.endswith("rondache-bench") for word in words):
            yield from [
                flag
                for flag in flags
                if not re.search(rf'\b{flag.replace("-", "_")}:|"{flag}"', code_in(ROOT / "benches"))
            ]
        elif scripts and (ROOT / scripts[0]).is_file():
            yield from [flag for flag in flags if f"--{flag}" not in (ROOT / scripts[0]).read_text()]


class Commands(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def play(self, *played):
        need("unshare", "ip", "redis-cli", "curl", "openssl")
        if (ended := attempt(*NAMESPACES, "true")).returncode != 0:
            print(f"SKIPPED: {ended.stderr}", file=sys.stderr)
            self.skipTest("needs namespaces")

        with ThreadPoolExecutor(2) as pool:
            for ended in pool.map(
                lambda page: attempt(*NAMESPACES, sys.executable, ROOT / "docs/book/session.py", page), played
            ):
                with self.subTest(ended.args[-1]):
                    self.assertEqual(ended.returncode, 0, f"\n{ended.stdout}{ended.stderr}")

    def test_commands_do_what_their_pages_show(self):
        played = [page for page in pages() if any(map(is_played, blocks(page)))]
        self.assertIn(ROOT / "docs/start.md", played)
        self.play(*played)

    def test_rules_in_sentences_and_tables_are_accepted(self):
        rules = [f"redis-cli {span}\n" for span in SPANS if re.match(r"SHIELD SET [^…[]+$", span)]
        self.assertGreater(len(rules), 5)

        (page := self.folder / "rules.md").write_text(f"```sh\n{''.join(rules)}```\n")
        self.play(page)

    def test_subcommands_in_sentences_and_tables_have_their_flags(self):
        calls = [call for span in SPANS if (call := re.match(r"(?:sudo )?rondache ([a-z]+)(.*)", span))]
        self.assertGreater(len(calls), 10)
        for call in calls:
            self.assertLessEqual(
                set(re.findall(r"--[\w-]+", call[2])),
                set(re.findall(r"--[\w-]+", run(PROGRAM, call[1], "--help"))),
                call[0],
            )

    def test_commands_for_developers_name_only_what_exists(self):
        lines = list(filter(is_for_developers, [line for block in BLOCKS for line, _ in commands(block)] + SPANS))
        self.assertGreater(len(lines), 30)
        self.assertFalse([f"{line}: {word}" for line in lines for word in mistakes(line)])

    def test_tests_that_blocks_name_exist(self):
        for block in BLOCKS:
            for file, name in [mark.split() for mark in block.marked("tested by")]:
                self.assertRegex((ROOT / file).read_text(), rf"(fn|def) {name}\(", block.place)

    def test_blocks_of_rust_are_compiled_as_doctests(self):
        crate = (ROOT / "client/src/lib.rs").read_text()
        for block in BLOCKS:
            if block.language.startswith("rust") and not block.marked("copied from"):
                self.assertIn(f'include_str!("../{block.place.split(":")[0].removeprefix("client/")}")', crate)
            for file in block.marked("copied from"):
                self.assertIn(block.text, (ROOT / file).read_text(), block.place)

    def test_blocks_of_json_and_toml_are_valid(self):
        need("openssl")
        make_certificate(self.folder / "node.key", self.folder / "node.crt")
        (self.folder / "ca.crt").symlink_to("node.crt")
        (self.folder / "secret").write_text(run(PROGRAM, "secret"))

        for block in BLOCKS:
            if block.language == "json":
                json.loads(block.text)
            if block.language == "toml":
                (config := self.folder / "rondache.toml").write_text(
                    re.sub(r"/(etc|var/\w+)/rondache", str(self.folder), block.text)
                )
                run(PROGRAM, "check", "--config", config)

    def test_chart_takes_the_values_of_the_guide(self):
        need("helm")
        [(values, _), (install, _), _] = next(
            commands(block) for block in BLOCKS if "helm upgrade --install" in block.text
        )
        (self.folder / "deploy").symlink_to(ROOT / "deploy")
        objects = run("bash", "-ec", f"{values}\n{install.replace('upgrade --install', 'template')}", cwd=self.folder)
        self.assertRegex(objects, r"kind: StatefulSet\nmetadata:\n  name: cache-rondache\n")

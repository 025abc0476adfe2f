"""Reads the documents: their links, headings and blocks of code."""

import os
import re
from collections import Counter
from dataclasses import dataclass

from pykit import ROOT

DOCS = ROOT / "docs"

BLOCK = re.compile(
    r"(?P<marks>(?:^ *<!--.*-->\n)*)^(?P<indent> *)```(?P<language>.*)\n(?P<text>(?:.*\n)*?) *```$", re.M
)
# A link's target, unless it has a scheme. Code matches first, so that nothing in it is taken for a link.
LINK = re.compile(r"(?s:```.*?```)|`[^`]*`|(?<=\]\()(?!\w+:)(?P<file>[^)#\s]*)(?P<anchor>#[^)\s]*)?(?=\))")


@dataclass
class Block:
    place: str
    language: str
    text: str
    marks: list

    def marked(self, name):
        """The texts of the comments `<!-- name: text -->` directly above the block."""
        return [mark.removeprefix(f"{name}: ") for mark in self.marks if mark.startswith(f"{name}: ")]


def links(page):
    """Pairs of a file in the repository and an anchor, which may be empty."""
    found = [link for link in LINK.finditer(page.read_text()) if link["file"] is not None]
    return [
        ((page.parent / link["file"]).resolve() if link["file"] else page, (link["anchor"] or "#")[1:])
        for link in found
    ]


def pages():
    return [file for file, _ in links(DOCS / "SUMMARY.md")]


def prose(page):
    return BLOCK.sub("", page.read_text())


def anchors(page):
    """The anchors that GitHub and GitLab give to the headings."""
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    names = Counter(re.sub(r"\]\(.*?\)|[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return {f"{name}-{at}" if at else name for name, count in names.items() for at in range(count)}


def blocks(page):
    text = page.read_text()
    for found in BLOCK.finditer(text):
        line = text.count("\n", 0, found.start("language")) + 1
        code = re.sub(f"(?m)^{found['indent']}", "", found["text"])
        yield Block(
            f"{os.path.relpath(page, ROOT)}:{line}",
            found["language"],
            code,
            re.findall("<!-- (.*) -->", found["marks"]),
        )


def commands(block):
    """Pairs of a command and the output that is shown for it. In a block without prompts that is None."""
    if block.language in ("text", "toml", "json", "yaml", "java", "rust", "rust,no_run"):
        return []
    assert block.language in ("", "sh", "console"), f"{block.place}: no test knows the language {block.language}"

    text = re.sub(r"\\\n *", "", block.text)
    if text.startswith("$ "):
        return re.findall(r"(?m)^\$ (.*)\n((?:(?!\$ ).*\n)*)", text)
    return [(line, None) for line in text.splitlines() if line.strip() and not line.startswith("#")]


def is_for_developers(line):
    """Whether the line builds, tests or measures. That takes minutes or hours, so it is checked without being run."""
    programs = r"cargo |mdbook |rondache-bench |target/\w+/rondache-bench |(\.ci|benches|docs/book|deploy|server)/\S"
    return bool(re.match(rf"(cd \S+ && |\w+=\S+ |\. |python3 |pg_virtualenv -t )*({programs})", line))

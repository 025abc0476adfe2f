"""Links and anchors, as a git host shows them and in the built book. Links to other sites are not followed."""

import html
import re
import tempfile
import unittest
from pathlib import Path
from urllib.parse import unquote

from pages import DOCS, anchors, links, pages
from pykit import ROOT, need, run


class Sources(unittest.TestCase):
    def test_every_link_has_its_file_and_its_anchor(self):
        found = [(page, *link) for page in pages() for link in links(page)]
        self.assertGreater(len(found), 100)

        def is_broken(file, anchor):
            return not file.is_file() or anchor and anchor not in anchors(file)

        self.assertFalse([f"{page}: {file}#{anchor}" for page, file, anchor in found if is_broken(file, anchor)])

    def test_contents_list_every_page(self):
        linked = {file for page in pages() for file, _ in links(page) if file.suffix == ".md"}
        self.assertEqual({*DOCS.rglob("*.md"), *linked} - set(pages()), {DOCS / "SUMMARY.md"})

    def test_readme_is_short(self):
        self.assertLess(len((ROOT / "README.md").read_text().split()), 1200)


class Book(unittest.TestCase):
    def test_every_link_has_its_file_and_its_anchor(self):
        need("mdbook")
        book = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        run("mdbook", "build", "docs", "--dest-dir", book, cwd=ROOT)
        texts = {page: page.read_text() for page in book.rglob("*.html") if page.name != "404.html"}
        self.assertGreater(len(texts), len(pages()))

        broken = []
        for page, text in texts.items():
            for target in re.findall(r'<\w[^<>]* (?:href|src)="(?!\w+:)([^"]*)"', text):
                name, _, anchor = unquote(html.unescape(target)).partition("#")
                file = (page.parent / name).resolve() if name else page
                if (
                    not (file.is_relative_to(book) and file.is_file())
                    or anchor
                    and f' id="{anchor}"' not in texts[file]
                ):
                    broken.append(f"{page.name}: {target}")

        self.assertFalse(broken)

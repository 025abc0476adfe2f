"""A preprocessor for mdBook, which gathers what lies outside of docs/ into the book.

Links are written for a git host, where they reach the whole repository. In the book a page from outside gets a name
beside the others, a picture from outside is embedded, and any other file that is linked becomes a page of an appendix.
"""

import base64
import json
import mimetypes
import sys

from pages import DOCS, LINK, pages
from pykit import ROOT


def name_in_book(file):
    if file.is_relative_to(DOCS):
        return str(file.relative_to(DOCS))
    name = "-".join(file.relative_to(ROOT).parts).lower().removesuffix(".md").removesuffix("-readme")
    # The prefix keeps SECURITY.md apart from docs/security.md.
    return "index.md" if name == "readme" else f"repository-{name}.md"


def relink(page, text, appendix):
    def replace(link):
        if not link["file"]:
            return link[0]

        file = (page.parent / link["file"]).resolve()
        if file == DOCS / "SUMMARY.md":
            return "toc.html"

        if not file.is_relative_to(DOCS) and file not in pages():
            if (kind := mimetypes.guess_type(file)[0] or "").startswith("image/"):
                return f"data:{kind};base64,{base64.b64encode(file.read_bytes()).decode()}"
            appendix.add(file)
        return name_in_book(file) + (link["anchor"] or "")

    return LINK.sub(replace, text)


def gather(items, appendix):
    for chapter in [item["Chapter"] for item in items if "Chapter" in item]:
        page = (DOCS / chapter["path"]).resolve()
        chapter.update(path=name_in_book(page), content=relink(page, chapter["content"], appendix))
        gather(chapter["sub_items"], appendix)


def listing(file):
    name = str(file.relative_to(ROOT))
    content = f"# {name}\n\n`````{file.suffix[1:] or 'text'}\n{file.read_text()}`````\n"
    return {
        "Chapter": {"name": name, "content": content, "path": name_in_book(file), "sub_items": [], "parent_names": []}
    }


# mdBook first asks, by arguments, whether its renderer is supported.
if len(sys.argv) == 1:
    _, book = json.load(sys.stdin)
    gather(book["items"], files := set())
    book["items"] += [{"PartTitle": "Linked files"}, *map(listing, sorted(files))]
    json.dump(book, sys.stdout)

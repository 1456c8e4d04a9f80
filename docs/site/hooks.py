"""MkDocs hooks that publish the repository's Markdown unchanged.

The site has the repository's layout, so relative links mean the same in both.
Pages are rendered as CommonMark, as in a repository browser: MkDocs' own
dialect garbles lists that are indented by fewer than four spaces.
"""

import logging
import posixpath
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import pygments
import yaml
from markdown.extensions.toc import nest_toc_tokens
from markdown_it import MarkdownIt
from markdown_it.common.utils import escapeHtml
from markdown_it.token import Token
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.structure.toc import get_toc
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_by_name
from pygments.util import ClassNotFound

ROOT = Path(__file__).resolve().parents[2]
HOME = "README.md"
INDEX = "docs/README.md"
IMAGES = (".png", ".svg", ".jpg", ".gif")
REDIRECTS = "docs/site/redirects.yml"

# The script keeps the heading that a reader has asked for, which a refresh would drop.
REDIRECT_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>This page has moved</title>
<link rel="canonical" href="{page}">
<script>location.replace("{page}" + (location.hash || "{fragment}"))</script>
<noscript><meta http-equiv="refresh" content="0; url={page}{fragment}"></noscript>
<p>This page has <a href="{page}{fragment}">moved</a>.</p>
</html>
"""

# In strict mode, a warning fails the build.
log = logging.getLogger("mkdocs.hooks")


def highlight(code: str, language: str, _attributes: str) -> str:
    try:
        lexer = get_lexer_by_name(language)
    except ClassNotFound:
        return ""
    html = pygments.highlight(code, lexer, HtmlFormatter(nowrap=True))
    return f'<pre class="highlight"><code>{html}</code></pre>'


parser = MarkdownIt("commonmark", {"highlight": highlight})
parser.enable(["table", "strikethrough"])


class Document:
    """A parsed Markdown file. Paths are relative to the repository."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.tokens = parser.parse((ROOT / path).read_text(encoding="utf-8"))
        self.headings: list[dict[str, Any]] = []
        seen: Counter[str] = Counter()
        for token, inline in zip(self.tokens, self.tokens[1:]):
            if token.type != "heading_open":
                continue
            assert inline.children is not None
            text = "".join(child.content for child in inline.children)
            # GitHub's rule, so that one anchor works in both places.
            slug = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
            anchor = f"{slug}-{seen[slug]}" if seen[slug] else slug
            seen[slug] += 1
            token.attrs["id"] = anchor
            permalink = f'<a class="headerlink" href="#{anchor}" title="Link to this section">¶</a>'
            inline.children.append(Token("html_inline", "", 0, content=permalink))
            self.headings.append({"level": int(token.tag[1]), "id": anchor, "name": escapeHtml(text)})

    def has_heading(self, anchor: str) -> bool:
        return any(heading["id"] == anchor for heading in self.headings)

    def links(self, blocks: list[Token] | None = None) -> Iterator[tuple[Token, str, str]]:
        """Yields the token, path and anchor of each local link and image."""
        for block in blocks or self.tokens:
            for token in block.children or []:
                if token.type not in ("link_open", "image"):
                    continue
                url = urlsplit(str(token.attrs[url_attribute(token)]))
                if url.scheme or url.netloc:
                    continue
                path = posixpath.join(posixpath.dirname(self.path), unquote(url.path))
                yield token, posixpath.normpath(path) if url.path else self.path, unquote(url.fragment)


def url_attribute(token: Token) -> str:
    return "src" if token.type == "image" else "href"


documents: dict[str, Document] = {}


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the pages under docs/, and every file that their links lead to."""
    documents.clear()
    pending = [HOME, config.theme["logo"]]
    pending += sorted(page.relative_to(ROOT).as_posix() for page in ROOT.glob("docs/**/*.md"))
    added = set()
    while pending:
        path = pending.pop()
        if path in added or not in_repository(path) or (ROOT / path).is_dir():
            continue
        added.add(path)
        files.append(site_file(path, config))
        if path.endswith(".md"):
            documents[path] = Document(path)
            pending += [target for _, target, _ in documents[path].links()]
    for document in documents.values():
        check_links(document)
    config.nav = navigation(documents[INDEX])
    return files


def in_repository(path: str) -> bool:
    return not path.startswith(("..", "/")) and (ROOT / path).exists()


def site_file(path: str, config: MkDocsConfig) -> File:
    file = File(path, str(ROOT), config.site_dir, config.use_directory_urls)
    if not path.endswith((".md", *IMAGES)):
        # Browsers then display source files, and the Go tools skip the copies.
        file.dest_uri += ".txt"
        file.abs_dest_path += ".txt"
        file.url += ".txt"
    return file


def check_links(document: Document) -> None:
    for _, path, anchor in document.links():
        if not in_repository(path):
            log.warning("%s links to %s, which does not exist", document.path, path)
        elif anchor and path in documents and not documents[path].has_heading(anchor):
            log.warning("%s links to %s#%s, and that page has no such heading", document.path, path, anchor)


def navigation(index: Document) -> list[dict[str, Any]]:
    """Lists each page under the first heading of the index that links to it."""
    sections: list[tuple[str, list[str]]] = []
    listed = {HOME, INDEX}
    for token, inline in zip(index.tokens, index.tokens[1:]):
        if token.type == "heading_open" and token.tag != "h1":
            sections.append((inline.content, []))
        for _, path, _ in index.links([inline]):
            if sections and path in documents and path not in listed:
                listed.add(path)
                sections[-1][1].append(path)
    return [{"Home": HOME}, *({title: pages} for title, pages in sections if pages), {"All pages": INDEX}]


def on_page_markdown(_markdown: str, **_: object) -> str:
    """Leaves nothing for MkDocs' own renderer to do."""
    return ""


def on_page_content(_html: str, page: Page, files: Files, **_: object) -> str:
    document = documents[page.file.src_uri]
    for token, path, anchor in document.links():
        target = files.get_file_from_path(path)
        if target:
            url = target.url_relative_to(page.file)
            token.attrs[url_attribute(token)] = f"{url}#{anchor}" if anchor else url
        else:
            token.attrs = {"class": "directory", "title": f"{path}/ in the repository"}
    page.toc = get_toc(nest_toc_tokens([dict(heading) for heading in document.headings]))
    return parser.renderer.render(document.tokens, parser.options, {})


def on_post_build(config: MkDocsConfig) -> None:
    """Writes a redirect at each former path of a page."""
    moves: dict[str, str] = yaml.safe_load((ROOT / REDIRECTS).read_text(encoding="utf-8"))
    for old, new in moves.items():
        target, _, anchor = new.partition("#")
        write_redirect(f"docs/{old}", f"docs/{target}", anchor, config)


def write_redirect(old: str, target: str, anchor: str, config: MkDocsConfig) -> None:
    if old in documents:
        log.warning("%s redirects %s, which exists", REDIRECTS, old)
        return
    if target not in documents or (anchor and not documents[target].has_heading(anchor)):
        log.warning("%s redirects %s to %s#%s, which does not exist", REDIRECTS, old, target, anchor)
        return

    file = site_file(old, config)
    page = site_file(target, config).url_relative_to(file)
    html = REDIRECT_PAGE.format(page=page, fragment=f"#{anchor}" if anchor else "")

    destination = Path(file.abs_dest_path)
    destination.parent.mkdir(parents=True, exist_ok=True)
    destination.write_text(html, encoding="utf-8")

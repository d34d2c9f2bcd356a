"""Reads commands and programs from the manual, so that the tests run them as they are printed."""

import re
import shlex
from dataclasses import dataclass

from .tools import ROOT


@dataclass(frozen=True)
class Guide:
    text: str

    @staticmethod
    def read(*pages: str) -> Guide:
        return Guide("".join((ROOT / f"docs/{page}.md").read_text() for page in pages))

    def blocks(self, heading: str = "", language: str = r"\w+") -> list[str]:
        """The code blocks of the section with this heading, or of the whole guide."""
        text = self.text
        if heading:
            _, found, rest = text.partition(f"\n## {heading}\n")
            assert found, f"the guide has no section {heading!r}"
            text = rest.split("\n## ")[0]
        return re.findall(rf"^ *```{language}\n(.*?)^ *```$", text, re.MULTILINE | re.DOTALL)

    def block(self, language: str, word: str = "") -> str:
        """The only block in this language that has the word."""
        [source] = [it for it in self.blocks(language=language) if word in it]
        return source

    def packages(self, installer: str) -> list[str]:
        """What the guide installs with `pip` or `npm`."""
        return shlex.split(" ".join(re.findall(rf"^{installer} install (.*)$", self.text, re.MULTILINE)))


HTTP_GUIDE = Guide.read("http")

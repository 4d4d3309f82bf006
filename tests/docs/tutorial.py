"""Follow a tutorial by running the code blocks of its page.

`sh` and `python` blocks are run. A `text` block quotes the output of the block before it: each of its lines
must be printed, in that order, and `...` stands for anything.
"""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.forked_workers import warm_python
from tests.ports import find_free_port
from tests.waiting import child_process, wait_for_line

ROOT = Path(__file__).parents[2]
GUIDE = ROOT / "docs/guide"


def images_folder(default):
    """Where a test saves the images that its page shows."""
    return Path(os.environ.get("SCREENSHOTS", default))


def blocks_of(text):
    """The language and the content of each code block."""
    return re.findall(r"^```(\w*)\n(.*?)^```$", text, re.M | re.S)


def unprinted(quoted, output):
    """The first quoted line that the output lacks, or None. The width of spaces does not count."""
    printed = (" ".join(line.split()) for line in output.splitlines())
    for line in quoted.splitlines():
        pattern = ".*".join(re.escape(" ".join(part.split())) for part in line.split("..."))
        if line.strip() not in ("", "...") and not any(re.fullmatch(pattern, one) for one in printed):
            return line
    return None


class Reader:
    """A terminal in `root`, which stands in for a clone, and the numbered steps of a page."""

    def __init__(self, name, root):
        self.text = (GUIDE / name).read_text(encoding="utf-8")
        sections = re.split(r"^## ", self.text, flags=re.M)
        self.steps = {section.partition(".")[0]: blocks_of(section) for section in sections}
        self.folder = root
        (root / "bench").symlink_to(ROOT / "bench")
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith("NEXTSCALE_")}
        self.environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self._last_folder = root / "pwd"

    def follow(self, step):
        """Run the remaining blocks of a step; return all that they print."""
        outputs = []
        for language, code in self.steps.pop(str(step)):
            if language == "text":
                assert unprinted(code, outputs[-1]) is None, outputs[-1]
            else:
                outputs.append(self.run(language, code))
        return "".join(outputs)

    @contextmanager
    def serve(self, step):
        """Follow a step that ends with `nextscale up`, but on a free port; yield its address."""
        _, command = self.steps[str(step)].pop()
        self.follow(step)
        with serving(command, self.folder, self.environment) as address:
            yield address

    def has_finished(self):
        """Whether no block of the page is left."""
        return not any(self.steps.values())

    def run(self, language, code):
        """Run one block; return what it prints."""
        forked = f'nextscale() {{ "{warm_python()}" "$(type -P nextscale)" "$@"; }}'
        shell = ["bash", "-ec", f'{forked}\n{code}pwd > "$0"', self._last_folder]
        command = {"sh": shell, "python": [warm_python(), "-c", code]}[language]
        pipe = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(command, cwd=self.folder, env=self.environment, **pipe)
        print(code, done.stdout, sep="\n")
        assert done.returncode == 0
        if language == "sh":
            self.folder = Path(self._last_folder.read_text().strip())
        return done.stdout


@contextmanager
def serving(command, folder, environment=None):
    """Run a command line of `nextscale up` or `nextscale serve` on a free port; yield its address."""
    port = find_free_port()
    shell = ["bash", "-c", f"exec {command.strip()} --port {port}"]
    with child_process(
        shell, stop_signal=signal.SIGINT, cwd=folder, env=environment, stdout=subprocess.PIPE
    ) as process:
        wait_for_line(process.stdout, "the server's address", containing=f"is at http://127.0.0.1:{port}")
        yield f"http://127.0.0.1:{port}"

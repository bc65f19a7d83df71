"""The state of a file is what `realpath` and `stat` give, also where the cache does without them."""

import os
import stat
from itertools import product
from pathlib import Path

from durable_queue._cache.files import NoFileError, state_of
from tests.helpers.platforms import needs_symlinks

NAMES = ["file", "folder", "to_file", "to_folder", "to_nothing", "loop", "missing", ".", "..", ""]


def expected_state_of(path):
    try:
        found = os.stat(path)  # noqa: PTH116 - a Path would tidy the text
    except FileNotFoundError, NotADirectoryError:
        return path, os.path.realpath(path), None, None
    if not stat.S_ISREG(found.st_mode):
        raise NoFileError
    return path, os.path.realpath(path), found.st_size, found.st_mtime_ns


def answer(look, path):
    try:
        return look(path)[:4]
    except (OSError, ValueError) as error:
        return type(error)


@needs_symlinks
def test_every_spelling_of_a_path_gives_the_state_of_its_real_file(tmp_path, monkeypatch):
    here = tmp_path.resolve() / "folder"
    (here / "folder" / "folder").mkdir(parents=True)
    monkeypatch.chdir(here)
    for folder in map(Path, ["..", ".", "folder", "folder/folder"]):
        (folder / "file").write_text(str(folder))
        targets = {
            "to_file": "file",
            "to_folder": here / "folder/folder",
            "to_nothing": "missing",
            "loop": "loop",
        }
        for name, target in targets.items():
            (folder / name).symlink_to(target)
    endings = ["/".join(names) for depth in (1, 2, 3) for names in product(NAMES, repeat=depth)]

    for path in map("".join, product(["", f"{here}/", f"/{here}/"], [*endings, "file\0", "folder\0/file"])):
        assert answer(state_of, path) == answer(expected_state_of, path), path

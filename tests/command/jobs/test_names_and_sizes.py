"""Jobs files with names in any script, and files that are too large."""

import io
import sys
from pathlib import Path

import pytest

from durable_queue._command.jobs import jobfile
from durable_queue._command.jobs.jobfile import JobFileError, read_job_file


def read(folder, name, needed=None):
    path = folder / "jobs.toml"
    path.write_text(
        f"[limits]\n'{name}' = 1\n[[job]]\nname = '{name}'\nrun = 'a'\nuses = ['{name}']\n"
        f"[[job]]\nname = 'last'\nrun = 'b'\nneeds = ['{needed or name}']\n",
        encoding="utf-8",
    )
    return read_job_file(path)


NAMES = {
    "joined emoji": "build \U0001f469\u200d\U0001f4bb",
    "flag of Wales": "\U0001f3f4\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f",
    "emoji that Python does not know yet": "\U0001faff",
    "no-break space": "10\u00a0GB",
    "screenshot of macOS": "9.41.00\u202fAM.png",
    "ideographic space": "日本\u3000語",
    "Persian non-joiner": "نامه\u200cی",
    "soft hyphen": "Daten\u00adbank",
    "icon of a font": "\uf8ff",
}


@pytest.mark.parametrize("name", NAMES.values(), ids=NAMES)
def test_a_name_is_kept_as_it_is_written(tmp_path, name):
    file = read(tmp_path, name)

    assert list(file.jobs) == [name, "last"]
    assert (file.jobs["last"].needs, file.limits) == ((name,), {name: 1})


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("a\u2028b", r'contains "\u2028"'),
        ("a\u202eb", r'contains "\u202e"'),
        ("a\u0085b", r'contains "\u0085"'),
        ("\u200d\u00a0\u2060", "must not be blank"),
        ("a\u00a0", "must not begin or end with a space"),
    ],
)
def test_a_name_that_would_disturb_a_line_or_not_show_is_refused(tmp_path, name, problem):
    with pytest.raises(JobFileError) as caught:
        read(tmp_path, name)

    assert caught.value.problems[-1].endswith(problem)


@pytest.mark.parametrize(
    ("name", "shown"), [("10\u00a0GB", r"10\u00a0GB"), ("10 GB\U000e007f", r"10 GB\U000e007f")]
)
def test_a_name_that_only_looks_the_same_is_suggested_with_the_escapes_of_toml(tmp_path, name, shown):
    with pytest.raises(JobFileError) as caught:
        read(tmp_path, name, "10 GB")

    assert str(caught.value).endswith(f'did you mean "{shown}"?')


@pytest.mark.parametrize("name", ["jobs.toml", "-"])
def test_a_file_is_read_only_up_to_its_limit(tmp_path, monkeypatch, name):
    def read_padded(size):
        content = b"[[job]]\nname = 'a'\nrun = 'a'\n#".ljust(size)
        Path("jobs.toml").write_bytes(content)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content), "utf-8"))
        return read_job_file(Path(name))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(jobfile, "_SIZE_LIMIT", 2**20)
    assert list(read_padded(2**20).jobs) == ["a"]
    for size in 2**20 + 1, 2**22:
        with pytest.raises(JobFileError, match=f"^{name}: is larger than 1 MiB"):
            read_padded(size)
        assert sys.stdin.buffer.tell() <= 2**20 + 1

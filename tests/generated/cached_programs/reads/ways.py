"""The ways in which a generated function reads and writes files.

Each way shows all that it reads in its value. So a call has to run again exactly if its plain value has changed.

In the texts, `WAY` is the name of one use of a way, which is also the name of its folder. `key` is the text of a row.
`SLOT` is one of a few texts that have nothing of the row in them, and several rows share each of those.
"""

from importlib.util import find_spec
from typing import NamedTuple

SLOTS = ["east", "north", "west"]


class Way(NamedTuple):
    """A way to use files.

    Attributes:
        expression: gives its value.
        files: the names in its folder. `{key}` and `{slot}` stand for each of those.
        definition: what the expression needs.
        optional: the names of the files that may be absent.
        keeps: whether a later call may use what an earlier one has loaded.
        reloads: whether it notices an edit of a file that it keeps.
        output: the name of a file that it writes, and whose path is its value.
    """

    expression: str
    files: tuple[str, ...] = ()
    definition: str = ""
    optional: tuple[str, ...] = ()
    keeps: bool = False
    reloads: bool = False
    output: str | None = None

    @property
    def is_clear_in_batch(self):
        """Whether the name of each file shows which items of a batch use it."""
        is_by_slot = any("{slot}" in one for one in self.files)
        return not (is_by_slot or any("{key}/" in one for one in self.optional))


_OF_ROW, _OF_SLOT, _SHARED = ("{key}.txt",), ("{slot}.txt",), ("all.txt",)
_PARTS = ("part-1.txt", "part-2.txt", "part-3.txt")
_READ = "def WAY_read(name):\n    return Path('WAY', f'{name}.txt').read_text()\n"

WITHOUT_KEEPER = {
    "name from the row": Way("Path(f'WAY/{key}.txt').read_text()", _OF_ROW),
    "name from a slot": Way("WAY_read(SLOT)", _OF_SLOT, _READ),
    "fixed name": Way("Path('WAY/all.txt').read_text()", _SHARED),
    "folder in a global": Way("(WAY_DIR / (key + '.txt')).read_text()", _OF_ROW, "WAY_DIR = Path('WAY')"),
    "absolute name": Way("(Path(__file__).parent / 'WAY' / f'{key}.txt').read_text()", _OF_ROW),
    "numbered files": Way("[WAY_read(f'part-{n}') for n in (1, 2, 3)]", _PARTS, _READ),
    "exists": Way("WAY_read(key) if os.path.exists(f'WAY/{key}.txt') else None", (), _READ, _OF_ROW),
    "only exists": Way("Path('WAY', f'{key}.txt').is_file()", optional=_OF_ROW),
    "open or default": Way(
        "WAY_try(key)",
        definition=_READ
        + "def WAY_try(key):\n    with contextlib.suppress(FileNotFoundError):\n        return WAY_read(key)",
        optional=_OF_ROW,
    ),
    "listdir": Way("sorted(os.listdir('WAY'))", _SHARED, optional=_OF_SLOT),
    "walk": Way(
        "sorted(name for *_, names in os.walk('WAY') for name in names)",
        ("sub/all.txt",),
        optional=("sub/{slot}.txt",),
    ),
    "glob": Way(
        "[Path(one).read_text() for one in sorted(glob.glob('WAY/*.txt'))]", _SHARED, optional=_OF_SLOT
    ),
    "glob of the row": Way(
        "[(one.name, one.read_text()) for one in sorted(Path('WAY', key).rglob('*.txt'))]",
        ("{key}/all.txt",),
        optional=("{key}/more.txt", "{key}/sub/deep.txt"),
    ),
    "thread": Way(
        "WAY_in_thread(key)",
        _OF_ROW,
        _READ + "def WAY_in_thread(key):\n"
        "    found = []\n"
        "    thread = threading.Thread(target=lambda: found.append(WAY_read(key)))\n"
        "    thread.start()\n"
        "    thread.join()\n"
        "    return found",
    ),
    "shared executor": Way(
        "WAY_POOL.submit(WAY_read, key).result()", _OF_ROW, _READ + "WAY_POOL = ThreadPoolExecutor(2)"
    ),
    "map of a shared executor": Way(
        "list(WAY_POOL.map(WAY_read, [SLOT, 'all']))",
        _OF_SLOT + _SHARED,
        _READ + "WAY_POOL = ThreadPoolExecutor(1)",
    ),
    "log": Way(
        "WAY_log(key)",
        _SHARED,
        "def WAY_log(key):\n    with open('WAY/calls.txt', 'a') as log:\n        print(key, file=log)",
    ),
    "dump": Way(
        "WAY_dump(key)",
        _OF_ROW,
        _READ + "def WAY_dump(key):\n"
        "    Path('WAY/last.json').write_text(json.dumps(key))\n"
        "    return WAY_read(key)",
    ),
    "temporary file": Way(
        "WAY_copy(key)",
        _OF_ROW,
        _READ + "def WAY_copy(key):\n"
        "    with tempfile.TemporaryDirectory() as folder:\n"
        "        Path(folder, 'copy.txt').write_text(WAY_read(key))\n"
        "        return Path(folder, 'copy.txt').read_text()",
    ),
    "output": Way(
        "WAY_save(key)",
        _OF_ROW,
        _READ + "def WAY_save(key):\n"
        "    Path(name := f'WAY/{key}.out').write_text(WAY_read(key))\n"
        "    return name",
        output="{key}.out",
    ),
}

SLOW = {
    "subprocess": Way(
        "subprocess.check_output([sys.executable, '-IS', '-c', WAY_CODE, f'WAY/{key}.txt'], text=True)",
        _OF_ROW,
        "WAY_CODE = 'import sys; print(open(sys.argv[1]).read())'",
    )
}

_MEMOS = {
    "functools.cache": "@functools.cache\n" + _READ.replace("WAY_read", "WAY_load"),
    "lru_cache around a reader": _READ + "WAY_load = functools.lru_cache(2)(WAY_read)",
    "dict": _READ + "WAY_MEMO = {}\n"
    "def WAY_load(name):\n"
    "    if name not in WAY_MEMO:\n"
    "        WAY_MEMO[name] = WAY_read(name)\n"
    "    return WAY_MEMO[name]",
    "own decorator": "def WAY_memoize(function):\n"
    "    known = {}\n"
    "    def wrapper(name):\n"
    "        if name not in known:\n"
    "            known[name] = function(name)\n"
    "        return known[name]\n"
    "    return wrapper\n"
    "@WAY_memoize\n" + _READ.replace("WAY_read", "WAY_load"),
    "object": _READ + "class WAY_Store:\n"
    "    def __init__(self):\n"
    "        self.known = {}\n"
    "    def get(self, name):\n"
    "        if name not in self.known:\n"
    "            self.known[name] = WAY_read(name)\n"
    "        return self.known[name]\n"
    "WAY_STORE = WAY_Store()\n"
    "def WAY_load(name):\n"
    "    return WAY_STORE.get(name)",
    "cache in an executor": "@functools.cache\n" + _READ + "WAY_POOL = ThreadPoolExecutor(2)\n"
    "def WAY_load(name):\n"
    "    return WAY_POOL.submit(WAY_read, name).result()",
    "import_module": "def WAY_load(name):\n    return importlib.import_module(f'WAY.{name}').TEXT",
}
for _reloads in (True, False):
    if find_spec("jinja2"):
        _MEMOS[f"Jinja with auto_reload={_reloads}"] = (
            "import jinja2\n"
            f"WAY_ENV = jinja2.Environment(loader=jinja2.FileSystemLoader('WAY'), auto_reload={_reloads})\n"
            "def WAY_load(name):\n"
            "    return WAY_ENV.get_template(f'{name}.txt').render()"
        )
    else:
        # Another memo takes its place, so that a seed draws the same story everywhere.
        _MEMOS[f"stand-in {int(_reloads)} for Jinja"] = _MEMOS["functools.cache"]

_USES_OF_MEMO = {
    "one file": ("WAY_load('all')", _SHARED),
    "by row": ("WAY_load(key)", _OF_ROW),
    "by slot": ("WAY_load(SLOT)", _OF_SLOT),
    "by row and one file": ("[WAY_load(key), WAY_load('all')]", _OF_ROW + _SHARED),
    "by row and the first row": ("[WAY_load(key), WAY_load(FIRST)]", _OF_ROW),
    "in a loop": ("[WAY_load(f'part-{n}') for n in (1, 2, 3)]", _PARTS),
}

MEMOS = {
    f"{memo}, {use}": Way(
        expression,
        tuple(one.replace(".txt", ".py") for one in files) if memo == "import_module" else files,
        definition,
        keeps=True,
        reloads="auto_reload=True" in memo,
    )
    for memo, definition in _MEMOS.items()
    for use, (expression, files) in _USES_OF_MEMO.items()
}

OTHER_KEEPERS = {
    "lazy global": Way(
        "WAY_get()",
        _SHARED,
        _READ + "WAY_TEXT = None\n"
        "def WAY_get():\n"
        "    global WAY_TEXT\n"
        "    if WAY_TEXT is None:\n"
        "        WAY_TEXT = WAY_read('all')\n"
        "    return WAY_TEXT",
        keeps=True,
    ),
    "cached_property": Way(
        "WAY_SETTINGS.text",
        _SHARED,
        _READ + "class WAY_Settings:\n"
        "    @functools.cached_property\n"
        "    def text(self):\n"
        "        return WAY_read('all')\n"
        "WAY_SETTINGS = WAY_Settings()",
        keeps=True,
    ),
    "kept glob": Way(
        "WAY_all()",
        _SHARED,
        "@functools.cache\n"
        "def WAY_all():\n"
        "    return {one.name: one.read_text() for one in sorted(Path('WAY').glob('*.txt'))}",
        _OF_SLOT,
        keeps=True,
    ),
    "kept table of all rows": Way(
        "WAY_all()[key]",
        _OF_ROW,
        "@functools.cache\n"
        "def WAY_all():\n"
        "    return {one.stem: one.read_text() for one in Path('WAY').iterdir()}",
        keeps=True,
    ),
    "kept optional file": Way(
        "WAY_get()",
        (),
        _READ + "@functools.cache\n"
        "def WAY_get():\n"
        "    return WAY_read('all') if Path('WAY', 'all' + os.extsep + 'txt').exists() else None",
        _SHARED,
        keeps=True,
    ),
    "late import": Way(
        "WAY_get()",
        ("late.py",),
        "def WAY_get():\n    from WAY import late\n    return late.TEXT",
        keeps=True,
    ),
}


class Argument(NamedTuple):
    """What a function gets for a row.

    Attributes:
        annotation: that of the parameter.
        of_key: makes the argument from `key`.
        to_key: makes the key from `row`.
        way: reads the files that `row` names.
    """

    annotation: str
    of_key: str
    to_key: str
    way: Way = Way("None")


ARGUMENTS = {
    "name": Argument("str", "key", "row"),
    "number": Argument("int", "int(key)", "str(row)"),
    "record": Argument("dict[str, str]", "{'name': key, 'kind': 'all'}", "row['name']"),
    "Path": Argument("Path", "Path('rows', key + '.txt')", "row.stem", Way("row.read_text()", _OF_ROW)),
    "name of a file": Argument(
        "str", "f'rows/{key}.txt'", "Path(row).stem", Way("Path(row).read_text()", _OF_ROW)
    ),
    "folder": Argument(
        "Path",
        "Path('rows', key)",
        "row.name",
        Way(
            "[one.read_text() for one in sorted(row.iterdir())]",
            ("{key}/all.txt",),
            optional=("{key}/more.txt",),
        ),
    ),
}

"""A value that 0.4.0 accepts has the same text and facts today, because they name cache entries and runs."""

import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT
from tests.earlier_releases.releases import THIS_RELEASE
from tests.helpers.earlier_releases import packages_of

pytestmark = [pytest.mark.slow, pytest.mark.integration]

# Prints what is stored for each value of the generated programs, in each container and under each annotation.
PROGRAM = """
from tests.generated.plain_calls import kinds, programs
exec("\\n".join([programs.HEADER.rpartition("\\n")[0], *programs.IMPORTS.values()]))
from durable_queue import PayloadError
from durable_queue.serialization import make_converter
from durable_queue._core.values.codec import write_result
from durable_queue._core.values.values import ValueCodecs

codecs = ValueCodecs(make_converter())
AROUND = {"{}": "{}", "list[{}]": "[{}]", "dict[str, {}]": "{{'b': {0}, 'a': {0}}}", "Box[{}]": "Box({})"}
for kind, values in kinds.VALUES.items():
    for value in [*values, *(text for text, _ in kinds.NUMPY_VALUES.get(kind, ()))]:
        for outer, holder in AROUND.items():
            source = holder.format(value)
            for annotation in (outer.format(kind), "Any", None):
                try:
                    if annotation is None:
                        stored = write_result(codecs.converter, eval(source))
                    else:
                        stored = codecs.of(eval(annotation)).write(eval(source))
                except PayloadError:
                    continue
                print(ascii((source, annotation, stored)))
"""


def test_the_stored_form_of_a_value_is_that_of_0_4_0():
    """S2.2: that includes the texts and dicts which look like the stored form of NaN."""

    def stored_by(library, program):
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(library), str(ROOT)])}
        command = [sys.executable, "-BPc", program]
        return set(subprocess.check_output(command, env=environment, text=True).splitlines())

    earlier = stored_by(packages_of("2c04459"), PROGRAM.replace("_core.values.", "serialization._"))
    today = stored_by(THIS_RELEASE, PROGRAM)

    assert earlier - today == set()
    assert len(today) > len(earlier) > 500
    assert any("$float" in line for line in earlier)

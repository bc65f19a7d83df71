"""A value that 0.4.0 accepts can be given the same text and facts today, because they name cache entries and runs."""

import ast
import os
import subprocess
import sys

import pytest

from durable_queue._core.model.earlier_values import earlier_form
from durable_queue._core.model.facts import CLASS, facts_from, facts_text, without_facts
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
                print(ascii(((source, annotation), stored)))
"""
IMPORTS_OF_0_4_0 = """
from durable_queue.serialization._codec import write_result
from durable_queue.serialization._values import ValueCodecs
"""
IMPORTS_OF_TODAY = """
from durable_queue._core.values.texts import write_undeclared as write_result
from durable_queue._core.values.values import ValueCodecs
"""


def test_the_stored_form_of_a_value_is_that_of_0_4_0():
    """S2.2: that includes the texts and dicts which look like the stored form of NaN."""

    def stored_by(library, program):
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(library), str(ROOT)])}
        command = [sys.executable, "-BPc", program]
        lines = subprocess.check_output(command, env=environment, text=True).splitlines()
        return dict(map(ast.literal_eval, lines))

    earlier = stored_by(packages_of("2c04459"), IMPORTS_OF_0_4_0 + PROGRAM)
    today = stored_by(THIS_RELEASE, IMPORTS_OF_TODAY + PROGRAM)

    for (source, annotation), stored in earlier.items():
        text, facts = today[source, annotation]
        if annotation is not None and "numpy." not in source and "+05:45" not in source:
            # It has exactly the declared class, and no offset that 0.4.0 has dropped.
            assert (text, facts) == stored, source
        text, facts = earlier_form(text, facts_text(facts))
        # 0.4.0 has not noted the class of a result without an annotation.
        assert (text, without_facts(facts_from(facts), *([] if annotation else [CLASS]))) == stored, source
    assert len(today) > len(earlier) > 500
    assert any("$float" in text for text, _ in earlier.values())

"""One run of a generated program as a process of its own."""

import json
import sys

from tests.cached_programs.probe import play

if __name__ == "__main__":
    print(json.dumps(play(json.loads(sys.argv[1]))))

"""Turns the bytes of a file that a user has written into text."""

import json


def decode_text(data: bytes) -> str:
    """Return the text of a file in UTF-8, or in the encoding that its byte order mark names.

    Raises:
        UnicodeDecodeError: it has another encoding.
    """
    # Windows PowerShell writes UTF-16. No codec reads both that and UTF-8, so `json` chooses one as for its own input.
    return data.decode(json.detect_encoding(data))

"""Keys for ``DurableQueue(storage, encryption=Keys([...]))``. It needs the extra ``encryption``.

The code begins in `_storage`, the wrapper that encrypts writes and decrypts reads. `_records` says which parts of a
task are encrypted, and `_cipher` encrypts one text. `_agreement` chooses the key, and `_rotation` replaces old keys.
`_entries` has the stored form of the cache, and `_seam` is what the engine sees. A program without the extra needs only
`envelope` and `key_text` of the core.
"""

try:
    import cryptography  # noqa: F401
except ImportError as error:
    raise ImportError(
        'encryption needs the package cryptography; in this environment, run: pip install "durable-queue[encryption]"'
    ) from error

from durable_queue.encryption._keys import Keys, cipher_of, new_key

__all__ = ["Keys", "cipher_of", "new_key"]

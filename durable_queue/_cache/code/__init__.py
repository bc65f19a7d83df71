"""Takes the digest of a function: of its code, and of the values that the code reads.

Begin with `code`, which has all that is known about one function. `parts` takes the function apart, and `walk` and
`values` make the digest of each part. `cached_parts` adds the rules for secrets and clients. `opaque` and
`loaded_files` deal with what cannot be taken apart, and `named_files` finds the files that the code names.
`library_names` and `earlier_releases` keep the digests that releases have stored.

The code is read as bytecode, because only the loaded code says what will run. The source file may have changed, and a
notebook or a frozen program has none.
"""

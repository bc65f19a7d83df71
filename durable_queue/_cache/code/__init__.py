"""Takes the digest of a function: of its code, and of the values that the code reads.

Begin with `code`, which has all that is known about one function. `parts` takes the function apart, and `walk` and
`values` make the digest of each part. `blind_spots` finds what no digest covers.
`library_names` and `earlier_releases` keep the digests that releases have stored.

The code is read as bytecode, because only the loaded code says what will run. The source file may have changed, and a
notebook or a frozen program has none.
"""

"""The logic that the blocking client and the one for asyncio share. It does no IO.

An operation is a generator of the type `Steps`. It yields each call or pause that it needs, and the client sends it the
response. Only a watch is different: the client reads the stream, and hands each message to a `Cursor`.

The tests are in tests/clients/api.
"""

"""The parts of the Python client that the drivers' protocol does not reach. pytest runs this with its fixtures."""

import asyncio
import threading
import time

import flotilla.aio
import pytest
from flotilla._core.reader import Reader
from flotilla._core.session import Session
from flotilla._proto import keys_pb2 as pb

import flotilla
from flotilla import Add, Delete, DeleteRange, Put


def test_a_commit_applies_all_mutations_or_none(flotilla_db):
    db = flotilla_db
    assert list(db.scan(prefix="")) == []
    version = db.commit([Put("a", "é"), Put("b/1", ""), Put("c", "")]).version
    mutations = [Delete("c"), DeleteRange(prefix="b/"), Add("n", 2), Add("n", 3)]
    with pytest.raises(flotilla.ConditionFailed) as failure:
        db.commit(mutations, {"a": version, "c": 0})
    assert failure.value.key == b"c"
    db.commit(mutations, {"a": version, "n": 0})
    assert [(row.key, row.value) for row in db.scan(prefix="")] == [(b"a", "é".encode()), (b"n", b"5")]
    assert [row.key for row in db.get_many(["n", *(f"absent/{n}" for n in range(10_000)), "a"])] == [b"n", b"a"]


def test_no_key_lies_before_an_empty_end(flotilla_db):
    db = flotilla_db
    db.commit([Put("\0", ""), Put("a", "")])
    db.delete_range(end="")
    db.transact(lambda tx: tx.delete_range(start="a", end=b""))
    assert list(db.scan(end="")) == []
    assert [row.key for row in db.scan(start="")] == [b"\0", b"a"]


def test_leaving_a_loop_ends_what_is_read_and_watched(flotilla_db):
    db = flotilla_db
    start = db.commit([Put("a", ""), Put("b", "")]).at
    firsts = []

    def take_first(tx):
        for key, _ in tx.scan(prefix=""):
            firsts.append(key)
            break
        db.put("b", "changed")
        tx.delete("a")
        return tx

    ended = db.transact(take_first).value
    assert firsts == [b"a"]
    with pytest.raises(ValueError, match="has ended"):
        ended.put("a", "")

    watch = db.watch(prefix="c", after=start)
    for value in [b"1", b"2"]:
        db.put("c", value)
        assert [change.value for change in next(batch for batch in watch if batch.changes).changes] == [value]
    threading.Timer(0.05, watch.close).start()
    assert not any(batch.changes for batch in watch)


def generator(tx):
    yield tx.put("stock", "4")


async def async_generator(tx):
    yield tx.put("stock", "4")


LAZY_WORK = [generator, async_generator, lambda tx: map(tx.delete, ["stock"])]


def test_a_transaction_whose_work_would_run_later_is_refused(flotilla_db):
    db = flotilla_db
    for work in LAZY_WORK:
        with pytest.raises(TypeError, match="after the commit"):
            db.transact(lambda tx, work=work: tx.put("order", "") or work(tx))
    assert db.get("order") is None

    db.commit([Put("a", ""), Put("b", "")])
    scans = []

    def take_first(tx):
        scans.append(tx.scan(prefix=""))
        tx.delete(next(scans[-1])[0])

    db.transact(take_first)
    assert [row.key for row in db.scan(prefix="")] == [b"b"]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_task_that_nobody_awaits_is_refused(flotilla_endpoints):
    tasks = []

    async def take(tx):
        tx.put("stock", await tx.get("stock") or "4")

    async def take_in_tasks(tx):
        await asyncio.gather(take(tx), take(tx))

    def leaving(work):
        return lambda tx: tasks.append(asyncio.create_task(work(tx)))

    async def cancel_a_read(tx):
        leaving(take)(tx)
        await asyncio.sleep(0)
        tasks[-1].cancel()
        tx.put("order", "pears")

    async def main():
        async with flotilla.aio.connect(flotilla_endpoints, timeout=60) as db:
            for error, works in [
                (flotilla.Refused, [leaving(take), leaving(take_in_tasks)]),
                (TypeError, [take, *LAZY_WORK]),
            ]:
                for work in works:

                    async def order(tx, work=work):
                        tx.put("order", "")
                        return work(tx)

                    with pytest.raises(error, match="has returned"):
                        await db.transact(order)
            await asyncio.wait(tasks)
            assert all(isinstance(task.exception(), ValueError) for task in tasks)
            assert await db.get_many(["order", "stock"]) == []
            await db.transact(cancel_a_read)
            assert [row.key for row in await db.get_many(["order", "stock"])] == [b"order"]

    asyncio.run(main())


def test_concurrent_first_reads_share_one_snapshot():
    reader = Reader(Session("127.0.0.1:1", 60))
    first, second = reader.get("a"), reader.get("b")
    assert [next(steps).request.at for steps in (first, second)] == ["", ""]
    with pytest.raises(StopIteration):
        second.send(pb.ReadResponse(at="7@1"))
    assert first.send(pb.ReadResponse(at="5@1")).request.at == "7@1"


def test_a_write_renews_an_at_that_is_not_recent(monkeypatch):
    session = Session("127.0.0.1:1", 60)
    for now, at in [(0, ""), (9, "5@1")]:
        monkeypatch.setattr(time, "monotonic", lambda now=now: now)
        steps = Reader(session, at).get("a")
        next(steps)
        with pytest.raises(StopIteration):
            steps.send(pb.ReadResponse(at="5@1"))
    assert next(session.write([Delete("a")])).request.at == "5@1"
    monkeypatch.setattr(time, "monotonic", lambda: 11)
    assert next(session.write([Delete("a")])).request == pb.ReadRequest()


def test_mistakes_are_reported(flotilla_db):
    async def asynchronous(tx):
        tx.put("a", "")

    for error, text, mistake in [
        (ValueError, "at least one", lambda: flotilla.connect([])),
        (ValueError, "host:port", lambda: flotilla.connect("http://127.0.0.1:1")),
        (ValueError, "name a prefix", flotilla_db.delete_range),
        (ValueError, "either", lambda: flotilla_db.delete_range(prefix="a", end="b")),
        (TypeError, "'prefx'", lambda: list(flotilla_db.scan(prefx="a"))),
        (TypeError, "not int", lambda: DeleteRange(start=0)),
        (TypeError, "not NoneType", lambda: flotilla_db.get(None)),
        (TypeError, "a mapping", lambda: flotilla_db.commit([Delete("a")], None)),
        (TypeError, "a version", lambda: flotilla_db.commit([Delete("a")], {"a": None})),
        (ValueError, "negative", lambda: list(flotilla_db.scan(prefix="", limit=-1))),
        (TypeError, "several keys", lambda: flotilla_db.get_many("ab")),
        (TypeError, "not a mutation", lambda: flotilla_db.commit([("a", "b")])),
        (TypeError, "flotilla.aio", lambda: flotilla_db.transact(asynchronous)),
        (ValueError, "closed", lambda: (flotilla_db.close(), flotilla_db.get("a"))),
    ]:
        with pytest.raises(error, match=text):
            mistake()

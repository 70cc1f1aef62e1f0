"""An order service on Flotilla's client for Python. Any number of processes may run it on one cluster.

    stock/ITEM               the number in stock
    price/ITEM               the price in cents
    balance/ACCOUNT          the sum of the account's entries in the ledger
    ledger/ACCOUNT/ID        the amount that a deposit or an order has moved
    order/ID                 the order as JSON; the caller chooses the id, which makes a request idempotent
    by-customer/NAME/ID      the index of a customer's orders
    queue/TIME/ID            the orders that wait to be shipped

Each change is one transaction, so these keys always agree with each other.
"""

import json
import logging
import os
import threading
import time
import uuid
from dataclasses import asdict, dataclass, replace

import flotilla

REVENUE = "(revenue)"


class Rejected(Exception):
    """The request cannot be fulfilled, and has changed nothing."""


@dataclass(frozen=True)
class Order:
    id: str
    customer: str
    item: str
    count: int
    shipped_by: str | None = None

    def encode(self) -> str:
        return json.dumps(asdict(self))

    @staticmethod
    def decode(value: bytes) -> Order:
        return Order(**json.loads(value))


def check_names(*names: str) -> None:
    """A slash would let a name reach into the keys of another."""
    if any(not name or "/" in name or name == REVENUE for name in names):
        raise Rejected(f"invalid name among {names}")


def book(tx: flotilla.Transaction, account: str, entry: str, cents: int) -> None:
    tx.put(f"ledger/{account}/{entry}", str(cents))
    # An add does not conflict, so all orders can credit the same account at once.
    tx.add(f"balance/{account}", cents)


class Shop:
    def __init__(self, db: flotilla.Database) -> None:
        self.db = db

    def offer(self, item: str, cents: int, count: int) -> None:
        """Sets the price and the stock of an item."""
        check_names(item)
        self.db.commit([flotilla.Put(f"price/{item}", str(cents)), flotilla.Put(f"stock/{item}", str(count))])

    def deposit(self, deposit_id: str, customer: str, cents: int) -> None:
        """Credits a payment once, however often it is reported."""
        check_names(deposit_id, customer)

        def run(tx: flotilla.Transaction) -> None:
            if tx.get(f"ledger/{customer}/deposit-{deposit_id}") is None:
                book(tx, customer, f"deposit-{deposit_id}", cents)

        self.db.transact(run)

    def place(self, order: Order) -> None:
        """Places an order once. After `flotilla.UnknownOutcome` or a crash, call this again with the same order."""
        check_names(order.id, order.customer, order.item)
        if order.count < 1:
            raise Rejected("order at least one")

        def run(tx: flotilla.Transaction) -> None:
            if known := tx.get(f"order/{order.id}"):
                if replace(Order.decode(known), shipped_by=None) != order:
                    raise Rejected(f"{order.id} is the id of another order")
                return
            price = tx.get(f"price/{order.item}")
            if price is None or int(tx.get(f"stock/{order.item}") or 0) < order.count:
                raise Rejected(f"not enough {order.item} in stock")
            cents = int(price) * order.count
            if int(tx.get(f"balance/{order.customer}") or 0) < cents:
                raise Rejected(f"{order.customer} cannot pay {cents} cents")
            tx.add(f"stock/{order.item}", -order.count)
            book(tx, order.customer, f"order-{order.id}", -cents)
            book(tx, REVENUE, f"order-{order.id}", cents)
            tx.put(f"order/{order.id}", order.encode())
            tx.put(f"by-customer/{order.customer}/{order.id}", order.id)
            tx.put(f"queue/{time.time_ns():020}/{order.id}", order.id)

        self.db.transact(run)

    def orders_of(self, customer: str) -> list[Order]:
        """Reads the index and the orders at one snapshot."""
        check_names(customer)
        snapshot = self.db.snapshot()
        keys = [b"order/" + row.value for row in snapshot.scan(prefix=f"by-customer/{customer}/")]
        return [Order.decode(row.value) for row in snapshot.get_many(keys)]

    def ship_next(self, worker: str) -> Order | None:
        """Takes the oldest order from the queue. No two workers get the same one."""

        def run(tx: flotilla.Transaction) -> Order | None:
            # Only the queue up to its first entry is read, so orders that join its end cause no conflict.
            for key, order_id in tx.scan(prefix="queue/", limit=1):
                stored = tx.get(b"order/" + order_id)
                assert stored, "an order and its entry in the queue are written together"
                order = replace(Order.decode(stored), shipped_by=worker)
                tx.delete(key)
                tx.put(b"order/" + order_id, order.encode())
                return order
            return None

        return self.db.transact(run).value


class StockCache:
    """The stock in memory. It lags a little behind the cluster, but always shows a state that the cluster had."""

    def __init__(self, db: flotilla.Database) -> None:
        self._db = db
        self._load()
        threading.Thread(target=self._follow, daemon=True).start()

    def _load(self) -> None:
        snapshot = self._db.snapshot()
        self.counts = {_item(row.key): int(row.value) for row in snapshot.scan(prefix="stock/")}
        self._at: str | None = snapshot.at

    def _follow(self) -> None:
        while True:
            try:
                if self._at is None:
                    self._load()
                for batch in self._db.watch(prefix="stock/", after=self._at):
                    self._apply(batch)
            except flotilla.TooOld:
                self._at = None
            except flotilla.Unavailable as error:
                logging.getLogger(__name__).warning("the stock may be out of date: %s", error)

    def _apply(self, batch: flotilla.Batch) -> None:
        # Readers get the new map at once, so they never see a part of a commit.
        counts = self.counts.copy()
        for change in batch.changes:
            if change.value is None:
                counts.pop(_item(change.key), None)
            else:
                counts[_item(change.key)] = int(change.value)
        self.counts, self._at = counts, batch.at


def _item(key: bytes) -> str:
    return key.decode().removeprefix("stock/")


def main() -> None:
    db = flotilla.connect(os.environ.get("FLOTILLA_ENDPOINTS", "127.0.0.1:2379"))
    shop = Shop(db)
    shop.offer("pears", cents=40, count=10)
    cache = StockCache(db)
    shop.deposit("1", "ada", cents=500)
    order = Order(uuid.uuid7().hex, "ada", "pears", count=3)
    shop.place(order)
    shop.place(order)
    print("shipped:", shop.ship_next("worker-1"))
    while cache.counts["pears"] == 10:
        time.sleep(0.01)
    print("in stock:", cache.counts)


if __name__ == "__main__":
    main()

"""Runs examples/orders with customers who repeat every request, and with workers, until stdin is closed.

It prints a line for each order that is placed. At the end, it checks the books against what the callers were told.
"""

import collections
import itertools
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from orders import REVENUE, Order, Rejected, Shop, StockCache

import flotilla

PRICES = {"pears": 40, "plums": 7}
# The plums sell out.
STOCK = {"pears": 1_000_000, "plums": 9}
CUSTOMERS = ["ada", "bob", "eve"]
DEPOSIT = 10_000_000

db = flotilla.connect(sys.argv[1], timeout=60)
shop = Shop(db)
stopping = threading.Event()


def buy(customer):
    placed = []
    for number in itertools.count():
        if stopping.is_set():
            return placed
        order = Order(f"{customer}-{number}", customer, list(PRICES)[number % 2], 1 + number % 3)
        shop.deposit("first", customer, DEPOSIT)
        try:
            shop.place(order)
        except Rejected:
            assert order.item == "plums"
            continue
        shop.place(order)
        placed.append(order)
        sys.stdout.write("placed\n")
        sys.stdout.flush()


def ship(worker):
    shipped = []
    while (order := shop.ship_next(worker)) or not stopping.wait(0.02):
        shipped += [order] if order else []
    return shipped


def numbers(prefix):
    return {row.key.decode().removeprefix(prefix): int(row.value) for row in db.scan(prefix=prefix)}


for item, cents in PRICES.items():
    shop.offer(item, cents, STOCK[item])
cache = StockCache(db)
with ThreadPoolExecutor(5) as pool:
    buyers, workers = pool.map(buy, CUSTOMERS), pool.map(ship, ["one", "two"])
    sys.stdin.read()
    stopping.set()
    placed, shipped = list(itertools.chain(*buyers)), list(itertools.chain(*workers))
shipped += ship("last")

assert sorted(order.id for order in shipped) == sorted(order.id for order in placed), "each order is shipped once"
indexed = [order for customer in CUSTOMERS for order in shop.orders_of(customer)]
assert collections.Counter(indexed) == collections.Counter(shipped)
stock, balances, sums = STOCK.copy(), {**dict.fromkeys(CUSTOMERS, DEPOSIT), REVENUE: 0}, collections.Counter()
for order in placed:
    stock[order.item] -= order.count
    balances[order.customer] -= order.count * PRICES[order.item]
    balances[REVENUE] += order.count * PRICES[order.item]
for entry, cents in numbers("ledger/").items():
    sums[entry.partition("/")[0]] += cents
assert numbers("balance/") == balances == sums, (numbers("balance/"), balances, sums)
assert numbers("stock/") == stock and 0 <= stock["plums"] < 3, (numbers("stock/"), stock)
deadline = time.monotonic() + 60
while cache.counts != stock:
    assert time.monotonic() < deadline, (cache.counts, stock)
    time.sleep(0.01)
print("the books agree")

// The parts of the TypeScript client that the drivers' protocol does not reach. Its argument is an endpoint.

import { deepEqual, rejects } from "node:assert/strict";
import { after, test } from "node:test";
import { connect, type Transaction } from "flotilla-client";

const db = connect({ endpoints: process.argv.slice(2), timeoutMs: 60_000 });
after(() => db.close());

async function contents(prefix: string): Promise<string[]> {
  return await Array.fromAsync(db.scan({ prefix }), (row) => `${row.key.subarray(prefix.length)}=${row.value}`);
}

test("arguments that the types forbid are refused", async () => {
  const prefix = "interface/arguments/";
  const key = `${prefix}k`;
  const { at } = await db.put(key, "old");
  const put = { key, value: "new" };
  // Calls a method as JavaScript does, and begins the iterator that it may return.
  const call = async (target: object, name: string, args: unknown[]) => {
    const result: Partial<AsyncGenerator> | undefined = await Reflect.apply(Reflect.get(target, name), target, args);
    await result?.next?.();
  };
  const mistakes: [string, unknown[], RegExp][] = [
    ["scan", [], /not undefined/],
    ["scan", [prefix], /not string/],
    ["scan", [Buffer.from(prefix)], /not bytes/],
    ["scan", [[prefix]], /not array/],
    ["scan", [{ prefix: null }], /not null/],
    ["scan", [{ prefix, at }], /no field "at"/],
    ["scan", [{ prefix }, { limit: 1 }], /no further argument/],
    ["watch", [prefix], /not string/],
    ["watch", [{ key, at }], /no field "at"/],
    ["watch", [{ key }, { after: at }], /no further argument/],
    ["watch", [{ key }, at], /no further argument/],
    ["scan", [{ prefix }, 1], /no further argument/],
    ["commit", [[{ put }], new Map([[key, 0n]])], /not Map/],
    ["put", [key, "new", Promise.resolve({ ifVersion: 0n })], /not Promise/],
    ["get", [key, { at }], /no field "at"/],
    ["snapshot", [at], /not string/],
    ["put", [key, "new", { ifversion: 0n }], /no field "ifversion"/],
    ["delete", [key, 1n], /not bigint/],
    ["add", [`${prefix}n`, 1, { ifVersion: 1n }], /no field "ifVersion"/],
    ["commit", [[{ put }], [{ key, version: 0n }]], /not array/],
    ["commit", [[{ put }], { conditions: undefined }], /no array/],
    ["commit", [[{ put }], { conditions: [{ key, prefix, version: 0n }] }], /no field "prefix"/],
    ["commit", [[{ put: { ...put, ifVersion: 0n } }]], /no field "ifVersion"/],
    ["commit", [[{ put, delete: key }]], /either a put/],
  ];
  for (const [name, args, message] of mistakes) await rejects(call(db, name, args), { name: "Refused", message });
  for (const [name, args] of [
    ["scan", [prefix]],
    ["put", [key, "new", { ifVersion: 0n }]],
    ["put", [key, "new", 0n]],
    ["delete", [key, { ifVersion: 0n }]],
    ["delete", [key, `${prefix}z`]],
  ] as [string, unknown[]][]) {
    await rejects(
      db.transact((tx: Transaction) => call(tx, name, args)),
      { name: "Refused" },
    );
  }
  deepEqual(await contents(prefix), ["k=old"]);
});

test("a transaction commits all the work of its function, or none", async () => {
  const prefix = "interface/whole/";
  const order = `${prefix}order`;
  const stock = `${prefix}stock`;
  await db.put(stock, "5");
  const take = async (tx: Transaction) => tx.put(stock, String(Number((await tx.get(stock))?.value) - 1));
  const stray: Promise<unknown>[] = [];
  const leave = (work: Promise<unknown>) => void stray.push(work.catch(() => {}));
  for (const [unfinished, message] of [
    [(tx) => leave(take(tx)), /during one of its reads/],
    [(tx) => leave(Promise.resolve(tx).then().then().then().then().then(take)), /during one of its reads/],
    [(tx) => leave(tx.scan({ prefix }).next()), /during one of its reads/],
    [
      function* (tx) {
        yield tx.delete(stock);
      },
      /generator/,
    ],
    [
      async function* (tx) {
        yield take(tx);
      },
      /generator/,
    ],
    [(tx) => [stock].values().map((key) => tx.delete(key)), /generator/],
  ] as [(tx: Transaction) => unknown, RegExp][]) {
    const run = (tx: Transaction) => {
      tx.put(order, "pears");
      return unfinished(tx);
    };
    await rejects(db.transact(run), { name: "Refused", message });
  }
  await Promise.all(stray);
  deepEqual(await contents(prefix), ["stock=5"]);

  await db.transact(async (tx) => {
    [order].forEach(tx.delete, tx);
    await tx.scan({ prefix })[Symbol.asyncIterator]().return();
    const first = await tx.scan({ prefix }).next();
    tx.put(order, "pears");
    tx.put(stock, first.value?.value ?? "");
    // This read needs no server, so its work ends before the commit.
    leave(take(tx));
  });
  deepEqual(await contents(prefix), ["order=pears", "stock=4"]);
});

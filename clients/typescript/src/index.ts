// A client for Flotilla's API for transactional keys, in JSON over HTTP/1.1.
//
// `database.ts` is the entry. `snapshot.ts` reads, `transaction.ts` buffers writes, and `watch.ts` follows changes. They
// make their calls through `cluster.ts`, which retries, and `endpoint.ts`, which speaks HTTP.
//
// Tests: tests/clients/api.

export type { ConnectOptions } from "./cluster.ts";
export { connect, type Database, type Outcome, type Signal, type WriteOptions } from "./database.ts";
export type { Tls } from "./endpoint.ts";
export { ConditionFailed, Conflict, FlotillaError, Refused, TooOld, Unavailable, UnknownOutcome } from "./errors.ts";
export type { Bytes, Change, Commit, Condition, Mutation, Range, Row } from "./messages.ts";
export type { ScanOptions, Snapshot } from "./snapshot.ts";
export type { Entry, Transaction } from "./transaction.ts";
export type { Batch, WatchOptions } from "./watch.ts";

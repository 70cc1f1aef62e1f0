// Calls that go from endpoint to endpoint until one answers, and commits that take effect once.

import { randomInt, randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { Endpoint, Interruption, loadTls, type Tls } from "./endpoint.ts";
import { ConditionFailed, Conflict, Refused, TooOld, Unavailable, UnknownOutcome } from "./errors.ts";
import type { Commit, Fields, JsonMutation, JsonRow } from "./messages.ts";

export interface ConnectOptions {
  /** The addresses of any servers of the cluster, as `host:port`. */
  endpoints: readonly string[];
  tls?: Tls | undefined;
  /** How long a call is sent again, and how long a transaction is run again. The default is 10,000. */
  timeoutMs?: number | undefined;
}

export interface ReadRequest {
  ranges?: Fields[];
  at?: string | undefined;
  limit?: number;
  reverse?: boolean | undefined;
  keys_only?: boolean | undefined;
}

export interface Page {
  rows: JsonRow[];
  rest: Fields[];
  at: string;
}

interface CommitRequest {
  reads?: Fields[];
  conditions?: Fields[];
  mutations: JsonMutation[];
}

/** A server that is silent for this long is left. The time doubles, so that a slow call can still finish. */
const FIRST_ATTEMPT_MS = 2000;
/** The server searches the history since a commit's `at` for an earlier copy. This bounds that search. */
const AT_AGE_MS_MAX = 10_000;
const FIRST_BACKOFF_MS = 4;
const BACKOFF_MS_MAX = 500;
/** Node.js runs a longer timer at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

/** Waits for a random time whose bound doubles with the failures, but not beyond the deadline. */
export async function backOff(failures: number, deadline: number, signal: AbortSignal | undefined): Promise<void> {
  const wait = Math.random() * Math.min(FIRST_BACKOFF_MS * 2 ** failures, BACKOFF_MS_MAX);
  // `sleep` wraps the signal's reason in an error of its own.
  await sleep(Math.max(1, Math.min(wait, deadline - performance.now())), undefined, { signal }).catch(() => {
    throw signal?.reason;
  });
}

export class Cluster {
  readonly #endpoints: Endpoint[];
  readonly #timeoutMs: number;
  #current: number;
  #closed = false;
  /** The newest snapshot received, and a time at which it was current. */
  #recent: { at: string; timestamp: bigint; time: number } | undefined;

  constructor({ endpoints, tls, timeoutMs = 10_000 }: ConnectOptions) {
    if (endpoints.length === 0) throw new Refused("there must be at least one endpoint");
    if (!(timeoutMs > 0)) throw new Refused(`the timeout must be positive, not ${timeoutMs}`);
    const secureContext = tls && loadTls(tls);
    this.#endpoints = endpoints.map((address) => new Endpoint(address, secureContext));
    this.#timeoutMs = timeoutMs;
    this.#current = randomInt(endpoints.length);
  }

  /** The deadline of a call that begins now, on the clock of `performance.now()`. */
  deadline(): number {
    return performance.now() + this.#timeoutMs;
  }

  close(): void {
    this.#closed = true;
    for (const endpoint of this.#endpoints) endpoint.close();
  }

  /** Moves on from an endpoint that has failed. Concurrent calls that fail there move on only once. */
  leave(endpoint: Endpoint): void {
    endpoint.dropIdleConnections();
    if (this.#endpoints[this.#current] === endpoint) this.#current = (this.#current + 1) % this.#endpoints.length;
  }

  /** Repeats an attempt after each `Interruption`, until the deadline. */
  async retry<T>(
    attempt: (endpoint: Endpoint, timeoutMs: number) => Promise<T>,
    signal: AbortSignal | undefined,
    deadline = this.deadline(),
  ): Promise<T> {
    let attemptMs = FIRST_ATTEMPT_MS;
    let reason = "the timeout has passed";
    for (let failures = 0; ; failures++) {
      signal?.throwIfAborted();
      if (this.#closed) throw new Refused("the client is closed");
      const began = performance.now();
      if (began >= deadline) throw new Unavailable(reason);
      const endpoint = this.#endpoints[this.#current] as Endpoint;
      try {
        return await attempt(endpoint, Math.min(attemptMs, deadline - began, TIMER_MS_MAX));
      } catch (error) {
        if (!(error instanceof Interruption)) throw error;
        signal?.throwIfAborted();
        // An attempt that the deadline has cut short says less than the failure before it. Timers may fire 1 ms early.
        const ended = performance.now() + 2;
        if (failures === 0 || ended < deadline) reason = error.message;
        if (ended - began >= attemptMs) attemptMs *= 2;
        this.leave(endpoint);
        await backOff(failures, deadline, signal);
      }
    }
  }

  async read(request: ReadRequest, signal: AbortSignal | undefined, deadline?: number): Promise<Page> {
    const body = JSON.stringify(request);
    const began = performance.now();
    const attempt = (endpoint: Endpoint, ms: number) => endpoint.call<Page>("read", body, ms, signal);
    const page = await this.retry(attempt, signal, deadline);
    if (!request.at) this.#note(page.at, began);
    return page;
  }

  /** Sends one request, unchanged, until an answer is final. */
  async commit(request: CommitRequest, at: string, signal: AbortSignal | undefined, deadline?: number) {
    const body = JSON.stringify({ ...request, at, id: randomUUID() });
    const began = performance.now();
    let mayHaveWritten = false;
    const attempt = async (endpoint: Endpoint, ms: number): Promise<Commit> => {
      try {
        const response = await endpoint.call<{ version: string; at: string }>("commit", body, ms, signal);
        this.#note(response.at, began);
        return { version: BigInt(response.version), at: response.at };
      } catch (error) {
        mayHaveWritten ||= error instanceof Interruption && error.mayHaveWritten;
        throw error;
      }
    };
    return await this.retry(attempt, signal, deadline).catch((cause: unknown) => {
      if (!mayHaveWritten || cause instanceof Conflict || cause instanceof ConditionFailed) throw cause;
      const reason = cause instanceof Error ? cause.message : String(cause);
      throw new UnknownOutcome(`the commit may have taken effect: ${reason}`, { cause });
    });
  }

  /** Commits without reads. The client chooses the `at`, so it also replaces one that the server rejects. */
  async write(request: CommitRequest, signal: AbortSignal | undefined): Promise<Commit> {
    const deadline = this.deadline();
    for (let failures = 0; ; failures++) {
      const recent = this.#recent;
      const isFresh = recent && performance.now() - recent.time <= AT_AGE_MS_MAX;
      const { at } = failures === 0 && isFresh ? recent : await this.read({}, signal, deadline);
      try {
        return await this.commit(request, at, signal, deadline);
      } catch (error) {
        if (!(error instanceof Conflict || error instanceof TooOld)) throw error;
        // After a restore, the new timestamps may be lower than the remembered one.
        this.#recent = undefined;
        await backOff(failures, deadline, signal);
        if (performance.now() >= deadline) throw error;
      }
    }
  }

  #note(at: string, time: number): void {
    const timestamp = BigInt(at.slice(0, at.indexOf("@")));
    if (!this.#recent || timestamp >= this.#recent.timestamp) this.#recent = { at, timestamp, time };
  }
}

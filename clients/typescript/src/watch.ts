// A watch that yields whole commits, and resumes at another endpoint when its stream breaks.

import { backOff, type Cluster } from "./cluster.ts";
import { Interruption } from "./endpoint.ts";
import { type Change, decodeRow, encodeRange, type JsonRow, type Range } from "./messages.ts";

export type WatchOptions = Range & {
  /** The `at` of a snapshot, a commit or a batch. The default is the moment at which the loop begins. */
  after?: string | undefined;
  signal?: AbortSignal | undefined;
};

export interface Batch {
  /** The changes of whole commits, in commit order. There may be none. */
  changes: Change[];
  /** A watch `after` this snapshot goes on with the next change. */
  at: string;
}

interface Message {
  changes: JsonRow[];
  at: string;
}

/** A server sends a message at least every ten seconds. */
const SILENCE_MS_MAX = 25_000;

export async function* watch(cluster: Cluster, keys: Range, options: WatchOptions): AsyncGenerator<Batch, never> {
  const range = encodeRange(keys);
  const { signal } = options;
  let { after } = options;
  for (let failures = 0; ; failures++) {
    const { endpoint, exchange, first } = await cluster.retry(async (endpoint, timeoutMs) => {
      const exchange = endpoint.watch(JSON.stringify({ range, after }), signal);
      return { endpoint, exchange, first: await exchange.next<Message>(timeoutMs) };
    }, signal);
    try {
      let changes: Change[] = [];
      for (let message = first; ;) {
        // Messages that have already arrived must not outlast an abort.
        signal?.throwIfAborted();
        for (const row of message.changes) changes.push(decodeRow(row));
        if (message.at) {
          after = message.at;
          yield { changes, at: after };
          changes = [];
        }
        message = await exchange.next<Message>(SILENCE_MS_MAX);
        // The first message does not count, because a server also sends it just before it fails.
        failures = 0;
      }
    } catch (error) {
      if (!(error instanceof Interruption)) throw error;
      signal?.throwIfAborted();
      cluster.leave(endpoint);
    } finally {
      exchange.close();
    }
    await backOff(failures, Infinity, signal);
  }
}

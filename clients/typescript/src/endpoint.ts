// HTTP to one server. It turns each failure into an error of the client or into an `Interruption`, and retries nothing.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createSecureContext, type SecureContext } from "node:tls";
import { ConditionFailed, Conflict, Refused, TooOld } from "./errors.ts";
import { decodeBytes, type Fields } from "./messages.ts";

/** The paths of the files that `flotilla cert create --client` writes. */
export interface Tls {
  ca: string;
  cert: string;
  key: string;
}

/** Further calls wait for one of these connections. */
const CONNECTIONS_MAX = 256;
/** The header `grpc-timeout` has at most eight digits. */
const HEADER_MS_MAX = 99_999_999;

/** A failure after which the request can be sent again. */
export class Interruption extends Error {
  readonly mayHaveWritten: boolean;

  constructor(message: string, mayHaveWritten: boolean) {
    super(message);
    this.mayHaveWritten = mayHaveWritten;
  }
}

export function loadTls({ ca, cert, key }: Tls): SecureContext {
  return createSecureContext({ ca: readFileSync(ca), cert: readFileSync(cert), key: readFileSync(key) });
}

export class Endpoint {
  readonly #address: string;
  readonly #origin: string;
  readonly #callAgent: http.Agent;
  /** A watch holds its connection for long, so it must not take one of the limited pool. */
  readonly #watchAgent: http.Agent;
  readonly #requests = new Set<http.ClientRequest>();

  constructor(address: string, secureContext: SecureContext | undefined) {
    this.#address = address;
    this.#origin = `${secureContext ? "https" : "http"}://${address}`;
    if (!/^[^/@?#]+:\d+$/.test(address) || !URL.canParse(this.#origin)) {
      throw new Refused(`the endpoint "${address}" is not of the form host:port`);
    }
    const agent = (options: http.AgentOptions) =>
      secureContext ? new https.Agent({ ...options, secureContext }) : new http.Agent(options);
    this.#callAgent = agent({ keepAlive: true, maxSockets: CONNECTIONS_MAX });
    this.#watchAgent = agent({});
  }

  /** The server learns the time limit, so that it can say in time whose lock the call waits for. */
  call<T extends object>(name: "read" | "commit", body: string, timeoutMs: number, signal: AbortSignal | undefined) {
    const limit = { "grpc-timeout": `${Math.ceil(Math.min(timeoutMs, HEADER_MS_MAX))}m` };
    return this.#post(name, body, limit, signal).next<T>(timeoutMs);
  }

  watch(body: string, signal: AbortSignal | undefined): Exchange {
    return this.#post("watch", body, {}, signal);
  }

  #post(call: string, body: string, headers: http.OutgoingHttpHeaders, signal: AbortSignal | undefined): Exchange {
    const agent = call === "watch" ? this.#watchAgent : this.#callAgent;
    const options = { method: "POST", headers: { "content-type": "application/json", ...headers }, agent, signal };
    const request = (agent instanceof https.Agent ? https : http).request(`${this.#origin}/v1/${call}`, options);
    this.#requests.add(request);
    request.once("close", () => this.#requests.delete(request));
    return new Exchange(this.#address, request.end(body));
  }

  /** After one connection has broken, the idle ones may be dead too, and each would cost an attempt. */
  dropIdleConnections(): void {
    for (const socket of Object.values(this.#callAgent.freeSockets).flat()) socket?.destroy();
  }

  close(): void {
    for (const request of this.#requests) request.destroy();
    this.#callAgent.destroy();
  }
}

/** One request and the lines of its response, each of which is a message. */
export class Exchange {
  readonly #address: string;
  readonly #request: http.ClientRequest;
  readonly #lines: AsyncGenerator<string, never>;
  #connected = false;
  #status = 0;

  constructor(address: string, request: http.ClientRequest) {
    this.#address = address;
    this.#request = request;
    request.once("socket", (socket) => {
      this.#connected = !socket.connecting;
      if (socket.connecting) {
        socket.once(request.protocol === "https:" ? "secureConnect" : "connect", () => {
          this.#connected = true;
        });
      }
    });
    this.#lines = this.#receive();
  }

  async *#receive(): AsyncGenerator<string, never> {
    const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
      this.#request.on("response", resolve).on("error", reject);
    });
    this.#status = response.statusCode ?? 0;
    response.setEncoding("utf8");
    const isStream = response.headers["content-type"] === "application/x-ndjson";
    let text = "";
    for await (const chunk of response as AsyncIterable<string>) {
      const [first, ...others] = isStream ? chunk.split("\n") : [chunk];
      text += first;
      for (const next of others) {
        yield text;
        text = next;
      }
    }
    // A single message is taken only after its response has ended, which returns the connection to the pool.
    if (!isStream) yield text;
    throw new Error("the response has ended");
  }

  /** The next message. The time limit runs only during this call, so a slow consumer does not break a watch. */
  async next<T extends object>(timeoutMs: number): Promise<T> {
    const timer = setTimeout(
      () => this.#request.destroy(new Error(`no answer within ${Math.round(timeoutMs)} ms`)),
      timeoutMs,
    );
    let line: string;
    try {
      line = (await this.#lines.next()).value;
    } catch (error) {
      // An `AggregateError`, from a name with several addresses, has only a code.
      const { message, code } = error as NodeJS.ErrnoException;
      throw new Interruption(`${this.#address}: ${message || code}`, this.#connected);
    } finally {
      clearTimeout(timer);
    }
    const message = parse(line);
    if (this.#status === 200 && message && "at" in message) return message as T;
    this.close();
    throw this.#failure(message ?? {}, line);
  }

  close(): void {
    this.#request.destroy();
  }

  #failure({ code, message = "", key, key_b64 }: Fields & { code?: string; message?: string }, line: string): Error {
    switch (code) {
      case "aborted":
        return new Conflict(message, decodeBytes(key, key_b64));
      case "failed_precondition":
        return new ConditionFailed(message, decodeBytes(key, key_b64));
      case "out_of_range":
        return new TooOld(message);
      case "invalid_argument":
      case "permission_denied":
      case "internal":
        return new Refused(message);
      case "unavailable":
      case "resource_exhausted":
      case "unknown":
        return new Interruption(`${this.#address}: ${message}`, code === "unknown");
    }
    // A server sends plain text before it has read the request. A proxy may also send it after passing the request on.
    const status = this.#status;
    const text = `${this.#address}: HTTP ${status}: ${line.slice(0, 1000).trim()}`;
    const isRefusal = status >= 300 && status < 500 && status !== 408 && status !== 429;
    return isRefusal ? new Refused(text) : new Interruption(text, status !== 429);
  }
}

/** Undefined for a text that is no object in JSON. */
function parse(text: string): object | undefined {
  try {
    const value: unknown = JSON.parse(text);
    return value instanceof Object ? value : undefined;
  } catch {
    return undefined;
  }
}

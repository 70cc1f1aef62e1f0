// A real cluster for a test, from `flotilla playground`. It runs until its stdin is closed, so it ends with this process.

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";

export interface TestClusterOptions {
  /** The default is 1. */
  nodes?: number;
  /** Further options of `flotilla playground`. */
  args?: readonly string[];
  /** The default is FLOTILLA_BIN, or else `flotilla` on the PATH. */
  binary?: string;
}

export interface TestCluster extends AsyncDisposable {
  readonly endpoints: string[];
  /** The directory for commands such as `flotilla playground kill node-1 --data-dir DIRECTORY`. */
  readonly dataDir: string;
  /** Ends the processes and deletes the data. */
  stop(): Promise<void>;
}

/** Another process may take a free port before the cluster listens on it. */
const ATTEMPTS_MAX = 3;
/** The exit code of a playground whose servers did not start. Invalid options have another one. */
const SERVER_FAILED = 1;

/** Starts a cluster with empty data on free ports. */
export async function testCluster(options: TestClusterOptions = {}): Promise<TestCluster> {
  const { nodes = 1, args = [], binary = process.env.FLOTILLA_BIN || "flotilla" } = options;
  const command = ["playground", "--with-parent", "--ephemeral", "--port=0", "--print=json", `--nodes=${nodes}`];
  command.push("--store-setting=reserve_disk_bytes=0", ...args);
  for (let attempt = 1; ; attempt++) {
    const child = spawn(binary, command, { detached: true });
    await once(child, "spawn").catch((cause: unknown) => {
      throw new Error(`cannot run ${binary}: set FLOTILLA_BIN, or put flotilla on the PATH`, { cause });
    });
    const closed = once(child, "close");
    let log = "";
    child.stderr.setEncoding("utf8").on("data", (text) => {
      log += text;
    });
    const { value: line } = await createInterface(child.stdout)[Symbol.asyncIterator]().next();
    if (line !== undefined) {
      const report: { endpoints: string[]; data_dir: string } = JSON.parse(line);
      // A cluster that is never stopped must not keep this process alive.
      const handles = [child, child.stdin as Socket, child.stdout as Socket, child.stderr as Socket];
      for (const handle of handles) handle.unref();
      const stop = async () => {
        for (const handle of handles) handle.ref();
        child.kill();
        await closed;
      };
      return { endpoints: report.endpoints, dataDir: report.data_dir, stop, [Symbol.asyncDispose]: stop };
    }
    const [code] = await closed;
    if (code !== SERVER_FAILED || attempt === ATTEMPTS_MAX) throw new Error(`the cluster did not start: ${log.trim()}`);
  }
}

// A development cluster with certificates and one process for each role, and its interfaces other than the console.

import { AwsClient } from "aws4fetch";
import { execFile, spawn } from "node:child_process";
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export interface ClusterOptions {
  /** The default is 5, which leaves three after one has died and one is drained. */
  datanodes?: number;
  /** Settings such as `scm.dead_after=5s`, which override those of the harness. */
  set?: string[];
  /** Further arguments of `ozone dev`, such as `--oms=3`. */
  args?: string[];
  /** Variables for the servers. */
  env?: Record<string, string>;
}

export interface User {
  name: string;
  accessKey: string;
  secretKey: string;
}

/** A role as `ozone dev status` shows it: `om`, `scm`, `dn1`, `s3g`, `console` and so on. */
export interface Role {
  role: string;
  pid: number;
  address: string;
  http_address: string;
}

export interface S3Request {
  query?: Record<string, string>;
  headers?: Record<string, string>;
  body?: string | Uint8Array<ArrayBuffer>;
  /** The default is the admin. */
  user?: User;
}

const LISTENERS = "s3 s3-tls s3-http hdfs webhdfs webhdfs-tls om om-http scm scm-http datanode datanode-http console";
const TIMERS = ["heartbeat=500ms", "stale_after=4s", "dead_after=7s", "replication_interval=500ms"];

function program(): string {
  const path = process.env.OZONE_PROGRAM;
  if (path === undefined) throw new Error("set OZONE_PROGRAM to the absolute path of the ozone program");
  return path;
}

function isRunning(pid: number): boolean {
  try {
    return !readFileSync(`/proc/${pid}/stat`, "utf8").includes(") Z ");
  } catch {
    return false;
  }
}

export class Cluster {
  /** A directory for the test's own files. */
  readonly scratch = mkdtempSync(join(tmpdir(), "ozone-console-"));
  readonly data = join(this.scratch, "data");
  roles: Role[] = [];
  #env: NodeJS.ProcessEnv = {
    PATH: process.env.PATH,
    LD_LIBRARY_PATH: process.env.LD_LIBRARY_PATH,
    HOME: this.scratch,
  };
  readonly #commandLines = new Map<string, string[]>();

  async start({ datanodes = 5, set = [], args = [], env = {} }: ClusterOptions) {
    Object.assign(this.#env, env);
    await this.ozone(
      ...["dev", "--detach", "--secure", "--processes", `--data=${this.data}`, `--datanodes=${datanodes}`],
      ...LISTENERS.split(" ").map((listener) => `--${listener}-port=0`),
      ...[...TIMERS.map((timer) => `scm.${timer}`), ...set].map((setting) => `--set=${setting}`),
      ...args,
    );
    const file = readFileSync(join(this.data, "cluster.env"), "utf8");
    for (const [, name = "", value] of file.matchAll(/^(\w+)=["']?(.*?)["']?$/gm)) this.#env[name] = value;
    // `freon` measures these processes, and a test may have killed some.
    delete this.#env.OZONE_PIDS;
    this.roles = await this.json<Role[]>("dev", "status", `--data=${this.data}`);
    await this.ozone("admin", "safemode", "wait");
  }

  /** Kills the processes and removes the data. With OZONE_KEEP_LOGS, the logs are copied there first. */
  async stop() {
    for (const { role } of this.roles) await this.kill(role);
    const [logs, keep] = [join(this.data, "log"), process.env.OZONE_KEEP_LOGS];
    if (keep !== undefined && existsSync(logs)) cpSync(logs, join(keep, `console-${process.pid}`), { recursive: true });
    rmSync(this.scratch, { recursive: true, maxRetries: 5 });
  }

  /** A variable of cluster.env. */
  variable(name: string): string {
    const value = this.#env[name];
    if (value === undefined) throw new Error(`cluster.env has no ${name}`);
    return value;
  }

  get console(): string {
    return this.variable("OZONE_CONSOLE_ENDPOINT");
  }

  get admin(): User {
    const accessKey = this.variable("AWS_ACCESS_KEY_ID");
    return { name: accessKey, accessKey, secretKey: this.variable("AWS_SECRET_ACCESS_KEY") };
  }

  /** Runs an `ozone` command as the admin and returns its output. It rejects if the command fails. */
  async ozone(...args: string[]): Promise<string> {
    const running = promisify(execFile)(program(), args, { env: this.#env, cwd: this.scratch, maxBuffer: 64 << 20 });
    running.child.stdin?.end();
    return (await running).stdout;
  }

  async json<T>(...args: string[]): Promise<T> {
    return JSON.parse(await this.ozone(...args, "--json")) as T;
  }

  /** Creates an ordinary user with an access key. */
  async createUser(name: string): Promise<User> {
    return { name, ...(await this.json<Omit<User, "name">>("s3", "getsecret", `--user=${name}`)) };
  }

  /** Sends a signed S3 request for `path`, which is `BUCKET` or `BUCKET/KEY` without any escaping. */
  s3Response(method: string, path: string, { query = {}, user = this.admin, ...init }: S3Request = {}) {
    const [bucket = "", ...key] = path.split("/").map(encodeURIComponent);
    // A URL loses its dot segments unless the slashes around them are escaped.
    const slash = key.some((segment) => segment === "." || segment === "..") ? "%2F" : "/";
    const search = Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`);
    const resource = key.length > 0 ? `${bucket}/${key.join(slash)}` : bucket;
    const credentials = { accessKeyId: user.accessKey, secretAccessKey: user.secretKey };
    const client = new AwsClient({ ...credentials, service: "s3", region: this.variable("AWS_REGION"), retries: 0 });
    return client.fetch(`${this.variable("OZONE_S3_ENDPOINT")}/${resource}?${search.join("&")}`, { method, ...init });
  }

  /** Like `s3Response`, but returns the body, and rejects unless the request succeeds. */
  async s3(method: string, path: string, request: S3Request = {}): Promise<string> {
    const response = await this.s3Response(method, path, request);
    const body = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${body}`);
    return body;
  }

  role(name: string): Role {
    const role = this.roles.find((candidate) => candidate.role === name);
    if (role === undefined) throw new Error(`the cluster has no role ${name}`);
    return role;
  }

  /** Sends SIGKILL to a role, unless it is down already, and waits for it to exit. */
  async kill(name: string) {
    const { pid } = this.role(name);
    if (!isRunning(pid)) return;
    const commandLine = readFileSync(`/proc/${pid}/cmdline`, "utf8");
    // The ID of a role that exited long ago may belong to another process by now.
    if (!commandLine.includes(this.data)) return;
    this.#commandLines.set(name, commandLine.split("\0").slice(0, -1));
    process.kill(pid, "SIGKILL");
    while (isRunning(pid)) await sleep(20);
  }

  /** Starts a role that `kill` ended. It does not wait for the role to be ready. */
  restart(name: string) {
    const [command, ...args] = this.#commandLines.get(name) ?? [];
    if (command === undefined) throw new Error(`${name} was not killed`);
    const inherited = Object.entries(this.#env).filter(([variable]) => !/^(AWS_|OZONE_(?!_))/.test(variable));
    const { pid } = spawn(command, args, { env: Object.fromEntries(inherited), stdio: "ignore" });
    if (pid === undefined) throw new Error(`${name} did not start`);
    this.role(name).pid = pid;
  }
}

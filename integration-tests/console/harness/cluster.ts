// A development cluster with certificates and one process for each role, and its interfaces other than the console.
// integration-tests/harness/__main__.py runs the cluster, and describes the requests that this client sends.

import { AwsClient } from "aws4fetch";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";

export interface ClusterOptions {
  /** The default is 5, which leaves three after one has died and one is drained. */
  datanodes?: number;
  /** Settings such as `scm.dead_after=5s`, which override those of the harness. */
  set?: string[];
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

const TIMERS = ["heartbeat=500ms", "stale_after=4s", "dead_after=7s", "replication_interval=500ms"];

export class Cluster {
  /** A directory for the test's own files. */
  scratch = "";
  roles: Role[] = [];
  #env: Record<string, string> = {};
  readonly #harness;
  readonly #exit;
  readonly #responses;

  /** Starts the cluster. The caller must await `ready`, and finally `stop`. */
  constructor({ datanodes = 5, set = [] }: ClusterOptions) {
    const settings = [...TIMERS.map((timer) => `scm.${timer}`), ...set].map((setting) => `--set=${setting}`);
    const flags = ["--secure", "--processes", `--datanodes=${datanodes}`, ...settings];
    this.#harness = spawn("python3", ["-B", "-m", "harness", ...flags], {
      cwd: join(__dirname, "../.."),
      stdio: ["pipe", "pipe", "inherit"],
    });
    this.#exit = once(this.#harness, "exit");
    this.#responses = createInterface(this.#harness.stdout)[Symbol.asyncIterator]();
  }

  async ready() {
    const { directory, environment } = await this.#receive<{
      directory: string;
      environment: Record<string, string>;
    }>();
    [this.scratch, this.#env] = [directory, environment];
  }

  /** Kills the processes and removes the data. With OZONE_KEEP_LOGS, the logs are copied there first. */
  async stop() {
    this.#harness.kill();
    const [code] = (await this.#exit) as [number | null];
    if (code !== 0) throw new Error(`the cluster's harness exited with ${code}; its error is on stderr`);
  }

  /** Responses arrive in the order of the requests, so calls may overlap. */
  #call<T>(...request: string[]): Promise<T> {
    this.#harness.stdin.write(`${JSON.stringify(request)}\n`);
    return this.#receive();
  }

  async #receive<T>(): Promise<T> {
    const line = await this.#responses.next();
    if (line.done === true) throw new Error("the cluster's harness has exited");
    const { roles, result, error } = JSON.parse(line.value) as { roles: Role[]; result: T; error?: string };
    this.roles = roles;
    if (error !== undefined) throw new Error(error);
    return result;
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
  ozone(...args: string[]): Promise<string> {
    return this.#call("ozone", ...args);
  }

  async json<T>(...args: string[]): Promise<T> {
    return JSON.parse(await this.ozone(...args, "--json")) as T;
  }

  /** Creates an ordinary user with an access key. */
  async createUser(name: string): Promise<User> {
    const user = await this.#call<{ access_key: string; secret_key: string }>("create_user", name);
    return { name, accessKey: user.access_key, secretKey: user.secret_key };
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
    await this.#call("kill", name);
  }

  /** Starts a role that `kill` ended. It does not wait for the role to be ready. */
  async restart(name: string) {
    await this.#call("restart", name);
  }
}

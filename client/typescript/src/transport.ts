// Sends calls with `fetch`, and retries them on the next node.

import { toBase64 } from "./encoding.js";
import { errorOf, type Problem, UnavailableError } from "./errors.js";
import type { EventTypes, Untyped } from "./event-types.js";
import { type CloudEvent, cloudEventOf, type EventJson, eventOf } from "./events.js";
import { parseJson } from "./json.js";
import { problemOf, RenewedToken, type TokenSource } from "./login.js";

export interface ClientOptions<E = Untyped> {
  user?: string;
  password?: string;
  /** A login, unlike the client's property `token`. A function is called for each new token. */
  token?: string | TokenSource;
  /** Names the program, for quotas and the audit. */
  clientId?: string;
  /** How long a call is retried. Default: 30 s. */
  timeoutMs?: number;
  /** Gets what a result leaves out, such as unreadable events. Default: `console.warn`. */
  onWarning?: (message: string) => void;
  /** Replaces `fetch`, for example to present a client certificate. */
  fetch?: typeof fetch;
  /** Checks and converts the data of events: the result of `eventTypes`. */
  types?: EventTypes<E>;
}

export interface Call {
  query?: Record<string, string | number | undefined>;
  body?: string;
  headers?: Record<string, string>;
  /** How long the node may wait before it answers. */
  waitMs?: number;
  /** How much longer an attempt may take. It does not extend the time for retries. */
  workMs?: number;
  /** Marks a POST that changes nothing, so that its outcome is never unknown. */
  isRead?: boolean;
  signal?: AbortSignal;
  parseJson?: (text: string) => unknown;
}

/** How a node of release 0.4 refuses an append with the token of a load. */
export const TOKEN_REFUSED = "unknown field `load_token`";
export const LONG_POLL_MS = 5_000;
/** A node retries for 10 s by itself; a longer silence means that it hangs. */
const ATTEMPT_MS = 12_000;
const OUTAGE_PAUSE_MS = 1_000;
const TOKEN_HEADER = "Quipu-Token";
/** A client keeps so many of its highest tokens, in case that the nodes refuse one of `observe`. */
const TOKENS_MAX = 16;

export class Transport {
  readonly timeoutMs: number;
  readonly warn: (message: string) => void;
  readonly #urls: string[];
  readonly #headers: Record<string, string> = { "content-type": "application/json" };
  readonly #fetch: typeof fetch;
  readonly #login?: RenewedToken;
  readonly #types?: EventTypes;
  #node = 0;
  #tokens: string[] = [];

  constructor(urls: string | string[], options: ClientOptions) {
    const list = typeof urls === "string" ? urls.trim().split(/[\s,]+/) : urls;
    this.#urls = list.map((url) => url.replace(/\/+$/, ""));
    this.#fetch = (...call) => (options.fetch ?? fetch)(...call);
    this.#types = options.types;
    this.timeoutMs = options.timeoutMs ?? 30_000;
    this.warn = options.onWarning ?? ((message) => console.warn(`quipu: ${message}`));
    const { user, password = "", token, clientId } = options;
    if (clientId) this.#headers["quipu-client-id"] = clientId;
    if (user) this.#headers.authorization = `Basic ${toBase64(`${user}:${password}`)}`;
    if (typeof token === "function") this.#login = new RenewedToken(token);
    else if (token) this.#headers.authorization = `Bearer ${token.trim()}`;
    if (!list.length || !list.every((url) => /^https?:\/\//.test(url))) {
      throw new RangeError("a URL begins with http:// or https://");
    }
    if ((user || token) && list.some((url) => url.startsWith("http:"))) {
      throw new RangeError("a login needs https");
    }
  }

  get token(): string | undefined {
    return this.#tokens.at(-1);
  }

  observe(token: string): void {
    checkToken(token);
    this.#tokens = [...this.#tokens, token].sort().slice(-TOKENS_MAX);
  }

  /** An event as the application gets it. */
  event<E>(json: EventJson): E {
    const event = eventOf(json);
    return (this.#types?.decode(event) ?? event) as E;
  }

  /** One event of the application or an array of them, as a node takes them. */
  cloudEvents(events: unknown): CloudEvent[] {
    const all = [events].flat() as CloudEvent[];
    return all.map((event) => cloudEventOf(this.#types?.encode(event) ?? event));
  }

  /** Makes a call that is safe to repeat. */
  async call<T>(method: string, path: string, call: Call = {}): Promise<T> {
    const deadline = performance.now() + this.timeoutMs + (call.waitMs ?? 0);
    let isUnknown = false;
    for (let attempt = 0; ; attempt++) {
      const [node, token] = [this.#node, this.token];
      const result = await this.attempt<T & { warnings?: string[] }>(method, path, call);
      if ("answer" in result) {
        result.answer.warnings?.forEach((warning) => this.warn(warning));
        return result.answer;
      }
      if (token && result.detail.startsWith(TOKEN_HEADER) && performance.now() < deadline) {
        // Otherwise one forged token, as from a cookie, would fail all later calls.
        this.#tokens = this.#tokens.filter((it) => it !== token);
        this.warn(`the token ${token} is dropped: ${result.detail}`);
        continue;
      }
      isUnknown ||= result.outcome === "unknown";
      // Only a newer node can tell whether such an append is stored.
      const isTooOld = isUnknown && result.detail.includes(TOKEN_REFUSED);
      if (!(result.retriable || isTooOld) || performance.now() >= deadline) {
        // A node recognises a retry BEFORE it checks the condition.
        isUnknown &&= !["KEY_VERSION_CONFLICT", "TAG_CONFLICT"].includes(result.code);
        throw errorOf({ ...result, outcome: isUnknown ? "unknown" : "definite" });
      }
      this.#node = (node + 1) % this.#urls.length;
      await backOff(attempt, 1_000);
    }
  }

  /** Repeats the work of a subscription until the cluster is available, or `signal` aborts. */
  async outlasting<T>(work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    for (;;) {
      try {
        return await work();
      } catch (error) {
        if (!(error instanceof UnavailableError) || signal?.aborted) throw error;
        this.warn(`waiting for the cluster: ${error.message}`);
      }
      await new Promise((wake) => setTimeout(wake, OUTAGE_PAUSE_MS));
    }
  }

  /** Sends a call once. It throws only if the caller aborts it. */
  async attempt<T>(method: string, path: string, call: Call): Promise<{ answer: T } | Problem> {
    if (!this.#login) return this.#send(method, path, call);
    const login = await this.#login.current().catch(problemOf);
    if (typeof login !== "string") return login;
    const headers = { ...call.headers, authorization: `Bearer ${login}` };
    const result = await this.#send<T>(method, path, { ...call, headers });
    const isRefused = "code" in result && result.code === "UNAUTHENTICATED";
    return isRefused ? { ...result, retriable: this.#login.onRefused(login) } : result;
  }

  async #send<T>(method: string, path: string, call: Call): Promise<{ answer: T } | Problem> {
    const url = this.#urls[this.#node];
    const pairs = Object.entries(call.query ?? {}).filter(([, value]) => value !== undefined);
    const query = new URLSearchParams(pairs.map(([name, value]) => [name, String(value)]));
    const target = `${url}${path}${pairs.length ? `?${query}` : ""}`;
    const headers = new Headers({ ...this.#headers, ...call.headers });
    if (this.token) headers.set(TOKEN_HEADER, this.token);
    const ending = new AbortController();
    const abort = () => ending.abort(new Error("no answer in time"));
    call.signal?.throwIfAborted();
    call.signal?.addEventListener("abort", abort);
    const moreMs = (call.waitMs ?? 0) + (call.workMs ?? 0);
    const timer = setTimeout(abort, Math.min(ATTEMPT_MS, this.timeoutMs) + moreMs);
    let result;
    try {
      const init = { method, headers, body: call.body, signal: ending.signal };
      const response = await this.#fetch(target, { ...init, redirect: "manual" });
      const token = response.headers.get(TOKEN_HEADER);
      if (token) this.observe(token);
      result = parse<T>(response.status, await response.text(), call.parseJson);
    } catch (error) {
      call.signal?.throwIfAborted();
      result = unreachable(`${url}`, error);
    } finally {
      clearTimeout(timer);
      call.signal?.removeEventListener("abort", abort);
    }
    const isRead = method === "GET" || call.isRead;
    return isRead && "outcome" in result ? { ...result, outcome: "definite" } : result;
  }
}

export function checkToken(token: string): void {
  if (typeof token !== "string" || !/^[0-9a-f]{16}$/.test(token)) {
    throw new RangeError(`a token has 16 hex digits, unlike ${String(token).slice(0, 40)}`);
  }
}

export function backOff(attempt: number, msMax: number): Promise<void> {
  return new Promise((wake) => setTimeout(wake, Math.random() * Math.min(5 * 2 ** attempt, msMax)));
}

function parse<T>(status: number, text: string, toJson = parseJson): { answer: T } | Problem {
  try {
    const json = (status === 204 ? {} : toJson(text)) as object;
    if ("retriable" in json) return json as Problem;
    if (status < 300) return { answer: json as T };
  } catch {
    // A proxy has answered.
  }
  return {
    code: "BAD_ANSWER",
    detail: `status ${status}: ${text.slice(0, 200)}`,
    outcome: status >= 300 && status < 500 ? "definite" : "unknown",
    retriable: [429, 502, 503, 504].includes(status),
  };
}

/** Node.js tells why a request failed; a browser does not. */
function unreachable(url: string, error: unknown): Problem {
  const { code = "", message } = ((error as Error).cause ?? error) as Error & { code?: string };
  const isUntrusted = /CERT|UNABLE_TO_VERIFY/.test(code);
  const wasSent = !isUntrusted && !/ECONNREFUSED|ENOTFOUND|CONNECT_TIMEOUT/.test(code);
  const outcome = wasSent ? "unknown" : "definite";
  return {
    code: "UNREACHABLE",
    detail: `${url}: ${message || code}`,
    outcome,
    retriable: !isUntrusted,
  };
}

// Tokens that a client renews: after half of their time, and when a node has refused one.
// A renewal runs beside the calls, which keep the old token until it ends.

import { toBase64 } from "./encoding.js";
import { AccessError, errorOf, type Problem } from "./errors.js";

/** Returns a new token. Calls are retried while it fails, unless with an `AccessError`. */
export type TokenSource = () => string | Promise<string>;

export interface ClientCredentials {
  /** The issuer's token endpoint. */
  tokenUrl: string;
  clientId: string;
  clientSecret: string;
  /** Separated by spaces. */
  scope?: string;
  /** Replaces `fetch`, for example to trust another authority. */
  fetch?: typeof fetch;
}

const PAUSE_MS_MIN = 1_000;
/** The time for which a token is used whose end the client can't read. */
const UNKNOWN_MS = 120_000;
const FETCH_MS = 20_000;

/** A client's `token` that asks an OAuth issuer, as a service does. */
export function clientCredentials(credentials: ClientCredentials): TokenSource {
  const { tokenUrl, clientId, clientSecret, scope } = credentials;
  const { protocol, hostname } = new URL(tokenUrl);
  if (protocol !== "https:" && !["localhost", "127.0.0.1", "[::1]"].includes(hostname)) {
    throw new RangeError("an issuer's URL needs https");
  }
  const login = toBase64([clientId, clientSecret].map(encodeURIComponent).join(":"));
  const form = { grant_type: "client_credentials", ...(scope && { scope }) };
  const headers = { authorization: `Basic ${login}` };
  return async () => (await requestToken(tokenUrl, form, headers, credentials.fetch)).access_token;
}

/** Posts a grant to a token endpoint. A refusal is an `AccessError`. */
export async function requestToken(
  url: string,
  form: Record<string, string>,
  headers: Record<string, string> = {},
  send = fetch,
): Promise<{ access_token: string; refresh_token?: string; id_token?: string }> {
  const [body, signal] = [new URLSearchParams(form), AbortSignal.timeout(FETCH_MS)];
  const response = await send(url, { method: "POST", headers, body, signal, redirect: "error" });
  if (response.ok) return (await response.json()) as { access_token: string };
  const said = `${url} answers ${response.status}: ${(await response.text()).slice(0, 300)}`;
  if (response.status >= 500 || response.status === 429) throw new Error(said);
  throw errorOf({ ...problemOf(said), status: 401, retriable: false });
}

/** Why a call has no token. It is retried, unless the issuer has refused. */
export function problemOf(error: unknown): Problem {
  if (error instanceof AccessError) return error.problem;
  const detail = `can't get a token: ${error instanceof Error ? error.message : String(error)}`;
  return { code: "UNAUTHENTICATED", detail, outcome: "definite", retriable: true };
}

/** Calls its source once at a time. */
export class RenewedToken {
  readonly #source: TokenSource;
  #token = { text: "", endsAt: 0, isRefused: false, followsRefusal: false };
  #fetched = Promise.resolve("");
  /** When the next fetch may begin; infinite while one runs. */
  #fetchAt = 0;

  constructor(source: TokenSource) {
    this.#source = source;
  }

  /** A token that has not ended. */
  async current(): Promise<string> {
    if (this.#fetchAt <= Date.now()) {
      this.#fetchAt = Infinity;
      this.#fetched = this.#renew();
      this.#fetched.catch(() => (this.#fetchAt = Date.now() + PAUSE_MS_MIN));
    }
    return Date.now() < this.#token.endsAt ? this.#token.text : this.#fetched;
  }

  /** Notes that a node has refused `used`. Returns whether another token is worth a retry. */
  onRefused(used: string): boolean {
    const { text, isRefused, followsRefusal } = this.#token;
    if (used !== text) return true;
    if (!isRefused && !followsRefusal) {
      this.#token = { ...this.#token, endsAt: 0, isRefused: true };
      if (this.#fetchAt < Infinity) this.#fetchAt = 0;
    }
    return !followsRefusal;
  }

  async #renew(): Promise<string> {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise<never>((_, fail) => {
      timer = setTimeout(() => fail(new Error("no answer in time")), FETCH_MS);
    });
    const asked = Promise.resolve().then(this.#source);
    const text = (await Promise.race([asked, late]).finally(() => clearTimeout(timer))).trim();
    if (!/^[ -~]+$/.test(text)) throw new Error("a token is one line of ASCII");
    const [ms, followsRefusal] = [msLeft(text), this.#token.isRefused];
    this.#token = { text, endsAt: Date.now() + ms, isRefused: false, followsRefusal };
    this.#fetchAt = Date.now() + Math.max(ms / 2, PAUSE_MS_MIN);
    return text;
  }
}

/** The time of a JSON Web Token. Its `iat` limits the error of a clock that is behind. */
export function msLeft(token: string): number {
  try {
    const json = atob((token.split(".")[1] ?? "").replaceAll("-", "+").replaceAll("_", "/"));
    const { exp, iat = 0 } = JSON.parse(json) as { exp: number; iat?: number };
    const ms = exp * 1_000 - Math.max(Date.now(), iat * 1_000);
    return Number.isNaN(ms) ? UNKNOWN_MS : ms;
  } catch {
    return UNKNOWN_MS;
  }
}

// The user's login, which stays in this tab: a password, a token, or the tokens of an OpenID
// Connect issuer. Those come by the code flow with PKCE (RFC 7636), and are renewed here.

import { AccessError } from "client/errors";
import { msLeft, problemOf, requestToken } from "client/login";
import type { ClientOptions } from "client/transport";

export interface Issuer {
  name: string;
  url: string;
  client_id: string;
  scope: string;
  /** Null until the node has reached the issuer. */
  endpoints: Endpoints | null;
}

interface Endpoints {
  authorization_endpoint: string;
  token_endpoint: string;
  end_session_endpoint: string | null;
}

type KnownIssuer = Issuer & { endpoints: Endpoints };

interface Login {
  user?: string;
  password?: string;
  token?: string;
  issuer?: KnownIssuer;
  tokens?: Awaited<ReturnType<typeof requestToken>>;
}

/** A sign-in from which the browser has not returned yet. */
interface Attempt {
  issuer: KnownIssuer;
  state: string;
  verifier: string;
  /** The view that the user wanted. */
  hash: string;
}

const HERE = location.origin + location.pathname;

const stored = <T>(key: string) => JSON.parse(sessionStorage.getItem(key) ?? "null") as T | null;
const store = (key: string, value: unknown) => sessionStorage.setItem(key, JSON.stringify(value));

export const login = stored<Login>("login");

export function clientLogin(): ClientOptions {
  const { issuer, user, password, token } = login ?? {};
  return issuer ? { token: accessToken(issuer) } : { user, password, token };
}

export function setLogin(login: Login) {
  store("login", login);
  location.reload();
}

/** Also ends the session at the issuer, which would otherwise sign the next person in unasked. */
export function logOut() {
  store("login", null);
  const url = login?.issuer?.endpoints.end_session_endpoint;
  if (!url) return location.reload();
  const id_token_hint = login?.tokens?.id_token;
  go(url, { client_id: login?.issuer?.client_id, id_token_hint, post_logout_redirect_uri: HERE });
}

export async function beginSignIn(issuer: Issuer) {
  const { endpoints } = issuer;
  if (!endpoints) throw new Error(`The node has no answer of ${issuer.url}; see its health.`);
  const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
  const [state, verifier] = [random(), random()];
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  store("attempt", { issuer, state, verifier, hash: location.hash });
  go(endpoints.authorization_endpoint, {
    response_type: "code",
    client_id: issuer.client_id,
    redirect_uri: HERE,
    scope: issuer.scope,
    state,
    code_challenge: base64url(new Uint8Array(digest)),
    code_challenge_method: "S256",
  });
}

/** If the issuer has sent the browser back, takes its code and loads the console again. */
export function finishSignIn(): Promise<void> | undefined {
  const [answer, attempt] = [new URLSearchParams(location.search), stored<Attempt>("attempt")];
  if (!answer.has("state")) return;
  store("attempt", null);
  history.replaceState(null, "", HERE + (attempt?.hash ?? ""));
  return redeem(answer, attempt);
}

async function redeem(answer: URLSearchParams, attempt: Attempt | null) {
  // The answer names its issuer (RFC 9207), so that one issuer can't get the code of another.
  const isOfOther = answer.has("iss") && answer.get("iss") !== attempt?.issuer.url;
  if (answer.get("state") !== attempt?.state || isOfOther) {
    throw new Error("This sign-in was not begun in this tab.");
  }
  const { issuer, verifier } = attempt;
  const code = answer.get("code");
  if (!code) {
    throw new Error(`${issuer.name}: ${answer.get("error_description") ?? answer.get("error")}`);
  }
  const form = { code, redirect_uri: HERE, code_verifier: verifier };
  setLogin({ issuer, tokens: await grant(issuer, "authorization_code", form) });
}

/** The stored token for a page that has just loaded, and a new one at each later call. */
function accessToken(issuer: KnownIssuer) {
  let isFirst = true;
  return async () => {
    const { tokens } = stored<Login>("login") ?? {};
    const isUsable = isFirst || !tokens?.refresh_token;
    isFirst = false;
    if (tokens && isUsable && msLeft(tokens.access_token) > 0) return tokens.access_token;
    const { refresh_token } = tokens ?? {};
    if (!refresh_token) throw ended();
    const granted = await grant(issuer, "refresh_token", { refresh_token }).catch((error) => {
      throw error instanceof AccessError ? ended() : error;
    });
    const renewed = { ...tokens, ...granted };
    // The user may have logged out meanwhile.
    if (stored("login")) store("login", { issuer, tokens: renewed });
    return renewed.access_token;
  };
}

function ended() {
  return new AccessError({ ...problemOf(""), detail: "the sign-in has ended", retriable: false });
}

async function grant(issuer: KnownIssuer, grant_type: string, form: Record<string, string>) {
  const url = issuer.endpoints.token_endpoint;
  try {
    return await requestToken(url, { grant_type, client_id: issuer.client_id, ...form });
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    const message = `${url} is down, or does not allow the web origin ${location.origin}.`;
    throw new Error(message, { cause: error });
  }
}

function go(endpoint: string, query: Record<string, string | undefined>) {
  const url = new URL(endpoint);
  for (const [name, value] of Object.entries(query)) if (value) url.searchParams.set(name, value);
  location.assign(url);
}

function base64url(bytes: Uint8Array) {
  return bytes.toBase64({ alphabet: "base64url", omitPadding: true });
}

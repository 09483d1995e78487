// Calls the node's public HTTP API with the user's login.

import { AccessError, errorOf, QuipuError } from "client/errors";
import { type Call, Transport } from "client/transport";
import { useEffect, useReducer, useState } from "preact/hooks";
import { parseExactly } from "./json";
import { clientLogin } from "./session";

const transport = new Transport(new URL(".", location.href).href, {
  ...clientLogin(),
  clientId: "console",
  // The views show warnings themselves.
  onWarning: () => {},
});

/** Makes a call once. */
export async function send<T>(method: string, path: string, call: Call = {}): Promise<T> {
  const attempt = () => transport.attempt<T>(method, path, { parseJson: parseExactly, ...call });
  let result = await attempt();
  // The node has refused the token and done nothing; the next attempt has a new one.
  if ("status" in result && result.status === 401 && result.retriable) result = await attempt();
  if ("answer" in result) return result.answer;
  if (result.code === "UNAUTHENTICATED" && !result.retriable) {
    dispatchEvent(new CustomEvent("unauthenticated", { detail: errorOf(result) }));
  }
  throw errorOf(result);
}

/** Makes a call that is safe to repeat. */
export const sendWithRetries = transport.call.bind(transport);

export interface Loading<T> {
  data?: T;
  error?: Error;
}

/** The data of the loads that keep it from view to view, by their keys. */
const histories = new Map<string, unknown>();

/**
 * Loads data when `key` changes, after an error that may pass, and `againMs` after each answer,
 * also after one that the topic or group does not exist yet.
 * Until the new data is there, it returns the old. The event `changed` repeats every load.
 */
export function useLoad<T>(
  key: string,
  load: (signal: AbortSignal, previous?: T) => Promise<T>,
  againMs?: number,
): Loading<T> & { reload: () => void } {
  const [state, setState] = useState<Loading<T>>({});
  const [round, reload] = useReducer<number, void>((round) => round + 1, 0);
  useEffect(() => {
    const ending = new AbortController();
    let timer: number | undefined;
    const run = async (previous?: T) => {
      const next: Loading<T> = await load(ending.signal, previous).then(
        (data) => ({ data }),
        (error: Error) => ({ data: previous, error }),
      );
      if (ending.signal.aborted) return;
      setState(next);
      const mayPass = next.error instanceof QuipuError && next.error.problem.retriable;
      // Each refused login or permission would be an entry of the audit log.
      const pause = mayPass ? 1_000 : next.error instanceof AccessError ? undefined : againMs;
      if (pause !== undefined) timer = setTimeout(() => void run(next.data), pause);
    };
    const again = () => reload();
    addEventListener("changed", again);
    void run();
    return () => {
      removeEventListener("changed", again);
      ending.abort();
      clearTimeout(timer);
    };
  }, [key, round]);
  return { ...state, reload };
}

/** Collects samples while its view is open, and keeps the last `most` for the next visit. */
export function useSamples<T>(
  key: string,
  sample: (signal: AbortSignal) => Promise<T>,
  everyMs: number,
  most: number,
) {
  const kept = () => (histories.get(key) ?? []) as T[];
  const add = async (signal: AbortSignal) => {
    const next = await sample(signal);
    return histories.set(key, [...kept().slice(1 - most), next]);
  };
  const { error } = useLoad(key, add, everyMs);
  return { samples: kept(), error };
}

export function useGet<T>(path: string, query: Call["query"] = {}, againMs?: number) {
  const load = (signal: AbortSignal) => send<T>("GET", path, { query, signal });
  return useLoad(JSON.stringify([path, query]), load, againMs);
}

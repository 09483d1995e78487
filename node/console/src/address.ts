// A view and all its settings are in the URL's fragment, `#/view?name=value`, so it can be shared.

import { useLayoutEffect, useState } from "preact/hooks";

export type Params = Record<string, string | undefined>;
type NewParams = Record<string, string | number | null | undefined>;

export function href(view: string, params: NewParams = {}): string {
  const given = Object.entries(params).filter(([, value]) => value != null);
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  return `#/${view}${given.length ? `?${query}` : ""}`;
}

/** The current address with some parameters changed. */
export function changed(params: NewParams): string {
  const address = current();
  return href(address.view, { ...address.params, ...params });
}

export function useAddress() {
  const [address, setAddress] = useState(current);
  useLayoutEffect(() => addEventListener("hashchange", () => setAddress(current())), []);
  return address;
}

function current(): { view: string; params: Params } {
  const [, view = "", query] = /^#\/(\w*)\??(.*)/.exec(location.hash) ?? [];
  return { view, params: Object.fromEntries(new URLSearchParams(query)) };
}

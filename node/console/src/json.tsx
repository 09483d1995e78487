// Foldable JSON. Only what is unfolded is in the page, so a large value costs little.

import { parseJson, stringifyJson } from "client/json";
import { useMemo, useState } from "preact/hooks";
import { count } from "./format";

const MEMBERS_STEP = 100;
const CHARACTERS_STEP = 2_000;

const { rawJSON, isRawJSON } = JSON as {
  rawJSON?: (text: string) => object;
  isRawJSON?: (value: unknown) => boolean;
};

/** Keeps the digits of every number, or in an older browser those of integers. */
export function parseExactly(text: string): unknown {
  if (!rawJSON) return parseJson(text);
  return JSON.parse(text, (_, value: unknown, { source }: { source?: string } = {}) =>
    typeof value === "number" && source && source !== String(value) ? rawJSON(source) : value,
  );
}

/** `open` is the number of levels that start unfolded. */
export function Json({ value, open = 0 }: { value: unknown; open?: number }) {
  return (
    <div class="json">
      <Member label="" value={value ?? null} open={open} />
    </div>
  );
}

export function preview(value: unknown): string {
  const text = stringifyJson(value ?? null);
  return text.length > 200 ? `${text.slice(0, 200)}…` : text;
}

function Member({ label, value, open }: { label: string; value: unknown; open: number }) {
  const [isOpen, setOpen] = useState(open > 0);
  const [steps, setSteps] = useState(1);
  const kind = isRawJSON?.(value) ? "number" : typeof value;
  const text = useMemo(() => (kind === "object" ? preview : stringifyJson)(value), [value]);
  const more = (left: number) =>
    left > 0 && <button onClick={() => setSteps(steps * 4)}>{count(left)} more</button>;
  const members: [string, unknown][] = kind === "object" && value ? Object.entries(value) : [];
  if (!members.length) {
    const shown = steps * CHARACTERS_STEP;
    return (
      <div>
        {label}
        <span class={kind}>{text.slice(0, shown)}</span>
        {more(text.length - shown)}
      </div>
    );
  }
  const size = Array.isArray(value) ? `[${members.length}]` : `{${members.length}}`;
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {label}
        <span class="dim">{isOpen ? size : text}</span>
      </summary>
      {isOpen && (
        <div>
          {members.slice(0, steps * MEMBERS_STEP).map(([name, member]) => (
            <Member key={name} label={`${name}: `} value={member} open={open - 1} />
          ))}
          {more(members.length - steps * MEMBERS_STEP)}
        </div>
      )}
    </details>
  );
}

// Numbers and times for people. A missing one is a dash.

type Maybe = number | null | undefined;

export const TIME_UNITS = { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 };

export const count = (value: Maybe) => value?.toLocaleString("en") ?? "–";

export const compact = (value: Maybe) =>
  value?.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 }) ?? "–";

export const bytes = (value: Maybe) => scaled(value, { B: 1, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 });

export const duration = (ms: Maybe) => scaled(ms, TIME_UNITS);

export const sum = (values: number[]) => values.reduce((all, value) => all + value, 0);

/** RFC 3339 or milliseconds, in the browser's time zone: `2027-01-06 05:38:17.120`. */
export function time(value: string | Maybe): string {
  if (value == null) return "–";
  const date = new Date(value);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * TIME_UNITS.min);
  return isNaN(local.getTime())
    ? String(value)
    : local.toISOString().slice(0, -1).replace("T", " ");
}

/** The position that the user has typed, or that of the time in a picker. */
export function positionOf(typed?: string, picked?: string): string | undefined {
  if (typed && picked) throw new Error("Give a time or a position, not both.");
  // A node would take it as UTC, unlike the times on the page.
  if (/@\d{4}-\d\d-\d\d([T ][\d:.]+)?$/.test(typed ?? "")) {
    throw new Error("Use the field for the time, or end the time with its zone, such as Z.");
  }
  return picked ? `event@${new Date(picked).getTime()}` : typed;
}

function scaled(value: Maybe, units: Record<string, number>): string {
  if (value == null) return "–";
  const [name, size] = Object.entries(units).reduce((best, unit) =>
    value >= unit[1] ? unit : best,
  );
  return `${Number((value / size).toPrecision(3))} ${name}`;
}

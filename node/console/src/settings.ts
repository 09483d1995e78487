// Writes the value of a setting with its unit, and reads such a value back.

import { TIME_UNITS } from "./format";

const BYTE_UNITS = { B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };
const DECIMAL_BYTE_UNITS = { kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 };
const LONG_MAX = "9223372036854775807";
const NO_LIMIT = "no limit";
const AS_RETENTION = "as the retention";

/** Exact: the unit is the largest that divides the value. */
export function showSetting(name: string, value: string): string {
  if (value === noLimit(name)) return NO_LIMIT;
  if (value === "-2" && name.includes("local.retention")) return AS_RETENTION;
  const units = Object.entries(unitsOf(name)).reverse();
  const unit = /^[1-9]\d{0,14}$/.test(value) && units.find(([, size]) => +value % size === 0);
  return unit ? `${+value / unit[1]} ${unit[0]}` : value;
}

/** Refuses a time or size without a unit. Leaves what it does not understand to the node. */
export function parseSetting(name: string, text: string): string {
  if (text.trim() === NO_LIMIT) return noLimit(name);
  if (text.trim() === AS_RETENTION) return "-2";
  const [, number, unit = ""] = /^\s*(\d+(?:\.\d+)?) *(\w+)\s*$/.exec(text) ?? [];
  const units = { ...unitsOf(name), ...(name.includes(".bytes") && DECIMAL_BYTE_UNITS) };
  if (Object.keys(units).length && /^\s*[1-9]\d*\s*$/.test(text)) {
    throw new Error(`Give ${text} a unit: ${Object.keys(units).join(", ")}.`);
  }
  const short = /^(second|minute|hour|day)s?$/.test(unit) && (unit[0] === "m" ? "min" : unit[0]);
  const size = new Map(Object.entries(units)).get(short || unit);
  return size ? String(Math.round(Number(number) * size)) : text;
}

function noLimit(name: string): string {
  return /^(log\.|local\.|log\.local\.|offsets\.)?retention\./.test(name) ? "-1" : LONG_MAX;
}

function unitsOf(name: string): Record<string, number> {
  return name.endsWith(".ms") ? TIME_UNITS : name.includes(".bytes") ? BYTE_UNITS : {};
}

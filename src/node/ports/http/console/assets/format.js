// Numbers and times as text. `null` and `undefined` mean that a figure is not known.

/** @typedef {(value: number | null | undefined) => string} Format */

export const UNKNOWN = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 2, minimumSignificantDigits: 1 });

/** @type {(format: (value: number) => string) => Format} */
const known = (format) => (value) => (value === null || value === undefined ? UNKNOWN : format(value));

/** @type {Format} */
export const number = known((value) => (value < 10 ? short : whole).format(value));

/** @type {Format} */
export const percent = known((share) => `${(share * 100).toFixed(1)}%`);

/** @type {Format} */
export const latency = known((micros) => (micros < 1e6 ? `${number(micros / 1e3)} ms` : `${number(micros / 1e6)} s`));

/** @type {Format} */
export const bytes = known((value) => {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 4);
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

/** @type {Format} */
export const duration = known((ms) => {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} d`;
});

/** The local time, with the date unless it is today. @type {Format} */
export const time = known((unixMs) => {
  const date = new Date(unixMs);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
});

/** @type {(value: number, noun: string) => string} */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @type {(all: string[]) => string} */
export const names = (all) => (all.length > 4 ? `${all.slice(0, 3).join(", ")} and ${all.length - 3} others` : all.join(", "));

/** @type {(a: string, b: string) => number} */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

// Formats numbers and times for display.

export const count = (value) => (value == null ? "" : value.toLocaleString("en"));
const rounded = (value, digits) => value.toLocaleString("en", { maximumSignificantDigits: digits });

export function bytes(value) {
  if (value == null) return "";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value >= 10 || unit === 0 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

export const perSecond = (value) => `${rounded(value, value < 10 ? 2 : 3)}/s`;
export const duration = (seconds) => (seconds >= 0.995 ? `${rounded(seconds, 2)} s` : `${rounded(seconds * 1000, 2)} ms`);

export function ago(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s ago`;
  return seconds < 5400 ? `${Math.round(seconds / 60)} min ago` : `${Math.round(seconds / 3600)} h ago`;
}

/** The name of the browser's time zone, in which the console shows and reads all times. */
export const zone = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Date and time in the browser's zone: 2026-05-01 14:04:00. */
export const moment = (date) => date.toLocaleString("sv");
export const clock = (seconds) => moment(new Date(seconds * 1000)).slice(-8);

// The forms in which a node writes a time into a message, each with its offset from UTC.
const TIMES = [
  /(\d{4}-\d\d-\d\d \d\d:\d\d(?::\d\d)?)(?:\.\d{3}([+-]\d\d:\d\d)| UTC\b(?![+-]))/g,
  /[A-Z][a-z]+day (\d+ [A-Z][a-z]+ \d{4} \d\d:\d\d:\d\d)(?:\.\d+)? (?:[A-Za-z]+ \((?=UTC))?UTC([+-]\d\d:\d\d)?\)?/g,
];

/** Rewrite the times in a node's message, but not in stored data, in the browser's zone. */
export const inZone = (message) =>
  TIMES.reduce((text, form) => text.replace(form, (_, time, offset = "") => moment(new Date(`${time} UTC${offset}`))), message);

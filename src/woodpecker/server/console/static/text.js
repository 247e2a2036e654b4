// Values as text for people. What users wrote is shown as it is, but for what a reader could not see.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function bytes(count) {
  let unit = 0;
  while (count >= 1024 && unit < UNITS.length - 1) {
    count /= 1024;
    unit += 1;
  }
  return `${unit ? short(count) : Math.round(count)} ${UNITS[unit]}`;
}

// Three digits that count: 1.23, 45.6, 789, 12,345.
export function short(value) {
  const digits = value >= 100 || value === 0 ? 0 : value >= 10 ? 1 : 2;
  return value.toLocaleString("en", { maximumFractionDigits: digits });
}

export const sumOf = (values) => values.reduce((sum, each) => sum + Number(each), 0);

// Orders names as people do: p2 before p10.
export const byNumber = new Intl.Collator("en", { numeric: true }).compare;

// Integers beyond 2^53 arrive as strings.
export const count = (value) => (typeof value === "string" ? BigInt(value) : Math.round(value)).toLocaleString("en");

export const numbered = (value, one, many = `${one}s`) => `${count(value)} ${count(value) === "1" ? one : many}`;

export function milliseconds(value) {
  return value < 1000 ? `${short(value)} ms` : span(value);
}

export function span(ms) {
  const seconds = ms / 1000;
  for (const [unit, size] of [["d", 86_400], ["h", 3_600], ["min", 60]]) {
    if (seconds >= 2 * size) return `${short(seconds / size)} ${unit}`;
  }
  return `${short(seconds)} s`;
}

const pad = (value, width = 2) => String(value).padStart(width, "0");

// The console shows and reads all times in the browser's zone.
export const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

// The day is left out if it is today.
export function time(ms, { exact = false } = {}) {
  const at = new Date(ms);
  const text = exact ? `${clock(at)}.${pad(at.getMilliseconds(), 3)}` : clock(at);
  return at.toDateString() === new Date().toDateString() ? text : `${day(at)} ${text}`;
}

const clock = (at) => `${pad(at.getHours())}:${pad(at.getMinutes())}:${pad(at.getSeconds())}`;
const day = (at) => `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}`;

export const moment = (ms) => (ms ? `${day(new Date(ms))} ${clock(new Date(ms))}` : "");

// The forms of ISO 8601 that have no zone: a calendar date or a week date, and perhaps a time.
const ZONELESS = /^(\d{4})-?(?:(\d\d)-?(\d\d)|W(\d\d)(?:-?(\d))?)(?:[^-+\d](\d\d)(?::?(\d\d))?[\d:.,]*)?$/;

// Adds the browser's offset to a typed time that has none, because the server would use its own zone.
// A time without a day means today. Other positions, such as seqs and durations, stay as they are.
export function withZone(typed) {
  const text = typed.trim().replace(/^\d\d?(?=:\d\d)/, (hour) => `${day(new Date())}T${pad(hour)}`);
  const found = text.match(ZONELESS);
  if (!found || /^[\d.]+$/.test(text)) return text;
  const [, year, month = 1, date, week, weekday = 1, hour, minute = 0] = found;
  // The first week of a year is the one that contains January 4.
  const dayNumber = date ?? 4 - (new Date(year, 0, 4).getDay() || 7) + 7 * (week - 1) + Number(weekday);
  const east = -Math.round(new Date(year, month - 1, dayNumber, hour ?? 0, minute).getTimezoneOffset());
  const offset = `${east < 0 ? "-" : "+"}${pad(Math.floor(Math.abs(east) / 60))}:${pad(Math.abs(east) % 60)}`;
  return `${text}${hour ? "" : "T00:00"}${offset}`;
}

const JOINING = String.raw`[[\p{L}\p{M}]&&[${"Arab Syrc Nkoo Mong Deva Beng Guru Gujr Orya Taml Telu Knda Mlym Sinh Mymr Khmr"
  .split(" ")
  .map((script) => String.raw`\p{scx=${script}}`)
  .join("")}]&&[^\p{sc=Common}\p{DI}\u0300-\u036f]]`;

// Invisible characters that are part of the spelling, or of an emoji, at the place where they stand.
const NEEDED = new RegExp(
  [
    String.raw`(?<=${JOINING})[\u200c\u200d](?=${JOINING})`,
    String.raw`(?<=[\u094d\u09cd\u0d4d\u0dca])[\u200c\u200d]`, // after a virama, also at the end of a word
    String.raw`(?<=\p{ExtPict}[\ufe0f\p{EMod}]?)\u200d(?=\p{ExtPict})`,
    String.raw`(?<=\p{ExtPict})[\ufe0e\ufe0f]|(?<=[\d#*])\ufe0f(?=\u20e3)`,
    String.raw`(?<=\p{sc=Han})[\ufe00-\ufe02\u{e0100}-\u{e011f}]`,
  ].join("|"),
  "vy",
);

// The flags of England, Scotland and Wales consist of invisible tags, so they are matched as a whole.
const UNSEEN = /(\p{RGI_Emoji_Tag_Sequence})|[[\p{Cc}\p{DI}\u2028\u2029\ufff9-\ufffb]--[\t\n]]/gv;

// Shows control characters as pictures. Others that hide in a text or turn it around appear as their numbers.
export function visible(text) {
  return text.replace(UNSEEN, (character, flag, at) => {
    NEEDED.lastIndex = at;
    if (flag || NEEDED.test(text)) return character;
    const code = character.codePointAt(0);
    if (code < 0x20) return String.fromCharCode(0x2400 + code);
    return code === 0x7f ? "\u2421" : `\u27e8U+${code.toString(16).toUpperCase().padStart(4, "0")}\u27e9`;
  });
}

export function fromBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

// Offset, sixteen bytes, and what they are in ASCII; as hexdump -C.
export function hex(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = [...data.slice(at, at + 16)];
    const numbers = row.map((value) => pad(value.toString(16)));
    const left = `${numbers.slice(0, 8).join(" ")}  ${numbers.slice(8).join(" ")}`;
    const ascii = row.map((value) => (value > 31 && value < 127 ? String.fromCharCode(value) : "."));
    lines.push(`${pad(at.toString(16), 6)}  ${left.padEnd(48)}  ${ascii.join("")}`);
  }
  return lines.join("\n");
}

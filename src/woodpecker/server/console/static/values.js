// A user's bytes: keys, properties and payloads. A value is a string, or a Uint8Array if it is not UTF-8.

import { html } from "./vendor/htm-preact.js";
import { Text } from "./parts.js";
import { fromBase64, visible } from "./text.js";

// This marks binary values on the page, and a search accepts them in the same form.
const MARK = "hex:";
const HEX = `${MARK}(\\s*[0-9a-fA-F]{2})+\\s*`;

// The attributes of an input for a value.
export const TYPED_VALUE = { pattern: `(?!${MARK}).*|${HEX}`, title: `Text, or bytes such as ${MARK}00ff` };

// The value of a field of the API, which is in NAME or in NAME_base64.
export const valueOf = (owner, name) =>
  owner[`${name}_base64`] === undefined ? owner[name] : fromBase64(owner[`${name}_base64`]);

function decoded(encoded) {
  const data = fromBase64(encoded);
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
  } catch {
    return data;
  }
}

// One property that is not text makes the server send all of them in Base64.
export const propertiesOf = (message) => message.properties ?? message.properties_base64?.map((pair) => pair.map(decoded)) ?? [];

export const bytesOf = (value) => (typeof value === "string" ? new TextEncoder().encode(value) : value);

const digitsOf = (value, gap = "") => Array.from(bytesOf(value), (byte) => byte.toString(16).padStart(2, "0")).join(gap);

// What to type in order to search for exactly this value.
export const typedOf = (value) =>
  typeof value === "string" && value === visible(value) && !/^hex:|[\t\n]/.test(value) ? value : MARK + digitsOf(value);

// The parameter of the API that searches for a typed value.
export function parameterOf(name, typed) {
  if (!new RegExp(`^${HEX}$`).test(typed)) return { [name]: typed };
  const pairs = typed.slice(MARK.length).match(/\w\w/g);
  return { [`${name}_base64`]: btoa(pairs.map((pair) => String.fromCharCode(parseInt(pair, 16))).join("")) };
}

// How many characters `Value` shows.
export const widthOf = (value = "") => (typeof value === "string" ? visible(value).length : MARK.length + 1 + 2 * value.length);

export const BinaryMark = () => html`<span class="binary" title="These bytes are shown in hexadecimal">${MARK}</span>`;

export const Value = ({ value, gap }) =>
  typeof value === "string" ? html`<${Text} value=${value} />` : html`<${BinaryMark} />${digitsOf(value, gap)}`;

// What pages are made of.

import { html, useState } from "./vendor/htm-preact.js";
import { count, time, visible } from "./text.js";

// Text that users wrote: in a direction of its own, with nothing in it that cannot be seen.
export const Text = ({ value }) => html`<bdi>${visible(String(value))}</bdi>`;

export const channelLink = (name, part = "") => `#/channels/${encodeURIComponent(name)}${part && `/${part}`}`;

export const ChannelLink = ({ name, part }) => html`<a href=${channelLink(name, part)}><${Text} value=${name} /></a>`;

export const State = ({ kind, children }) =>
  html`<span class=${`state ${kind}`}><span class="dot" aria-hidden="true"></span>${children}</span>`;

// What went wrong with what is shown; old answers stay on the page.
// All polls of a page fail together if the member is away, so the style sheet shows only the first "away".
export function Trouble({ state }) {
  if (!state.error) return null;
  const since = state.at ? ` The data below is from ${time(state.at)}.` : "";
  const isAway = state.error.code === "away" && "at" in state;
  return html`<p class=${isAway ? "trouble away" : "trouble"} role="alert"><${Text} value=${state.error.message} />.${since}</p>`;
}

export function Command({ text }) {
  const [isCopied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return html`<span class="command">
    <code><${Text} value=${text} /></code>
    ${navigator.clipboard && html`<button type="button" class="quiet" onClick=${copy} aria-label=${`Copy ${text}`}>
      ${isCopied ? "Copied" : "Copy"}
    </button>`}
  </span>`;
}

const PAGE_ROWS = 100;

// Each column is [title, the cell of a row, CSS class]. A column that is empty in all rows is left out.
export function Table({ label, columns, rows: all, keyOf, empty = "None." }) {
  const [wanted, setPage] = useState(0);
  if (!all.length) return html`<p class="empty">${empty}</p>`;
  const pages = Math.ceil(all.length / PAGE_ROWS);
  const page = Math.min(wanted, pages - 1);
  const rows = all.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
  const cells = columns.map(([, value]) => rows.map(value));
  const shown = columns
    .map(([title, , kind], index) => ({ title, kind, values: cells[index] }))
    .filter(({ values }) => values.some((value) => value || value === 0));
  return html`${pages > 1 && html`<div class="pages">
    <button type="button" disabled=${page === 0} onClick=${() => setPage(page - 1)}>Previous</button>
    <button type="button" disabled=${page === pages - 1} onClick=${() => setPage(page + 1)}>Next</button>
    <span>Rows ${count(page * PAGE_ROWS + 1)} to ${count(page * PAGE_ROWS + rows.length)} of ${count(all.length)}</span>
  </div>`}
  <div class="scroll" role="region" aria-label=${label} tabindex="0">
    <table>
      <thead>
        <tr>
          ${shown.map(({ title, kind }) =>
            title ? html`<th scope="col" class=${kind}>${title}</th>` : html`<td></td>`,
          )}
        </tr>
      </thead>
      <tbody>
        ${rows.map(
          (row, index) => html`<tr key=${keyOf(row)}>
            ${shown.map(({ title, kind, values }) => html`<td key=${title} class=${kind}>${values[index]}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
  </div>`;
}

export const Facts = ({ facts }) => html`<dl class="facts">
  ${facts
    .filter(([, value]) => value !== "" && value !== false && value != null)
    .map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
</dl>`;

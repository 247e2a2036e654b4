// Logs: the list, and one with its segments.

import { html, useState } from "./vendor/htm-preact.js";
import { path, query, usePoll } from "./api.js";
import { Listing } from "./listing.js";
import { Facts, State, Table, Text, Trouble } from "./parts.js";
import { byNumber, bytes, count, fromBase64, hex, moment, numbered, span, time, visible } from "./text.js";

const KINDS = { open: "good", closed: "notice", sealed: "plain" };

export const LogsPage = () => html`<${Listing}
  title="Logs"
  route="/logs"
  rows="logs"
  everyMs=${10_000}
  keyOf=${(log) => log.name}
  empty=${() => "There are no logs."}
  columns=${[
    ["Log", (log) => html`<a href=${`#/logs/${encodeURIComponent(log.name)}`}><${Text} value=${log.name} /></a>`],
    ["Mode", (log) => log.mode],
    ["State", (log) => (log.is_ended ? "ended" : "")],
    ["Segments", (log) => count(log.segments), "number"],
    ["Size of closed segments", (log) => bytes(log.stored_bytes), "number"],
    ["Created", (log) => moment(log.created_at_ms)],
  ]}
/>`;

export function LogPage({ name }) {
  const state = usePoll(path("logs", name), 5000);
  const found = state.found;
  return html`
    <p class="above"><a href="#/logs">Logs</a></p>
    <h1><${Text} value=${name} /></h1>
    <${Trouble} state=${state} />
    ${found && html`
      <${Facts}
        facts=${[
          ["First seq", count(found.first_seq)],
          ["Next seq", count(found.tail)],
          ["Mode", found.log.mode],
          ["State", found.log.is_ended ? "ended" : "open"],
          ["Size of closed segments", bytes(found.log.stored_bytes)],
          ["Writer epoch", found.epoch],
          ["Created", moment(found.log.created_at_ms)],
        ]}
      />
      ${found.losses.map((loss) => html`<p class="trouble">An operator accepted the loss of entries <${Text} value=${loss} /></p>`)}
      <h2>Segments</h2>
      <${TimeLine} segments=${found.segments} />
      <${Segments} segments=${found.segments} />
      ${found.cursors.length > 0 && html`<h2>Cursors</h2>
        <${Table}
          label="Cursors"
          keyOf=${(cursor) => cursor.name}
          rows=${[...found.cursors].sort((one, other) => byNumber(one.name, other.name))}
          columns=${[
            ["Cursor", (cursor) => html`<${Text} value=${cursor.name} />`],
            ["Position", (cursor) => count(cursor.position), "number"],
            ["Lag", (cursor) => count(cursor.lag), "number"],
          ]}
        />`}
      ${found.snapshots?.length > 0 && html`<h2>Snapshots</h2>
        <${Table}
          label="Snapshots"
          keyOf=${(each) => `${each.replica}/${each.seq}`}
          rows=${found.snapshots}
          columns=${[
            ["Replica", (each) => html`<${Text} value=${each.replica} />`],
            ["Seq", (each) => count(each.seq), "number"],
            ["State", (each) => each.state],
            ["Size", (each) => (each.size_bytes === null ? "" : bytes(each.size_bytes)), "number"],
            ["Stored", (each) => moment(each.stored_at_ms)],
          ]}
        />`}
      <${Entries} name=${name} />
      <details class="options">
        <summary>Options</summary>
        <${Facts} facts=${Object.entries(found.options)} />
      </details>
    `}
  `;
}

// Each segment from when it was opened until it was closed, on one line.
function TimeLine({ segments }) {
  const opened = segments.filter((each) => each.opened_at_ms);
  if (!opened.length) return null;
  const now = Date.now();
  const first = opened[0].opened_at_ms;
  const all = Math.max(now - first, 1);
  const x = (ms) => (1000 * (ms - first)) / all;
  return html`<figure class="timeline">
    <svg viewBox="0 0 1000 20" preserveAspectRatio="none" role="img"
      aria-label=${`${numbered(segments.length, "segment")} over ${span(all)}`}>
      ${opened.map((each) => {
        const end = each.closed_at_ms || now;
        const width = Math.max(x(end) - x(each.opened_at_ms) - 1, 1.5);
        return html`<rect key=${each.id} class=${each.state} x=${x(each.opened_at_ms)} width=${width} height="20">
          <title>${`segment ${each.id}, ${each.state}, ${bytes(each.size_bytes)}`}</title>
        </rect>`;
      })}
    </svg>
    <figcaption><span>${time(first)}</span><span>now</span></figcaption>
  </figure>`;
}

const Segments = ({ segments }) => html`<${Table}
  label="Segments"
  keyOf=${(each) => each.id}
  rows=${[...segments].reverse()}
  columns=${[
    ["Segment", (each) => each.id],
    ["State", (each) => html`<${State} kind=${KINDS[each.state]}>${each.state}<//>`],
    ["Mode", (each) => each.kind],
    ["First seq", (each) => count(each.first_seq), "number"],
    ["Entries", (each) => (each.end_seq === null ? "" : count(each.end_seq - each.first_seq)), "number"],
    ["Size", (each) => (each.end_seq === null ? "" : bytes(each.size_bytes)), "number"],
    ["Opened", (each) => (each.opened_at_ms ? time(each.opened_at_ms) : "")],
    ["Location", (each) => html`<span class="where"><${Text} value=${each.where} /></span>`],
  ]}
/>`;

function Entries({ name }) {
  const [from, setFrom] = useState("");
  const state = usePoll(`${path("logs", name, "entries")}${query({ from, limit: 50 })}`, 0);
  const found = state.found;
  const first = found?.entries[0]?.seq ?? 0;
  const payload = (entry) =>
    entry.payload_base64 === undefined
      ? visible(entry.payload.slice(0, 400))
      : hex(fromBase64(entry.payload_base64).slice(0, 64));
  return html`<h2>Entries</h2>
    <${Trouble} state=${state} />
    ${found && html`<${Table}
      label="Entries"
      keyOf=${(entry) => entry.seq}
      rows=${found.entries}
      empty="No entries here."
      columns=${[
        ["Seq", (entry) => entry.seq],
        ["Time", (entry) => (entry.timestamp_us ? time(entry.timestamp_us / 1000, { exact: true }) : "")],
        ["Size", (entry) => bytes(entry.size_bytes), "number"],
        ["Payload", (entry) => html`<pre><bdi>${payload(entry)}</bdi></pre>`],
      ]}
    />`}
    <div class="pages">
      ${first > 0 &&
      html`<button type="button" onClick=${() => setFrom(String(Math.max(0, first - 50)))}>Older</button>`}
      ${found && !found.is_end &&
      html`<button type="button" onClick=${() => setFrom(String(found.next))}>Newer</button>`}
    </div>`;
}

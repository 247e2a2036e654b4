// The partitions of a channel, and its settings.

import { html, useState } from "./vendor/htm-preact.js";
import { path, query, usePoll } from "./api.js";
import { Facts, State, Table, Text, Trouble } from "./parts.js";
import { byNumber, bytes, count, sumOf } from "./text.js";

const FETCHED = 1000; // partitions per request

// The attributes in which the service itself keeps settings and the state of mirrors.
const INTERNAL = /^(kafka(-active|-default)?\.|kafka-replication-factor$|woodpecker\.mirror\.)/;

const known = (value, format) => (value === null ? "" : format(value));

function leadersOf(rows) {
  const counts = new Map();
  for (const { leader } of rows) counts.set(leader || "none", (counts.get(leader || "none") ?? 0) + 1);
  return [...counts.keys()].sort(byNumber).map((name) => `${name} (${counts.get(name)})`).join(", ");
}

function stateOf(row) {
  if (row.tail === null) return html`<${State} kind="problem">no response<//>`;
  return row.has_open_transaction && html`<${State} kind="notice">open transaction<//>`;
}

export function PartitionsPart({ name, session }) {
  const [first, setFirst] = useState(0);
  const state = usePoll(path("channels", name, "partitions") + query({ first, limit: FETCHED }), 10_000);
  if (!state.found) return state.error ? html`<${Trouble} state=${state} />` : html`<p class="empty">Loading …</p>`;
  const rows = state.found.partitions;
  const isWhole = rows.length === state.found.count && rows.every((row) => row.tail !== null);
  return html`<section aria-label="Partitions">
    <${Trouble} state=${state} />
    <${Facts}
      facts=${[
        [isWhole ? "Total size" : "Size of these partitions", bytes(sumOf(rows.map((row) => row.stored_bytes ?? 0)))],
        ["Leaders", leadersOf(rows)],
      ]}
    />
    <${Table}
      label="Partition list"
      keyOf=${(row) => row.partition}
      rows=${rows}
      columns=${[
        ["Partition", (row) => row.partition, "number"],
        ["Leader", (row) => row.leader || "none"],
        ["First offset", (row) => known(row.first_offset, count), "number"],
        ["End offset", (row) => known(row.end_offset, count), "number"],
        ["Size", (row) => known(row.stored_bytes, bytes), "number"],
        ["Archived", (row) => known(row.archived_bytes, bytes), "number"],
        ["Log", (row) => (row.log && session?.may_operate ? html`<a href=${`#/logs/${row.log}`}>${row.log}</a>` : row.log)],
        ["State", stateOf],
      ]}
    />
    <div class="pages">
      ${first > 0 && html`<button type="button" onClick=${() => setFirst(first - FETCHED)}>Previous 1,000</button>`}
      ${first + FETCHED < state.found.count &&
      html`<button type="button" onClick=${() => setFirst(first + FETCHED)}>Next 1,000</button>`}
    </div>
  </section>`;
}

export function SettingsPart({ found }) {
  if (!found) return null;
  if (found.channel.settings_withheld) {
    return html`<section aria-label="Settings">
      <p>The settings are withheld, because you lack the ACL <code>describe-configs</code> on this topic.</p>
    </section>`;
  }
  const attributes = Object.entries(found.channel.attributes).filter(([key]) => !INTERNAL.test(key));
  const note = ({ name, is_default: isDefault }) =>
    name in found.not_enforced
      ? html`<${State} kind="notice">Not enforced: <${Text} value=${found.not_enforced[name]} /><//>`
      : isDefault ? "default" : "";
  return html`<section aria-label="Settings">
    <${Table}
      label="Topic settings"
      keyOf=${(one) => one.name}
      rows=${found.settings}
      columns=${[
        ["Setting", (one) => html`<${Text} value=${one.name} />`],
        ["Value", (one) => html`<${Text} value=${one.value} />`],
        ["Note", note, "wraps"],
      ]}
    />
    ${attributes.length > 0 && html`<h2>Attributes</h2>
      <${Facts} facts=${attributes.map((pair) => pair.map((value) => html`<${Text} value=${value} />`))} />`}
  </section>`;
}

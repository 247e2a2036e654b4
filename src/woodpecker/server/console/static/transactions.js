// Kafka's unfinished transactions, for which readers of committed messages wait.

import { html } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { Table, Text, Trouble } from "./parts.js";
import { span } from "./text.js";

const topicOf = (partition) => partition.slice(0, partition.lastIndexOf(":"));

// With `topic`, only those that write to it. Nothing is shown while none is open.
export function Transactions({ topic }) {
  const state = usePoll("/transactions", 5000);
  const rows = (state.found?.transactions ?? []).filter(
    (one) => !topic || one.partitions.some((partition) => topicOf(partition) === topic),
  );
  if (!rows.length) return null;
  return html`
    <h2>Open Kafka transactions</h2>
    <p>Messages from an open transaction on are hidden until it ends. To end one: woodpecker transaction abort ID</p>
    <${Trouble} state=${state} />
    <${Table}
      label="Open Kafka transactions"
      keyOf=${(one) => one.transactional_id}
      rows=${rows}
      columns=${[
        ["Transactional id", (one) => html`<${Text} value=${one.transactional_id} />`],
        ["State", (one) => one.state],
        ["Age", (one) => span(one.age_ms), "number"],
        ["Timeout", (one) => span(one.timeout_ms), "number"],
        ["Topics", (one) => html`<${Text} value=${[...new Set(one.partitions.map(topicOf))].join(", ")} />`],
      ]}
    />
  `;
}

// Kafka's unfinished transactions, for which readers of committed messages wait.

import { html } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { ChannelLink, Table, Text, Trouble } from "./parts.js";
import { span } from "./text.js";

const topicOf = (partition) => partition.slice(0, partition.lastIndexOf(":"));

const TransactionTable = ({ rows }) => html`<${Table}
  label="Open transactions"
  keyOf=${(one) => one.transactional_id}
  rows=${rows}
  empty="There are no open transactions."
  columns=${[
    ["Transactional id", (one) => html`<${Text} value=${one.transactional_id} />`],
    ["State", (one) => one.state],
    ["Age", (one) => span(one.age_ms), "number"],
    ["Timeout", (one) => span(one.timeout_ms), "number"],
    ["Partitions", (one) => one.partitions.length, "number"],
    [
      "Topics",
      (one) => [...new Set(one.partitions.map(topicOf))].map((name) => html`<${ChannelLink} name=${name} />${" "}`),
      "wraps",
    ],
  ]}
/>`;

export function TransactionsPage() {
  const state = usePoll("/transactions", 5000);
  return html`
    <h1>Transactions</h1>
    <p class="lead">
      An open Kafka transaction hides all later messages in its partitions from the console and from
      consumers that read only committed messages. To end one, run <code>woodpecker transaction abort ID</code>.
    </p>
    <${Trouble} state=${state} />
    ${state.found && html`<${TransactionTable} rows=${state.found.transactions} />`}
  `;
}

// The transactions that write to one topic. Nothing is shown while there are none.
export function TopicTransactions({ topic }) {
  const state = usePoll("/transactions", 5000);
  const rows = (state.found?.transactions ?? []).filter((one) => one.partitions.map(topicOf).includes(topic));
  if (!rows.length) return null;
  return html`
    <h2>Open transactions</h2>
    <p class="lead">Newer messages in their partitions are hidden until they end.</p>
    <${Trouble} state=${state} />
    <${TransactionTable} rows=${rows} />
  `;
}

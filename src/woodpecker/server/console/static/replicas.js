// The replicas of a channel: their nodes and their snapshots.

import { html } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Facts, State, Table, Text, Trouble } from "./parts.js";
import { bytes, count, moment, numbered, span } from "./text.js";

const SILENT_MS = 15_000; // three reports

const Name = ({ value }) => value && html`<span class="where"><${Text} value=${value} /></span>`;
const Remark = ({ value }) => value && html`<span class="remark"><${Text} value=${value} /></span>`;

function stateOf(node) {
  if (node.is_stuck) return ["problem", node.state === "failed" ? "failed" : `${node.state}, stuck`];
  if (node.silent_ms > SILENT_MS) return ["notice", `silent for ${span(node.silent_ms)}`];
  if (node.failed_saves) return ["problem", `${node.state}, cannot save`];
  return [node.state === "following" ? "good" : "notice", node.is_saving ? `${node.state}, saving` : node.state];
}

function NodeState({ node }) {
  const [kind, text] = stateOf(node);
  return html`<${State} kind=${kind}><${Text} value=${text} /><//>`;
}

const remarkOf = (snapshot) =>
  snapshot.damage ? `Damaged: ${snapshot.damage}` : snapshot.is_retired && "Replaced, but a node still uses it";

const lagOf = ({ lag_messages: messages, snapshots }) =>
  messages === null ? "unknown" : numbered(messages, "message") + (snapshots.length ? " after the newest snapshot" : "");

function Replica({ replica }) {
  const title = replica.partition === null ? replica.name : `${replica.name}, of partition ${replica.partition}`;
  const history = replica.keep_history_ms ? ` and ${span(replica.keep_history_ms)} of history` : "";
  return html`
    <h2><${Text} value=${title} /></h2>
    ${replica.holds_messages && html`<${Facts}
      facts=${[
        ["Keeps", numbered(replica.keep_snapshots, "snapshot") + history],
        ["Trims the channel", replica.trim ? "yes" : "no"],
        ["Stored", bytes(replica.stored_bytes)],
        ["Lag", !replica.nodes.length && lagOf(replica)],
        ["Oldest unapplied", replica.lag_messages > 0 && span(replica.lag_ms)],
      ]}
    />`}
    ${replica.problem && html`<p class="trouble"><${Text} value=${replica.problem} />.</p>`}
    ${replica.vanished.length > 0 && html`<p class="trouble">Vanished without closing: <${Text} value=${replica.vanished.join(", ")} />.</p>`}
    <${Table}
      label=${`Nodes of ${title}`}
      rows=${replica.nodes}
      keyOf=${(node) => replica.nodes.indexOf(node)}
      empty=${replica.holds_messages ? "No node is running. The channel still keeps its messages for this replica." : "No node is running."}
      columns=${[
        ["Node", (node) => html`<${Name} value=${node.name} />`],
        ["State", (node) => html`<${NodeState} node=${node} />`],
        ["Lag", (node) => (node.lag_messages === null ? "unknown" : count(node.lag_messages)), "number"],
        ["Oldest unapplied", (node) => (node.lag_messages ? span(node.lag_ms) : ""), "number"],
        ["Last error", (node) => node.error && html`<${Remark} value=${node.error} />`],
      ]}
    />
    <${Table}
      label=${`Snapshots of ${title}`}
      rows=${replica.snapshots}
      keyOf=${(snapshot) => snapshot.number}
      empty="It has no snapshots."
      columns=${[
        ["Snapshot", (snapshot) => count(snapshot.number)],
        ["Saved", (snapshot) => moment(snapshot.saved_at_ms)],
        ["Age", (snapshot) => snapshot.age_ms !== null && span(snapshot.age_ms), "number"],
        ["Size", (snapshot) => bytes(snapshot.size_bytes), "number"],
        ["Messages", (snapshot) => count(snapshot.messages), "number"],
        ["Saved by", (snapshot) => snapshot.node && html`<${Name} value=${snapshot.node} />`],
        ["In log", (snapshot) => snapshot.log && html`<${Text} value=${snapshot.log} />`],
        ["Note", (snapshot) => remarkOf(snapshot) && html`<${Remark} value=${remarkOf(snapshot)} />`],
      ]}
    />
  `;
}

export function ReplicasPart({ name }) {
  const state = usePoll(path("channels", name, "replicas"), 5000);
  const replicas = state.found?.replicas;
  return html`<section aria-label="Replicas" class="replicas">
    <${Trouble} state=${state} />
    ${!replicas && !state.error && html`<p class="empty">Loading …</p>`}
    ${replicas?.length === 0 && html`<p class="empty">This channel has no replica with a name.</p>`}
    ${replicas?.length > 0 && html`<p class="lead">Nodes report every five seconds, so the lag includes what was written since.</p>`}
    ${replicas?.map((replica) => html`<${Replica} key=${`${replica.partition} ${replica.name}`} replica=${replica} />`)}
  </section>`;
}

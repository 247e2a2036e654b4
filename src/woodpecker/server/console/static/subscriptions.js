// The consumers of a channel: subscriptions, queues and Kafka groups.

import { html, useState } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Reset } from "./change.js";
import { Chart, grown } from "./chart.js";
import { GroupLink, ResetGroup } from "./groups.js";
import { RedriveHint } from "./letters.js";
import { ChannelLink, Table, Text, Trouble } from "./parts.js";
import { bytes, count, numbered, short, span, sumOf } from "./text.js";

const lagText = (lag) => `${lag.is_exact ? "" : "at least "}${count(lag.messages)}`;

// Older clients without a name were stored as a random token.
const holderText = (holder) => (/^[0-9a-f]{32}$/.test(holder) ? `unnamed client ${holder.slice(0, 6)}` : holder);

const partitionText = (row) => (row.partition === null ? "all" : String(row.partition));
const ofSum = (show) => (row) => row.partition === null && show(row);

// Collects the total lag of each response.
function useLag(lagsOf) {
  const [points, setPoints] = useState([]);
  const add = (found) =>
    setPoints((before) => grown(before, Date.now() / 1000, [sumOf(lagsOf(found))]));
  return [points, add];
}

const LagChart = ({ title, points, unit = "message" }) => html`<div class="charts one"><${Chart}
  title=${`${title}, since you opened this page`}
  points=${points}
  lines=${[{ colour: "--line-1", isFilled: true, name: points[1]?.at(-1) === 1 ? unit : `${unit}s`, now: count(points[1]?.at(-1) ?? 0) }]}
  format=${short}
/></div>`;

const ResetSubscription = ({ channel, name }) => html`<${Reset}
  title=${`Reset subscription ${name}`}
  route=${path("channels", channel, "subscriptions", name, "reset")}
/>`;

// The row that sums up a subscription's partitions.
function sumRow(parts) {
  const lags = parts.map((each) => each.lag).filter(Boolean);
  const holders = [...new Set(parts.map((each) => holderText(each.holder)))];
  return {
    ...parts[0],
    partition: null,
    place: parts.length > 1 ? "" : parts[0].place,
    holder: holders.length > 2 ? `${holders.length} clients` : holders.join(", "),
    // A partial sum would hide that the subscription has stopped in one partition.
    trouble: parts.find((each) => !each.lag)?.trouble,
    lag: lags.length === parts.length && {
      messages: sumOf(lags.map((lag) => lag.messages)),
      size_bytes: sumOf(lags.map((lag) => lag.size_bytes)),
      age_ms: Math.max(...lags.map((lag) => lag.age_ms)),
      is_exact: lags.every((lag) => lag.is_exact),
    },
  };
}

export function SubscriptionsPart({ name, found: { channel } }) {
  const [points, add] = useLag((found) => found.subscriptions.map((each) => each.lag?.messages ?? 0));
  const [isSplit, setSplit] = useState(false);
  const state = usePoll(path("channels", name, "subscriptions"), 3000, add);
  const found = state.found;
  const ordinary = found?.subscriptions.filter((each) => !each.queue) ?? [];
  const rows = [...new Set(ordinary.map((each) => each.name))].flatMap((own) => {
    const parts = ordinary.filter((each) => each.name === own);
    return [sumRow(parts), ...(isSplit ? parts : [])];
  });
  return html`<section aria-label="Consumers">
    <${Trouble} state=${state} />
    ${found?.subscriptions.length > 0 && html`
      <${LagChart} title="Lag of all subscriptions and queues" points=${points} />
      ${channel.partitions > 1 && html`<label>
        <input type="checkbox" checked=${isSplit} onChange=${() => setSplit(!isSplit)} /> Show each partition
      </label>`}
    `}
    ${found && (rows.length > 0 || !found.subscriptions.length) && html`<h2>Subscriptions</h2><${Table}
      label="Subscriptions"
      keyOf=${(each) => `${each.partition} ${each.name}`}
      rows=${rows}
      empty="This channel has no subscriptions."
      columns=${[
        ["Subscription", ofSum((each) => html`<${Text} value=${each.name} />`)],
        ["Partition", (each) => isSplit && partitionText(each), "number"],
        ["Lag", (each) => (each.lag ? lagText(each.lag) : html`<${Text} value=${each.trouble} />`), "number"],
        ["Lag in bytes", (each) => each.lag && bytes(each.lag.size_bytes), "number"],
        ["Oldest unread", (each) => (each.lag?.messages ? span(each.lag.age_ms) : ""), "number"],
        ["Next seq", (each) => each.place, "number"],
        ["Last opened by", (each) => html`<span class="where"><${Text} value=${holderText(each.holder)} /></span>`],
        ["Filter", ofSum((each) => each.filter && html`<${Text} value=${each.filter} />`)],
        ["", ofSum((each) => html`<${ResetSubscription} channel=${name} name=${each.name} />`), "action"],
      ]}
    />`}
    ${found && html`<${QueuesPart} name=${name} found=${found} isSplit=${isSplit} />`}
    <${GroupsPart} name=${name} />
  </section>`;
}

const settingsOf = (queue) =>
  [
    `ack wait ${span(queue.ack_wait_s * 1000)}`,
    queue.max_deliveries && `at most ${numbered(queue.max_deliveries, "delivery", "deliveries")}`,
    queue.ordered && "ordered by key",
  ].filter(Boolean).join(", ");

// What needs an operator's attention, one sentence each.
const troublesOf = (name, queue) =>
  [
    queue.trouble && `The dead letters of ${name} (${count(queue.rejected)}) cannot be sent: ${queue.trouble}`,
    queue.is_at_limit && `Subscription ${name} has too many unfinished messages, so it delivers no new ones.`,
    queue.busiest_key && `The longest backlog of ${name} is that of the key ${queue.busiest_key}.`,
  ].filter(Boolean);

function targetOf({ dead_letters: name, dead_letters_state: state }) {
  if (state === "hidden") return "hidden";
  if (state === "missing") return html`<${Text} value=${`${name} (does not exist)`} />`;
  return name ? html`<${ChannelLink} name=${name} />` : "dropped";
}

// Each shared subscription has a row with its sums, and on request a row for each partition.
function QueuesPart({ name, found, isSplit }) {
  const queues = Object.entries(found.queues);
  if (!queues.length) return null;
  const rows = queues.flatMap(([own, queue]) => {
    const parts = found.subscriptions.filter((each) => each.name === own && each.queue);
    return [{ name: own, queue, partition: null }, ...(isSplit ? parts : [])];
  });
  const counted = (title, field) => [title, (each) => count(each.queue[field]), "number"];
  // A redrive lowers this number. Without a channel for them, failed jobs leave no letters.
  const sentText = (own, queue) => {
    if (queue.dead_letters_state === "hidden") return "hidden";
    if (Object.hasOwn(found.dead_letters, own)) return lagText(found.dead_letters[own]);
    return queue.dead_letters && !queue.dead_letters_state ? "unknown" : "0";
  };
  const lettersText = ({ name: own, queue }) => sentText(own, queue) + (queue.trouble ? `, and ${count(queue.rejected)} stuck` : "");
  return html`
    <h2>Queues</h2>
    ${queues.flatMap(([own, queue]) => troublesOf(own, queue)).map((text) => html`<p class="trouble" role="alert"><${Text} value=${text} /></p>`)}
    <${Table}
      label="Queues"
      keyOf=${(each) => `${each.partition} ${each.name}`}
      rows=${rows}
      columns=${[
        ["Queue", ofSum((each) => html`<${Text} value=${each.name} />`)],
        ["Partition", (each) => isSplit && partitionText(each), "number"],
        counted("Waiting", "waiting"),
        counted("Running", "running"),
        counted("Delayed", "delayed"),
        ["Dead", ofSum(lettersText), "number"],
        counted("Ever failed", "dead"),
        counted("Workers", "workers"),
        ["Dead letters", ofSum(({ queue }) => targetOf(queue))],
        ["Settings", ofSum((each) => settingsOf(each.queue)), "wraps"],
        ["", ofSum((each) => html`<${ResetSubscription} channel=${name} name=${each.name} />`), "action"],
      ]}
    />
    ${found.letters.map(({ queue, channel }) => html`<${RedriveHint} channel=${name} queue=${queue} from=${channel !== found.queues[queue].dead_letters && channel} />`)}
  `;
}

// The Kafka groups that read this channel and that the user may see.
function GroupsPart({ name }) {
  const ofTopic = (found) =>
    found.groups
      .map((group) => ({ ...group, parts: group.partitions.filter((part) => part.topic === name) }))
      .filter((group) => group.parts.length);
  const lagOf = (group) => sumOf(group.parts.map((part) => part.messages));
  const [points, add] = useLag((found) => ofTopic(found).map(lagOf));
  const state = usePoll("/groups", 3000, add);
  const groups = state.found ? ofTopic(state.found) : [];
  if (!groups.length) return null;
  return html`
    <h2>Kafka groups</h2>
    <${Trouble} state=${state} />
    <${LagChart} title="Lag of all groups" unit="offset" points=${points} />
    <${Table}
      label="Kafka groups"
      keyOf=${(group) => group.name}
      rows=${groups}
      columns=${[
        ["Group", (group) => html`<${GroupLink} name=${group.name} />`],
        ["Protocol", (group) => group.protocol],
        ["State", (group) => group.state],
        ["Members", (group) => group.members.length, "number"],
        ["Lag", (group) => count(lagOf(group)), "number"],
        ["", (group) => html`<${ResetGroup} group=${group.name} topic=${name} />`, "action"],
      ]}
    />
  `;
}

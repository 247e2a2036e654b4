// Who reads a channel, and how far behind they are since the page was opened: subscriptions, and groups of Kafka's consumers.

import { html, useState } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Change } from "./change.js";
import { channelLink } from "./channels.js";
import { Chart, grown } from "./chart.js";
import { Table, Text, Trouble } from "./parts.js";
import { bytes, count, short, span } from "./text.js";

const lagText = (lag) => `${lag.is_exact ? "" : "more than "}${count(lag.messages)}`;

const sumOf = (counts) => counts.reduce((sum, each) => sum + each, 0);

// What is before all of them, each time it was asked.
function useLag(lagsOf) {
  const [points, setPoints] = useState([]);
  const add = (found) =>
    setPoints((before) => grown(before, Date.now() / 1000, [sumOf(lagsOf(found))]));
  return [points, add];
}

const LagChart = ({ title, points, now }) => html`<div class="charts one"><${Chart}
  title=${title}
  points=${points}
  lines=${[{ colour: "--line-1", isFilled: true, name: "messages", now }]}
  format=${short}
/></div>`;

export function SubscriptionsPart({ name }) {
  const [points, add] = useLag((found) => found.subscriptions.map((each) => each.lag?.messages ?? 0));
  const state = usePoll(path("channels", name, "subscriptions"), 3000, add);
  const found = state.found;
  const all = found?.subscriptions.filter((each) => each.lag) ?? [];
  const sum = sumOf(all.map((each) => each.lag.messages));
  const isParted = found?.subscriptions.some((each) => each.partition > 0);
  const ordinary = found?.subscriptions.filter((each) => !each.queue) ?? [];
  const sumText = `${all.every((each) => each.lag.is_exact) ? "" : "more than "}${count(sum)}`;
  return html`<section aria-label="Subscriptions">
    <${Trouble} state=${state} />
    ${found?.subscriptions.length > 0 &&
    html`<${LagChart} title="Not acknowledged, all subscriptions together" points=${points} now=${sumText} />`}
    ${found && (ordinary.length > 0 || !found.subscriptions.length) && html`<${Table}
      label="Subscriptions"
      keyOf=${(each) => `${each.partition} ${each.name}`}
      rows=${ordinary}
      empty=${`Nobody subscribes: woodpecker subscribe ${name} NAME`}
      columns=${[
        ["Subscription", (each) => html`<${Text} value=${each.name} />`],
        ["Partition", (each) => isParted && String(each.partition), "number"],
        ["To come", (each) => (each.lag ? lagText(each.lag) : html`<${Text} value=${each.trouble} />`), "number"],
        ["Bytes", (each) => each.lag && bytes(each.lag.size_bytes), "number"],
        ["Oldest", (each) => (each.lag?.messages ? span(each.lag.age_ms) : ""), "number"],
        ["Acknowledged below", (each) => each.place, "number"],
        ["Taken last by", (each) => html`<span class="where"><${Text} value=${each.holder} /></span>`],
        ["", (each) => each.partition === 0 && html`<${Change}
          label="Reset …"
          title=${`Reset subscription ${each.name}`}
          route=${`${path("channels", name, "subscriptions", each.name)}/reset`}
          field=${["to", "Go on from", "1h"]}
        />`],
        ["Only", (each) => each.filter && html`<${Text} value=${each.filter} />`],
      ]}
    />`}
    ${found && html`<${QueuesPart} name=${name} found=${found} />`}
    <${GroupsPart} name=${name} />
  </section>`;
}

const settingsOf = (queue) =>
  [
    `ack wait ${span(queue.ack_wait_s * 1000)}`,
    queue.max_deliveries && `at most ${count(queue.max_deliveries)} deliveries`,
    queue.ordered && "ordered by key",
  ].filter(Boolean).join(", ");

// What needs an operator's attention, one sentence each.
const troublesOf = (name, queue) =>
  [
    queue.trouble && `The dead letters of ${name} (${count(queue.rejected)}) cannot be sent: ${queue.trouble}`,
    queue.is_at_limit && `Subscription ${name} has too many unfinished messages, so it delivers no new ones.`,
  ].filter(Boolean);

// Each shared subscription has a row with its sums, followed by a row for each of several partitions.
function QueuesPart({ name, found }) {
  const queues = Object.entries(found.queues);
  if (!queues.length) return null;
  const rows = queues.flatMap(([own, queue]) => {
    const parts = found.subscriptions.filter((each) => each.name === own && each.queue);
    return [{ name: own, queue, partition: null }, ...(parts.length > 1 ? parts : [])];
  });
  const ofSum = (show) => (each) => each.partition === null && show(each);
  const counted = (title, field) => [title, (each) => count(each.queue[field]), "number"];
  return html`
    <h2>Shared subscriptions</h2>
    ${queues.flatMap(([own, queue]) => troublesOf(own, queue)).map((text) => html`<p class="trouble" role="alert"><${Text} value=${text} /></p>`)}
    <${Table}
      label="Shared subscriptions"
      keyOf=${(each) => `${each.partition} ${each.name}`}
      rows=${rows}
      columns=${[
        ["Subscription", ofSum((each) => html`<${Text} value=${each.name} />`)],
        ["Partition", (each) => (each.partition === null ? "all" : String(each.partition)), "number"],
        counted("Waiting", "waiting"),
        counted("Running", "running"),
        counted("Delayed", "delayed"),
        counted("Dead", "dead"),
        counted("Workers", "workers"),
        ["Dead letters", ofSum(({ queue }) =>
          queue.dead_letters ? html`<a href=${channelLink(queue.dead_letters)}><${Text} value=${queue.dead_letters} /></a>` : "dropped")],
        ["Settings", ofSum((each) => settingsOf(each.queue))],
        ["", ofSum((each) => html`<${Change}
          label="Reset …"
          title=${`Reset subscription ${each.name}`}
          route=${`${path("channels", name, "subscriptions", each.name)}/reset`}
          field=${["to", "Go on from", "1h"]}
        />`)],
      ]}
    />
  `;
}

const offsetOf = (part) => (part.offset < 0 ? "no commit" : String(part.offset));
const placeOf = (part, of) => (of > 1 ? `${part.partition}: ${offsetOf(part)}` : offsetOf(part));

// Groups that read it as a topic; nothing for those who may not know of groups.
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
    <h2>Groups of Kafka's consumers</h2>
    <${Trouble} state=${state} />
    <${LagChart} title="Not committed, all groups together" points=${points} now=${count(sumOf(groups.map(lagOf)))} />
    <${Table}
      label="Groups of Kafka's consumers"
      keyOf=${(group) => group.name}
      rows=${groups}
      columns=${[
        ["Group", (group) => html`<${Text} value=${group.name} />`],
        ["State", (group) => group.state],
        ["Members", (group) => group.members.length, "number"],
        ["To come", (group) => count(lagOf(group)), "number"],
        ["Goes on at", (group) => group.parts.map((part) => placeOf(part, group.parts.length)).join(", "), "number"],
        ["", (group) => html`<${Change}
          label="Reset …"
          title=${`Reset group ${group.name}`}
          route=${`${path("groups", group.name)}/reset`}
          values=${{ topic: name }}
          field=${["to", "Go on from", "1h"]}
        />`],
      ]}
    />
  `;
}

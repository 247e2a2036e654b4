// Channels: the list, and one with its messages and subscriptions.

import { html } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Listing } from "./listing.js";
import { MessagesPart } from "./messages.js";
import { Facts, Table, Text, Trouble } from "./parts.js";
import { SubscriptionsPart } from "./subscriptions.js";
import { bytes, count, milliseconds, span } from "./text.js";
import { Transactions } from "./transactions.js";

export const channelLink = (name, part = "") =>
  `#/channels/${encodeURIComponent(name)}${part && `/${part}`}`;

function kept(channel) {
  const limits = [
    channel.retention_age_s !== null && `at least ${span(channel.retention_age_s * 1000)}`,
    channel.retention_bytes !== null && `up to ${bytes(channel.retention_bytes)} per partition`,
    channel.compact && "the newest of each key",
  ];
  return limits.filter(Boolean).join(", ") || "forever";
}

export const ChannelsPage = () => html`
  <${Listing}
    title="Channels"
    route="/channels"
    rows="channels"
    everyMs=${5000}
    keyOf=${(channel) => channel.id}
    empty=${(isSearch) =>
      isSearch ? "No channel begins so." : "There are no channels yet: woodpecker channel create NAME"}
    columns=${[
      ["Channel", (c) => html`<a href=${channelLink(c.name)}><${Text} value=${c.name} /></a>`],
      ["Partitions", (c) => c.partitions, "number"],
      ["Messages are kept", kept],
      ["Log", (c) => html`<a href=${`#/logs/stream.${c.pchannel}`}>${c.pchannel}</a>`],
    ]}
  />
  <${Groups} />
  <${Transactions} />
`;

// Of Kafka's consumers; nothing where nobody speaks Kafka.
function Groups() {
  const state = usePoll("/groups", 5000);
  const groups = state.found?.groups ?? [];
  if (!groups.length) return null;
  const topics = (group) => [...new Set(group.partitions.map((part) => part.topic))];
  return html`
    <h2>Groups of Kafka's consumers</h2>
    <${Trouble} state=${state} />
    <${Table}
      label="Groups of Kafka's consumers"
      keyOf=${(group) => group.name}
      rows=${groups}
      columns=${[
        ["Group", (group) => html`<${Text} value=${group.name} />`],
        ["State", (group) => group.state],
        ["Members", (group) => group.members.length, "number"],
        ["To come", (group) => count(group.messages), "number"],
        ["Oldest", (group) => (group.age_ms === null ? "" : span(group.age_ms)), "number"],
        [
          "Reads",
          (group) =>
            topics(group).map((topic) => html`<a href=${channelLink(topic, "subscriptions")}><${Text} value=${topic} /></a> `),
        ],
      ]}
    />
  `;
}

export function ChannelPage({ name, part = "" }) {
  const state = usePoll(path("channels", name), 2000);
  const found = state.found;
  return html`
    <p class="above"><a href="#/channels">Channels</a></p>
    <h1><${Text} value=${name} /></h1>
    <${Trouble} state=${state} />
    ${found && html`<${Facts}
      facts=${[
        ["served by", found.member],
        ["partitions", found.channel.partitions > 1 && found.channel.partitions],
        ["next seq", found.channel.partitions === 1 && found.tail],
        ["messages are kept", kept(found.channel)],
        [
          found.channel.partitions > 1 ? "size of partition 0" : "size",
          `${bytes(found.stored_bytes)}, of which ${bytes(found.archived_bytes)} in the archive`,
        ],
        ["log", html`<a href=${`#/logs/stream.${found.channel.pchannel}`}>${found.channel.pchannel}</a>`],
        ["its log takes", `${bytes(found.bytes_s)}/s, ${milliseconds(found.lag_ms)} behind`],
        ...Object.entries(found.channel.attributes).map(([key, value]) => [
          html`<${Text} value=${key} />`,
          html`<${Text} value=${value} />`,
        ]),
        ...Object.entries(found.not_enforced).map(([name, reason]) => [
          "not enforced",
          html`<${Text} value=${`${name}: ${reason}`} />`,
        ]),
      ]}
    />`}
    <${Transactions} topic=${name} />
    <nav class="tabs" aria-label="Parts of the channel">
      <a href=${channelLink(name)} aria-current=${part ? null : "page"}>Messages</a>
      <a
        href=${channelLink(name, "subscriptions")}
        aria-current=${part ? "page" : null}
      >Subscriptions</a>
    </nav>
    ${part
      ? html`<${SubscriptionsPart} name=${name} />`
      : state.error?.code !== "not_found" && html`<${MessagesPart} name=${name} partitions=${found?.channel.partitions ?? 1} />`}
  `;
}

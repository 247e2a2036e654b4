// Channels: the list, and the page of one channel with its tabs.

import { html, useEffect } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Listing } from "./listing.js";
import { CreateChannel, ManageChannel } from "./manage.js";
import { MessagesPart } from "./messages.js";
import { PartitionsPart, SettingsPart } from "./partitions.js";
import { ChannelLink, Facts, State, Text, Trouble, channelLink } from "./parts.js";
import { REMOVAL_NOTE, noteLimits } from "./removal.js";
import { ReplicasPart } from "./replicas.js";
import { SubscriptionsPart } from "./subscriptions.js";
import { bytes, count, moment, span } from "./text.js";
import { TopicTransactions } from "./transactions.js";

const TABS = [
  ["", "Messages", MessagesPart],
  ["partitions", "Partitions", PartitionsPart],
  ["subscriptions", "Consumers", SubscriptionsPart],
  ["replicas", "Replicas", ReplicasPart],
  ["settings", "Settings", SettingsPart],
];

function kept(channel) {
  if (channel.settings_withheld) return "withheld";
  if (channel.mirror_of) return channel.compact ? "follows the mirror's source, compacted" : "follows the mirror's source";
  const limits = [
    channel.retention_age_s !== null && `at least ${span(channel.retention_age_s * 1000)}`,
    channel.retention_bytes !== null && `up to ${bytes(channel.retention_bytes)} per partition`,
    channel.compact && "compacted",
  ];
  return limits.filter(Boolean).join(", ") || (channel.expire_after_s === null ? "forever" : "everything");
}

const lastMessage = ({ last_message_at_ms: at }) => (at === 0 ? "never" : moment(at));

function expiry(channel) {
  if (channel.expire_after_s === null) return "";
  return `after ${span(channel.expire_after_s * 1000)} without a message${channel.protected ? ", once it is not protected" : ""}`;
}

const finished = (channel) => channel.is_finished && html`<${State} kind="notice">finished<//>`;

const MIRROR_STATES = {
  current: ["good", "current"],
  copying: ["notice", "first copy"],
  checking: ["notice", "checking keys"],
  late: ["problem", "late"],
  stopped: ["problem", "stopped"],
  unknown: ["notice", "unknown"],
};

function MirrorState({ mirror }) {
  const [kind, text] = MIRROR_STATES[mirror.state];
  return html`<${State} kind=${kind}>${text}<//>`;
}

export const ChannelsPage = () => html`
  <${Listing}
    title="Channels"
    route="/channels"
    rows="channels"
    tools=${html`<${CreateChannel} />`}
    everyMs=${5000}
    limit=${1000}
    onAnswer=${(found) => found.channels.forEach(noteLimits)}
    keyOf=${(channel) => channel.id}
    empty=${(isSearch) =>
      isSearch ? "No channel has this prefix." : "There are no channels yet, or none that you may see."}
    columns=${[
      ["Channel", (channel) => (channel.may_read ? html`<${ChannelLink} name=${channel.name} />` : html`<${Text} value=${channel.name} />`)],
      ["Partitions", (channel) => count(channel.partitions), "number"],
      ["Last message", (channel) => html`${lastMessage(channel)} ${finished(channel)}`, "wraps"],
      ["Retention", (channel) => [kept(channel), expiry(channel)].filter(Boolean).join("; deleted "), "wraps"],
      ["Mode", (channel) => channel.mode],
      ["", (channel) => html`<${ManageChannel} channel=${channel} />`],
    ]}
  />
`;

export function ChannelPage({ name, session, part = "" }) {
  const state = usePoll(path("channels", name), 5000);
  // A partition such as orders:1 is shown as a part of its channel, where it has its own number.
  const whole = state.found?.channel.partition_of;
  const found = whole ? null : state.found;
  useEffect(() => {
    if (whole) location.replace(channelLink(whole, part) + (part ? "" : `?partition=${name.slice(whole.length + 1)}`));
  }, [whole]);
  const isSingle = found?.channel.partitions === 1;
  const isShrinking = Boolean(found) && noteLimits(found.channel);
  const [current, , Part] = TABS.find(([tab]) => tab === part) ?? TABS[0];
  return html`
    <p class="above"><a href="#/channels">Channels</a></p>
    <div class="title">
      <h1><${Text} value=${name} /></h1>
      ${found && html`<${ManageChannel} channel=${found.channel} kind="plain" />`}
    </div>
    <${Trouble} state=${state} />
    ${found && html`<${Facts}
      facts=${[
        ["Partitions", html`<a href=${channelLink(name, "partitions")}>${count(found.channel.partitions)}</a>`],
        ["Read-only mirror of", found.channel.mirror_of && html`<${Text} value=${found.channel.mirror_of} />`],
        ["Mirror", found.mirror && html`<${MirrorState} mirror=${found.mirror} />`],
        ["Last complete", found.mirror && moment(found.mirror.complete_at_ms)],
        ["State", finished(found.channel)],
        ["Last message", lastMessage(found.channel)],
        ["Expires", expiry(found.channel)],
        ["Retention", kept(found.channel)],
        ["Mode", found.channel.mode],
        ["Protection", found.channel.protected && "cannot be deleted"],
        ["Leader", isSingle && found.member],
        ["Size", isSingle && bytes(found.stored_bytes)],
        [
          "Settings not enforced",
          Object.keys(found.not_enforced).length > 0 &&
            html`<a href=${channelLink(name, "settings")}><${Text} value=${Object.keys(found.not_enforced).join(", ")} /></a>`,
        ],
      ]}
    />`}
    ${found?.mirror?.stop_reason && html`<p class="trouble">The mirror has stopped: <${Text} value=${found.mirror.stop_reason} />.</p>`}
    ${isShrinking && html`<p class="lead">${REMOVAL_NOTE} They disappear from this page then.</p>`}
    <${TopicTransactions} topic=${name} />
    <nav class="tabs" aria-label="Parts of the channel">
      ${TABS.map(
        ([tab, title]) => html`<a href=${channelLink(name, tab)} aria-current=${tab === current ? "page" : null}>${title}</a>`,
      )}
    </nav>
    ${found || (Part === PartitionsPart && !state.error?.isHidden)
      ? html`<${Part} name=${name} session=${session} found=${found} isShrinking=${isShrinking} />`
      : !state.error && html`<p class="empty">Loading …</p>`}
  `;
}

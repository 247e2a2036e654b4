// Kafka's consumer groups and share groups: the list, and one group with its members and partitions.

import { html } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Reset } from "./change.js";
import { ChannelLink, Facts, Table, Text, Trouble } from "./parts.js";
import { count, numbered, span } from "./text.js";

export const GroupLink = ({ name }) =>
  html`<a href=${`#/groups/${encodeURIComponent(name)}`}><${Text} value=${name} /></a>`;

export const ResetGroup = ({ group, topic }) => html`<${Reset}
  title=${`Reset group ${group} in ${topic}`}
  route=${path("groups", group, "reset")}
  values=${{ topic }}
/>`;

const topicsOf = (group) => [...new Set(group.partitions.map((part) => part.topic))];
const topicLinks = (group) => topicsOf(group).map((topic) => html`<${ChannelLink} name=${topic} part="subscriptions" />${" "}`);
const ageOf = (group) => (group.age_ms === null ? "" : span(group.age_ms));

export function GroupsPage() {
  const state = usePoll("/groups", 5000);
  return html`
    <h1>Groups</h1>
    <${Trouble} state=${state} />
    ${state.found && html`<${Table}
      label="Groups"
      keyOf=${(group) => group.name}
      rows=${state.found.groups}
      empty=${state.found.is_served ? "There are no Kafka groups." : "This service has no Kafka port."}
      columns=${[
        ["Group", (group) => html`<${GroupLink} name=${group.name} />`],
        ["Protocol", (group) => group.protocol],
        ["State", (group) => group.state],
        ["Members", (group) => group.members.length, "number"],
        ["Lag", (group) => count(group.messages), "number"],
        ["Oldest unread", ageOf, "number"],
        ["Topics", topicLinks, "wraps"],
      ]}
    />`}
  `;
}

export function GroupPage({ name }) {
  const state = usePoll("/groups", 3000);
  const group = state.found?.groups.find((one) => one.name === name);
  return html`
    <p class="above"><a href="#/groups">Groups</a></p>
    <h1><${Text} value=${name} /></h1>
    <${Trouble} state=${state} />
    ${state.found && !group && html`<p class="empty">This group does not exist, or you may not see it.</p>`}
    ${group && html`
      <${Facts}
        facts=${[
          ["Protocol", group.protocol],
          ["State", group.state],
          ["Lag", numbered(group.messages, "offset")],
          ["Oldest unread", ageOf(group)],
          ["Members", html`<${Text} value=${group.members.join(", ") || "none"} />`],
        ]}
      />
      <h2>Partitions</h2>
      <${Table}
        label="Partitions of the group"
        keyOf=${(part) => `${part.partition} ${part.topic}`}
        rows=${group.partitions}
        empty="The group reads no topic that you may see."
        columns=${[
          ["Topic", (part) => html`<${ChannelLink} name=${part.topic} part="subscriptions" />`],
          ["Partition", (part) => part.partition, "number"],
          [
            group.protocol === "share" ? "Start offset" : "Committed offset",
            (part) => (part.offset < 0 ? "none" : count(part.offset)),
            "number",
          ],
          ["End offset", (part) => count(part.end), "number"],
          ["Lag", (part) => count(part.messages), "number"],
          ["Assigned to", (part) => part.member && html`<${Text} value=${part.member} />`, "wraps"],
        ]}
      />
    `}
  `;
}

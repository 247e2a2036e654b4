// The buttons that create a channel, change its retention and delete it.

import { html } from "./vendor/htm-preact.js";
import { path } from "./api.js";
import { Change, pageAddress } from "./change.js";
import { REMOVAL_NOTE } from "./removal.js";

const AGES = [["d", 86_400], ["h", 3_600], ["m", 60], ["s", 1]];
const SIZES = [["TB", 1e12], ["TiB", 2 ** 40], ["GB", 1e9], ["GiB", 2 ** 30], ["MB", 1e6], ["MiB", 2 ** 20], ["kB", 1e3], ["KiB", 1024], ["B", 1]];
const NOTE = "Write an age like 7d or 12h, and a size like 10GB. An empty field means no limit.";

// The limit in the largest unit that needs no rounding. Integers beyond 2^53 arrive as strings.
function exactly(limit, units) {
  if (typeof limit !== "number" || !limit) return String(limit ?? "");
  const [unit, size] = units.find(([, each]) => limit % each === 0);
  return `${limit / size}${unit}`;
}

// A limit that the user leaves alone is not sent, so that a channel can keep following the cluster's default.
const limit = (name, label, value) => ({ name, label, value, hint: "no limit", read: (text) => (text === value ? "" : text || "0") });

const limitsOf = (channel) => [
  limit("age", "Maximum age", exactly(channel?.retention_age_s, AGES)),
  limit("size", "Maximum size per partition", exactly(channel?.retention_bytes, SIZES)),
];

export const CreateChannel = () => html`<${Change}
  kind="main"
  label="Create a channel"
  title="Create a channel"
  route=${(name) => path("channels", name, "create")}
  fields=${[{ name: "name", label: "Name", isRequired: true }, { name: "partitions", label: "Partitions", value: "1" }, ...limitsOf()]}
  note=${NOTE}
  leadsTo="#/channels"
/>`;

export const ManageChannel = ({ channel, kind }) => html`<span class="actions">
  <${Change}
    kind=${kind}
    label="Change retention"
    title=${`Change retention of ${channel.name}`}
    route=${path("channels", channel.name, "retention")}
    fields=${limitsOf(channel)}
    note=${`${channel.settings_withheld ? "The present limits are withheld. An empty field keeps its limit, and 0 removes it." : NOTE} ${REMOVAL_NOTE}`}
    leadsTo=${pageAddress()}
  />
  <${Change}
    kind=${kind}
    label="Delete"
    title=${`Delete channel ${channel.name}`}
    route=${path("channels", channel.name, "delete")}
    leadsTo="#/channels"
  />
</span>`;

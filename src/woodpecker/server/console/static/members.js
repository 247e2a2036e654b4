// The members of the service, their journals, and the logs that they lead.

import { html } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Change } from "./change.js";
import { State, Table, Text, Trouble } from "./parts.js";
import { bytes, count, milliseconds, sumOf, time } from "./text.js";

const KINDS = { active: "good", gone: "problem", stopped: "problem" };
const kindOf = (state) => KINDS[state] ?? "notice";

const name = (each) => html`<${Text} value=${each.name} />`;
const state = (each) => html`<${State} kind=${kindOf(each.state)}>${each.state}<//>`;

// The sum of some parts of a member's memory. Its tooltip lists them.
const held = (...purposes) => (each) => {
  const sizes = purposes.map((purpose) => each.memory.held_bytes[purpose] ?? 0);
  const parts = purposes.map((purpose, at) => `${purpose.replace("_", " ")}: ${bytes(sizes[at])}`);
  return html`<span title=${parts.join("\n")}>${bytes(sumOf(sizes))}</span>`;
};

export function MembersPage() {
  const seen = usePoll("/members", 2000);
  const found = seen.found;
  return html`
    <h1>Members</h1>
    <${Trouble} state=${seen} />
    ${found && html`
      <${Table}
        label="Members"
        keyOf=${(each) => each.name}
        rows=${found.members}
        columns=${[
          ["Member", name],
          ["State", state],
          ["Logs", (each) => each.pchannels, "number"],
          ["Write rate", (each) => `${bytes(each.bytes_s)}/s`, "number"],
          ["Write delay", (each) => milliseconds(each.lag_ms), "number"],
          ["Caches", (each) => bytes(each.memory_bytes), "number"],
          ["Address", (each) => each.address],
          ["Zone", (each) => each.zone],
          ["Version", (each) => each.version],
          ["", (each) => each.state === "active" && html`<${Change}
            label="Drain"
            title=${`Drain member ${each.name}`}
            route=${`${path("members", each.name)}/drain`}
          />`],
          ["Waiting for", (each) => each.waits_for && html`<${Text} value=${each.waits_for} />`],
        ]}
      />
      ${found.journals.length > 0 && html`<h2>Journals</h2>
        <${Table}
          label="Journals"
          keyOf=${(each) => each.name}
          rows=${found.journals}
          columns=${[
            ["Journal", name],
            ["State", state],
            ["Not yet uploaded", (each) => bytes(each.unsealed_bytes), "number"],
            ["Segments", (each) => count(each.unsealed_segments), "number"],
            ["Disk", (each) => ["ok", "filling up", "full"][each.pressure] ?? each.pressure],
            ["Address", (each) => each.address],
            ["Zone", (each) => each.zone],
            ["Last heartbeat", (each) => time(each.beat_at_ms)],
          ]}
        />`}
      <h2>Logs and their leaders</h2>
      <${Table}
        label="Logs and their leaders"
        keyOf=${(each) => each.name}
        rows=${found.pchannels}
        columns=${[
          ["Log", (each) => html`<a href=${`#/logs/${each.log}`}>${each.name}</a>`],
          ["State", (each) => html`<${State} kind=${each.state === "serving" ? "good" : "problem"}>${each.state}<//>`],
          ["Leader", (each) => each.member],
          ["Pinned to", (each) => each.mode],
          ["Partitions", (each) => count(each.channels), "number"],
          ["Write rate", (each) => `${bytes(each.bytes_s)}/s`, "number"],
          ["Write delay", (each) => milliseconds(each.lag_ms), "number"],
          ["Term", (each) => each.term, "number"],
          ["Reason", (each) => each.why && html`<${Text} value=${each.why} />`],
        ]}
      />
      ${found.members.some((each) => each.memory) && html`<h2>Memory</h2>
        <${Table}
          label="Memory"
          keyOf=${(each) => each.name}
          rows=${found.members.filter((each) => each.memory)}
          columns=${[
            ["Member", name],
            ["Waiting clients", (each) => count(each.memory.waiting), "number"],
            ["First in line", (each) => each.memory.waiting > 0 && html`<${Text} value=${each.memory.waiters.join(", ")} />`, "wrapped"],
            ["Budget", (each) => bytes(each.memory.budget_bytes), "number"],
            ["Caches", held("caches"), "number"],
            ["Requests", held("requests", "slow_requests"), "number"],
            ["Responses", held("responses", "light_responses", "large_responses"), "number"],
            ["Read-ahead", held("read_ahead"), "number"],
            ["Background", held("archiving", "tidying", "transfers", "snapshots"), "number"],
            ["Tables", held("channels", "sessions", "recent_keys"), "number"],
          ]}
        />`}
    `}
  `;
}

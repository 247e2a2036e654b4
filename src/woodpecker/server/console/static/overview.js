// The service at a glance.

import { html } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { Chart } from "./chart.js";
import { CreateChannel } from "./manage.js";
import { Command, Facts, State, Text, Trouble } from "./parts.js";
import { bytes, count, milliseconds, moment, short } from "./text.js";

const SURVIVES = [
  ["process_dies", "a process crash"],
  ["power_fails", "a power failure"],
  ["disk_lost", "the loss of a disk"],
  ["zone_lost", "the loss of a zone"],
];

export function OverviewPage() {
  const state = usePoll("/overview", 2000);
  const found = state.found;
  return html`
    <h1>Overview</h1>
    <${Trouble} state=${state} />
    ${found && (!state.error || found.needs.length > 0) && html`<${Attention} found=${found} />`}
    ${found?.has_service && found.channels === 0 && !found.needs.some((need) => need.level === "problem") && html`<${FirstSteps} />`}
    ${found?.has_service && html`<${Flow} found=${found} />`}
    ${found && html`<div class="halves">
      ${found.survives && html`<${Survives} found=${found} />`}
      <${About} found=${found} />
    </div>`}
  `;
}

const FirstSteps = () => html`<section class="steps" aria-labelledby="steps">
  <h2 id="steps">First steps</h2>
  <p>This service has no channels yet. Create one here or in a shell, and send it a message:</p>
  <p><${Command} text="woodpecker channel create orders" /></p>
  <p><${Command} text="echo hello | woodpecker produce orders" /></p>
  <${CreateChannel} />
</section>`;

function Attention({ found }) {
  if (!found.has_service) {
    return html`<section aria-label="Attention">
      <p>No service runs on this store. You can read <a href="#/logs">its logs</a>. To see channels, start a service:</p>
      <${Command} text="woodpecker up" />
    </section>
    ${found.needs.length > 0 && html`<${Needs} found=${found} />`}`;
  }
  if (!found.needs.length) {
    return html`<p class="calm"><${State} kind="good">Nothing needs your attention.<//></p>`;
  }
  return html`<${Needs} found=${found} />`;
}

function Needs({ found }) {
  return html`<section aria-labelledby="needs">
    <h2 id="needs">Needs attention</h2>
    <ul class="needs" aria-live="polite">
      ${found.needs.map(
        (need) => html`<li key=${need.text} class=${need.level}>
          <${State} kind=${need.level}>${need.level === "problem" ? "Problem" : "Notice"}<//>
          <p><${Text} value=${need.text} /></p>
          <${Command} text=${need.command} />
        </li>`,
      )}
    </ul>
  </section>`;
}

function Flow({ found }) {
  const samples = usePoll("/history", 5000).found?.samples ?? [];
  const series = (...fields) => [samples.map((one) => one.at_ms / 1000), ...fields.map((name) => samples.map((one) => one[name]))];
  const points = {
    messages: series("messages_s", "delivered_s"),
    bytes: series("bytes_s"),
    acks: series("ack_p50_ms", "ack_p99_ms"),
    lag: series("lag_ms"),
  };
  // Only the latency is measured by this member. The other graphs cover the whole service.
  const here = found.members > 1 ? " on this member" : "";
  const ack = (name) => (samples.at(-1)?.[name] == null ? "–" : milliseconds(samples.at(-1)[name]));
  return html`<section class="charts" aria-label="Throughput and latency">
    <${Chart}
      title="Messages"
      points=${points.messages}
      lines=${[
        { colour: "--line-1", isFilled: true, name: "written", now: `${count(found.messages_s)}/s` },
        { colour: "--line-2", name: "delivered", now: `${count(found.delivered_s)}/s` },
      ]}
      format=${short}
    />
    <${Chart}
      title="Bytes written"
      points=${points.bytes}
      lines=${[{ colour: "--line-1", isFilled: true, now: `${bytes(found.bytes_s)}/s` }]}
      format=${bytes}
      isBinary=${true}
    />
    <${Chart}
      title=${`Write latency${here}`}
      points=${points.acks}
      lines=${[
        { colour: "--line-1", name: "p50", now: ack("ack_p50_ms") },
        { colour: "--line-2", name: "p99", now: ack("ack_p99_ms") },
      ]}
      format=${(value) => `${short(value)} ms`}
    />
    <${Chart}
      title="Age of the oldest pending write"
      points=${points.lag}
      lines=${[{ colour: "--line-1", isFilled: true, now: milliseconds(found.lag_ms) }]}
      format=${(value) => `${short(value)} ms`}
    />
  </section>`;
}

const weight = (answer) => (answer === "no" ? "bad" : answer.startsWith("yes") ? "good" : "partly");

const Answers = ({ answer }) => html`<dl class="survives">
  ${SURVIVES.map(
    ([name, event]) => html`<div>
      <dt>${event}</dt>
      <dd><${State} kind=${weight(answer[name])}>${answer[name]}<//></dd>
    </div>`,
  )}
</dl>`;

function Survives({ found }) {
  const parts = found.by_mode.filter((part) => part.survives && (part.partitions > 0 || !part.pin));
  return html`<section aria-labelledby="survives">
    <h2 id="survives">Does an acknowledged message survive …</h2>
    ${parts.length > 1
      ? parts.map(
          (part) => html`<h3>${part.pin ? `In channels with mode ${part.pin}` : "In other channels"}</h3>
            <${Answers} answer=${part.survives} />`,
        )
      : html`<${Answers} answer=${found.survives} />`}
  </section>`;
}

const transfer = (dollars) => `$${count(Math.round(dollars))} a month if they are in three zones`;

function cost({ cost_per_month: dollars, max_cost_per_month: limit }) {
  const text = `$${count(Math.round(dollars))} a month at the present rate and S3's prices`;
  return limit ? `${text} (limit: $${count(limit)})` : text;
}

const diskUse = (disk) =>
  `${bytes(disk.retained_bytes + disk.copying_bytes)} retained (${bytes(disk.copying_bytes)} of it to archive), ${bytes(disk.deleting_bytes)} no longer needed, ${bytes(disk.free_bytes)} free`;

const About = ({ found }) => html`<section aria-labelledby="about">
  <h2 id="about">${found.has_service ? "Service" : "Store"}</h2>
  <${Facts}
    facts=${[
      ["Store", html`<${Text} value=${found.store} />`],
      ["Members", found.has_service && html`<a href="#/members">${found.members}</a>`],
      ["Channels", found.has_service && html`<a href="#/channels">${count(found.channels)}</a>`],
      ["Partitions", found.has_service && count(found.partitions)],
      ["Caches of channels", found.has_service && bytes(found.memory_bytes)],
      ...found.disks.map((disk) => [found.disks.length > 1 ? `Disk of ${disk.directory}` : "Disk", diskUse(disk)]),
      ["Cost of requests", found.cost_per_month !== null && cost(found)],
      ["Traffic to journals", found.transfer_per_month >= 1 && transfer(found.transfer_per_month)],
      ["Last backup", found.last_backup_at_ms !== null && (found.last_backup_at_ms ? moment(found.last_backup_at_ms) : "No good one is left")],
      ["Coordinator", found.coordinator],
      ["Mode", found.survives?.modes.join(", ")],
      ["Version", found.version],
    ]}
  />
</section>`;

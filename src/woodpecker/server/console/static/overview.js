// The service at a glance.

import { html, useState } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { Chart, grown } from "./chart.js";
import { Command, Facts, State, Text, Trouble } from "./parts.js";
import { bytes, count, milliseconds, short } from "./text.js";

const SHARES = [0.5, 0.99];
const SURVIVES = [
  ["process_dies", "its process dies"],
  ["power_fails", "the power fails"],
  ["disk_lost", "a disk is lost"],
  ["zone_lost", "a zone is lost"],
];

// How long batches took between two answers; null: it cannot be told.
function acksOf(before, now) {
  if (now.at_ms <= before.at_ms || now.entries < before.entries) return null;
  return quantiles(before.ack_ms, now.ack_ms);
}

// From the counts within each bound; null: nothing was acknowledged.
function quantiles(before, now) {
  const counts = now.map(([bound, value], index) => [bound, value - before[index][1]]);
  const all = counts.at(-1)[1];
  if (!all) return SHARES.map(() => null);
  return SHARES.map((share) => {
    const index = counts.findIndex(([, value]) => value >= share * all);
    const [bound, value] = counts[index];
    const [low, below] = index ? counts[index - 1] : [0, 0];
    if (bound < 0) return low;
    return low + ((bound - low) * (share * all - below)) / (value - below);
  });
}

export function OverviewPage() {
  const [last, setLast] = useState(null);
  const [points, setPoints] = useState({ messages: [], bytes: [], acks: [], lag: [] });
  const [acks, setAcks] = useState(null);
  const add = (found) => {
    if (!found.has_service) return;
    const at = (found.counters?.at_ms ?? Date.now()) / 1000;
    const taken = last && found.counters && acksOf(last, found.counters);
    setLast(found.counters);
    if (taken) setAcks(taken);
    setPoints((before) => ({
      messages: grown(before.messages, at, [found.messages_s, found.delivered_s]),
      acks: taken ? grown(before.acks, at, taken) : before.acks,
      bytes: grown(before.bytes, at, [found.bytes_s]),
      lag: grown(before.lag, at, [found.lag_ms]),
    }));
  };
  const state = usePoll("/overview", 2000, add);
  const found = state.found;
  return html`
    <h1>Overview</h1>
    <${Trouble} state=${state} />
    ${found && html`<${Attention} found=${found} />`}
    ${found?.has_service && html`<${Flow} found=${found} points=${points} acks=${acks} />`}
    ${found && html`<div class="halves">
      ${found.survives && html`<${Survives} answer=${found.survives} />`}
      <${About} found=${found} />
    </div>`}
  `;
}

function Attention({ found }) {
  if (!found.has_service) {
    return html`<section aria-label="Attention">
      <p>No service runs on this store. You can read <a href="#/logs">its logs</a>; channels need a service:</p>
      <${Command} text="woodpecker up" />
    </section>`;
  }
  if (!found.needs.length) {
    return html`<p class="calm"><${State} kind="good">Nothing needs your attention.<//></p>`;
  }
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

function Flow({ found, points, acks }) {
  const here = found.members > 1 ? " at this member" : ""; // what it measures; the rest is of the whole service
  const ack = (value) => (value === null ? "none" : milliseconds(value));
  return html`<section class="charts" aria-label="What goes through">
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
    ${found.counters && html`<${Chart}
      title=${`Until a batch is durable${here}`}
      points=${points.acks}
      lines=${[
        { colour: "--line-1", name: "half of them", now: acks ? ack(acks[0]) : "…" },
        { colour: "--line-2", name: "p99", now: acks ? ack(acks[1]) : "…" },
      ]}
      format=${(value) => `${short(value)} ms`}
    />`}
    <${Chart}
      title="Oldest batch that is not durable yet"
      points=${points.lag}
      lines=${[{ colour: "--line-1", isFilled: true, now: milliseconds(found.lag_ms) }]}
      format=${(value) => `${short(value)} ms`}
    />
  </section>`;
}

const weight = (answer) => (answer === "no" ? "bad" : answer.startsWith("yes") ? "good" : "partly");

const Survives = ({ answer }) => html`<section aria-labelledby="survives">
  <h2 id="survives">An acknowledged message survives</h2>
  <dl class="survives">
    ${SURVIVES.map(
      ([name, event]) => html`<div>
        <dt>when ${event}</dt>
        <dd><${State} kind=${weight(answer[name])}>${answer[name]}<//></dd>
      </div>`,
    )}
  </dl>
</section>`;

function cost({ cost_per_month: dollars, max_cost_per_month: limit }) {
  const text = `$${count(Math.round(dollars))} a month at the present rate and S3's prices`;
  return limit ? `${text} (limit: $${count(limit)})` : text;
}

const About = ({ found }) => html`<section aria-labelledby="about">
  <h2 id="about">${found.has_service ? "Service" : "Store"}</h2>
  <${Facts}
    facts=${[
      ["store", html`<${Text} value=${found.store} />`],
      ["members", found.has_service && html`<a href="#/members">${found.members}</a>`],
      ["channels", found.has_service && html`<a href="#/channels">${count(found.channels)}</a>`],
      ["memory for channels", found.has_service && bytes(found.memory_bytes)],
      ["requests cost", found.cost_per_month !== null && cost(found)],
      ["coordinator", found.coordinator],
      ["mode", found.survives?.modes.join(", ")],
      ["version", found.version],
    ]}
  />
</section>`;

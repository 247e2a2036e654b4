// What the store can do.

import { html, useState } from "./vendor/htm-preact.js";
import { ask } from "./api.js";
import { Command, State, Table, Text } from "./parts.js";

const KINDS = { true: ["good", "ok"], false: ["problem", "failed"], null: ["plain", "note"] };

export function DoctorPage() {
  const [found, setFound] = useState(null);
  const [isBusy, setBusy] = useState(false);
  const [trouble, setTrouble] = useState("");
  const run = async () => {
    setBusy(true);
    setTrouble("");
    try {
      setFound(await ask("/doctor", { method: "POST" }));
    } catch (error) {
      setTrouble(error.message);
    }
    setBusy(false);
  };
  return html`
    <h1>Doctor</h1>
    <p class="lead">
      Checks that the store has the features that Woodpecker needs, and measures its latency. The test writes
      small objects for a few seconds and then deletes them.
    </p>
    <div class="tools">
      <button type="button" class="main" disabled=${isBusy} onClick=${run}>
        ${isBusy ? "Testing …" : found ? "Test again" : "Test the store"}
      </button>
      <${Command} text="woodpecker doctor" />
    </div>
    ${trouble && html`<p class="trouble" role="alert"><${Text} value=${trouble} /></p>`}
    <div aria-live="polite">
      ${found && html`
        <p class="calm">
          <${State} kind=${found.usable ? "good" : "problem"}><${Text} value=${found.advice} /><//>
        </p>
        <${Table}
          label="Checks"
          keyOf=${(check) => check.name}
          rows=${found.checks}
          columns=${[
            ["Check", (check) => check.name],
            ["Result", (check) => html`<${State} kind=${KINDS[check.ok][0]}>${KINDS[check.ok][1]}<//>`],
            ["Detail", (check) => html`<${Text} value=${check.detail} />`, "wraps"],
          ]}
        />`}
    </div>
  `;
}

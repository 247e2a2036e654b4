// The outcomes of changes whose dialog was closed before the response. They stay above every page until dismissed.

import { html, useState } from "./vendor/htm-preact.js";
import { Text } from "./parts.js";

const frame = { add: () => {} };

// Returns the result of `changing`. If the element `dialog` is no longer open by then, the frame shows the outcome.
export async function reported(dialog, title, changing, textOf) {
  const report = (outcome) => (dialog.open && dialog.isConnected) || frame.add({ title, ...outcome });
  try {
    const found = await changing;
    report({ text: textOf(found) });
    return found;
  } catch (error) {
    report({ text: `${error.message}.`, isFailure: true });
    throw error;
  }
}

export function Outcomes() {
  const [outcomes, setOutcomes] = useState([]);
  frame.add = (outcome) => setOutcomes((before) => [...before, outcome]);
  const dismiss = (outcome) => setOutcomes((before) => before.filter((other) => other !== outcome));
  return html`<div class="outcomes" aria-live="polite">
    ${outcomes.map((outcome) => html`<p key=${outcome} class=${outcome.isFailure ? "failure" : null} role=${outcome.isFailure ? "alert" : null}>
      <span><b><${Text} value=${outcome.title} />:</b> <${Text} value=${outcome.text} /></span>
      <button type="button" class="quiet" onClick=${() => dismiss(outcome)}>Dismiss</button>
    </p>`)}
  </div>`;
}

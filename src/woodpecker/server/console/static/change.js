// A change: what it would do, the command that does the same, and the word to type before it is done.

import { html, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { ask, change, query, useAction } from "./api.js";
import { reported } from "./outcomes.js";
import { Command, Text, Trouble } from "./parts.js";
import { ZONE, withZone } from "./text.js";

// The frame shows the dialog, so that it outlives the row or the page whose button opened it.
export const dialogs = { open: () => {} };

// The address of the open page, without its filters.
export const pageAddress = () => location.hash.split("?")[0];

// A button for the change that `route` takes, with `values` and with those of `fields`.
// A field is { name, label, value, hint, read }, where `read` turns what was typed into the parameter.
// With a field called "name", `route` is a function of its value.
// If the change outdates the page, `leadsTo` is the address to show afresh, unless the user has moved on by then.
export const Change = ({ kind = "quiet", ...wanted }) =>
  html`<button type="button" class=${kind} onClick=${() => dialogs.open(wanted)} aria-label=${wanted.title}>${wanted.label} …</button>`;

export const Reset = (wanted) => html`<${Change}
  label="Reset"
  fields=${[{ name: "to", label: "New position", value: "1h", isRequired: true, read: withZone }]}
  note=${`Write earliest, latest, an age like 1h, or a time. Times are in ${ZONE}.`}
  ...${wanted}
/>`;

export function ChangeDialog({ label, title, route, values = {}, fields = [], note, leadsTo, onMoved, onClose }) {
  const dialog = useRef(null);
  const [entered, setEntered] = useState(Object.fromEntries(fields.map(({ name, value = "" }) => [name, value])));
  const [typed, setTyped] = useState("");
  const address = (more) => {
    const given = fields.map(({ name, read = (text) => text }) => [name, read(entered[name].trim())]);
    const { name, ...others } = { ...values, ...Object.fromEntries(given), ...more };
    return (name === undefined ? route : route(name)) + query(others);
  };
  const preview = useAction(() => ask(address(), { method: "POST" }), { isRepeatable: true });
  const applied = useAction(async ({ confirm }) => {
    const began = pageAddress();
    const changing = reported(dialog.current, title, change(address({ confirm })), (done) => done.effect);
    // A refusal may mean that the preview is outdated, so another try needs a new one.
    const found = await changing.catch((error) => (preview.reset(), Promise.reject(error)));
    if (leadsTo !== undefined && pageAddress() === began) onMoved(leadsTo);
    return found;
  });
  const clear = () => (preview.reset(), applied.reset(), setTyped(""));
  useEffect(() => {
    dialog.current.showModal();
    if (!fields.length) preview.run();
  }, []);
  const found = applied.found ?? preview.found;
  const isOffered = found && !found.is_done && found.may_change;
  const submit = (event) => {
    event.preventDefault();
    if (!found) clear(), preview.run();
    else if (isOffered && typed === found.asks_for) applied.run(found);
  };
  return html`<dialog ref=${dialog} aria-label=${title} onClose=${onClose}>
    <h2><${Text} value=${title} /></h2>
    <form onSubmit=${submit}>
      ${fields.length > 0 && !found?.is_done && html`<div class="tools">
        ${fields.map(
          ({ name, label: text, hint, isRequired }) => html`<label key=${name} class=${name === "name" ? "wide" : null}>${text}
            <input
              value=${entered[name]}
              placeholder=${hint}
              required=${isRequired}
              disabled=${applied.isBusy}
              autocomplete="off"
              autocapitalize="none"
              onInput=${({ target }) => (setEntered((before) => ({ ...before, [name]: target.value })), clear())}
            />
          </label>`,
        )}
      </div>
      ${note && html`<p class="hint">${note}</p>`}`}
      ${found && html`<div aria-live="polite">
        <p><${Text} value=${found.effect} /></p>
        <${Command} text=${found.command} />
      </div>`}
      ${found?.why_not && html`<p class="lead">To make this change, run the command. You cannot make it here, because <${Text} value=${found.why_not} />.</p>`}
      ${isOffered && found.asks_for && html`<div class="tools confirm">
        <label class="wide"><span>Type <b><${Text} value=${found.asks_for} /></b> to confirm</span>
          <input autocomplete="off" autocapitalize="none" value=${typed} onInput=${(event) => setTyped(event.target.value)} />
        </label>
      </div>`}
      <${Trouble} state=${applied.error ? applied : preview} />
      <div class="pages">
        ${!found && html`<button key="preview" class="main" disabled=${preview.isBusy}>${preview.isBusy ? "Counting …" : "Preview"}</button>`}
        ${isOffered && html`<button key="apply" class=${found.asks_for ? "danger" : "main"} disabled=${applied.isBlocked || typed !== found.asks_for}>
          ${applied.isBusy ? "Working …" : label.split(" ")[0]}
        </button>`}
        <button key="close" type="button" onClick=${() => dialog.current.close()}>${found?.is_done ? "Done" : isOffered && !applied.isBusy ? "Cancel" : "Close"}</button>
      </div>
    </form>
  </dialog>`;
}

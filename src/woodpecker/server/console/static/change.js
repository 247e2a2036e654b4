// A change: what it would do, the command that does the same, and the word to type before it is done.

import { html, useRef, useState } from "./vendor/htm-preact.js";
import { ask, query } from "./api.js";
import { Command, Text } from "./parts.js";
import { ZONE, withZone } from "./text.js";

// `route` takes the change, with `values`; `field`: [name, label, default] of the position to ask for first, if any.
export function Change({ label, title, route, values = {}, field }) {
  const dialog = useRef(null);
  const [value, setValue] = useState(field?.[2] ?? "");
  const [typed, setTyped] = useState("");
  const [found, setFound] = useState(null);
  const [trouble, setTrouble] = useState("");
  const [isBusy, setBusy] = useState(false);
  const given = field ? { ...values, [field[0]]: withZone(value) } : values;
  const send = async (said) => {
    setBusy(true);
    setTrouble("");
    try {
      setFound(await ask(route + query(said), { method: "POST" }));
    } catch (error) {
      setTrouble(error.message);
    }
    setBusy(false);
  };
  const open = () => {
    setFound(null);
    setTyped("");
    setTrouble("");
    dialog.current.showModal();
    if (!field) send(given);
  };
  const submit = (event) => {
    event.preventDefault();
    send(found && !found.is_done && typed ? { ...given, confirm: typed } : given);
  };
  return html`
    <button type="button" class="quiet" onClick=${open} aria-label=${title}>${label}</button>
    <dialog ref=${dialog} aria-label=${title}>
      <h2><${Text} value=${title} /></h2>
      <form onSubmit=${submit}>
        ${field && !found?.is_done && html`<div class="tools">
          <label>${field[1]}
            <input
              value=${value}
              onInput=${(event) => (setValue(event.target.value), setFound(null), setTyped(""))}
            />
          </label>
          ${!found && html`<button disabled=${isBusy || !value}>${isBusy ? "Counting …" : "Preview"}</button>`}
          <span class="lead">Times are in ${ZONE}.</span>
        </div>`}
        ${found && html`<div aria-live="polite">
          <p><${Text} value=${found.effect} /></p>
          <${Command} text=${found.command} />
        </div>`}
        ${found && !found.is_done && !found.may_change && html`<p class="lead">
          This console is read-only. Run the command, or start the service with <code>--console write</code>.
        </p>`}
        ${found && !found.is_done && found.may_change && html`<div class="tools confirm">
          <label><span>Type <b><${Text} value=${found.confirm} /></b> to confirm</span>
            <input autocomplete="off" value=${typed} onInput=${(event) => setTyped(event.target.value)} />
          </label>
          <button class="danger" disabled=${isBusy || typed !== found.confirm}>
            ${isBusy ? "Working …" : label.replace(" …", "")}
          </button>
        </div>`}
      </form>
      ${trouble && html`<p class="trouble" role="alert"><${Text} value=${trouble} /></p>`}
      <div class="pages">
        <button type="button" onClick=${() => dialog.current.close()}>${found?.is_done ? "Done" : "Cancel"}</button>
      </div>
    </dialog>
  `;
}

// The dialog that sends a test message.

import { html, useRef, useState } from "./vendor/htm-preact.js";
import { ask, path } from "./api.js";
import { State, Text } from "./parts.js";

export function Send({ name, partitions, onSent }) {
  const dialog = useRef(null);
  const [result, setResult] = useState({});
  const submit = async (event) => {
    event.preventDefault();
    const { payload, key, partition } = Object.fromEntries(new FormData(event.target));
    const body = JSON.stringify({ payload, key: key || null, partition: partition ? Number(partition) : null });
    setResult({ isBusy: true });
    try {
      const options = { method: "POST", headers: { "Content-Type": "application/json" }, body };
      setResult({ sent: await ask(path("channels", name, "messages"), options) });
      onSent();
    } catch (error) {
      setResult({ trouble: error.message });
    }
  };
  return html`
    <button type="button" onClick=${() => (setResult({}), dialog.current.showModal())}>Send a message …</button>
    <dialog ref=${dialog} aria-label="Send a message">
      <h2>Send a message to <${Text} value=${name} /></h2>
      <p class="lead">Consumers will receive it like any other message.</p>
      <form onSubmit=${submit}>
        <div class="tools">
          <label>Message key <input name="key" placeholder="none" autocomplete="off" /></label>
          ${partitions > 1 && html`<label>To partition
            <input name="partition" type="number" min="0" max=${partitions - 1} placeholder="automatic" />
          </label>`}
          <label class="wide">Message payload <textarea name="payload" rows="6"></textarea></label>
        </div>
        <div aria-live="polite">
          ${result.sent && html`<p><${State} kind="good">Sent to partition ${result.sent.partition}.<//></p>`}
          ${result.trouble && html`<p class="trouble" role="alert"><${Text} value=${result.trouble} /></p>`}
        </div>
        <div class="pages">
          <button class="main" disabled=${result.isBusy}>${result.isBusy ? "Sending …" : "Send"}</button>
          <button type="button" onClick=${() => dialog.current.close()}>Close</button>
        </div>
      </form>
    </dialog>
  `;
}

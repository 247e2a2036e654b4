// The dialog that sends a test message.

import { html, useRef } from "./vendor/htm-preact.js";
import { change, path, useAction } from "./api.js";
import { quoted } from "./letters.js";
import { Command, State, Text, Trouble } from "./parts.js";

export function Send({ name, partitions, onSent }) {
  const dialog = useRef(null);
  const sending = useAction(async ({ payload, key, partition }) => {
    const message = { payload, key: key || null, partition: partition ? Number(partition) : null };
    const sent = await change(path("channels", name, "messages"), message);
    onSent();
    return sent;
  });
  const submit = (event) => (event.preventDefault(), sending.run(Object.fromEntries(new FormData(event.target))));
  return html`
    <button type="button" onClick=${() => (sending.reset(), dialog.current.showModal())}>Send a message …</button>
    <dialog ref=${dialog} aria-label="Send a message">
      <h2>Send a message to <${Text} value=${name} /></h2>
      <p class="lead">Consumers will receive it like any other message.</p>
      <form onSubmit=${submit} onInput=${sending.reset}>
        <div class="tools">
          <label>Message key <input name="key" placeholder="none" autocomplete="off" /></label>
          ${partitions > 1 && html`<label>To partition
            <input name="partition" type="number" min="0" max=${partitions - 1} placeholder="automatic" />
          </label>`}
          <label class="wide">Message payload <textarea name="payload" rows="6"></textarea></label>
        </div>
        <div aria-live="polite">
          ${sending.found && html`<p><${State} kind="good">Sent to partition ${sending.found.partition}.<//></p>`}
          <${Trouble} state=${sending} />
          ${sending.error?.code === "too_large" &&
          html`<p>This message is too large for the console, and was not sent. Send it from a file, in which each line is one message:</p>
            <${Command} text=${`woodpecker produce ${quoted(name)} FILE`} />`}
        </div>
        <div class="pages">
          <button class="main" disabled=${sending.isBlocked}>${sending.isBusy ? "Sending …" : "Send"}</button>
          <button type="button" onClick=${() => dialog.current.close()}>Close</button>
          ${sending.isBlocked && !sending.isBusy && html`<button type="button" class="quiet" onClick=${sending.reset}>Write another</button>`}
        </div>
      </form>
    </dialog>
  `;
}

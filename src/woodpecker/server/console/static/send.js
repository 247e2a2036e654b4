// The dialog that sends a test message.

import { html, useRef } from "./vendor/htm-preact.js";
import { change, path, useAction } from "./api.js";
import { quoted } from "./letters.js";
import { reported } from "./outcomes.js";
import { Command, State, Text, Trouble } from "./parts.js";
import { TYPED_VALUE, parameterOf } from "./values.js";

// The command for a message that is too large. An argument cannot hold every byte, so binary values go into the file.
function FromFile({ name, message }) {
  const isBinary = message.key_base64 || message.payload_base64;
  const target = quoted(message.partition === null ? name : `${name}:${message.partition}`);
  const options = isBinary ? " --format jsonl" : message.key ? ` --key ${quoted(message.key)}` : "";
  const fields = Object.keys(message).filter((field) => field !== "partition");
  return html`<p>
      This message is too large for the console, and was not sent. Send it from a file, in which each line is one message${
        isBinary && `, as JSON with ${fields.join(" and ")}`}:
    </p>
    <${Command} text=${`woodpecker produce ${target} FILE${options}`} />`;
}

export function Send({ name, partitions, onSent }) {
  const dialog = useRef(null);
  const tried = useRef(null);
  const sending = useAction(async ({ payload, key, partition }) => {
    const message = { ...parameterOf("payload", payload), ...(key && parameterOf("key", key)), partition: partition ? Number(partition) : null };
    tried.current = message;
    const element = dialog.current;
    const changing = change(path("channels", name, "messages"), message);
    const sent = await reported(element, `Send a message to ${name}`, changing, ({ partition: to }) => `sent to partition ${to}.`);
    if (element.isConnected) onSent();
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
          <label>Message key <input name="key" placeholder="none" autocomplete="off" ...${TYPED_VALUE} /></label>
          ${partitions > 1 && html`<label>To partition
            <input name="partition" type="number" min="0" max=${partitions - 1} placeholder="automatic" />
          </label>`}
          <label class="wide">Message payload <textarea name="payload" rows="6"></textarea></label>
        </div>
        <div aria-live="polite">
          ${sending.found && html`<p><${State} kind="good">Sent to partition ${sending.found.partition}.<//></p>`}
          <${Trouble} state=${sending} />
          ${sending.error?.code === "too_large" && html`<${FromFile} name=${name} message=${tried.current} />`}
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

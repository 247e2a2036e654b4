// Dead letters: where they come from, why they failed, and how to send them back.

import { html } from "./vendor/htm-preact.js";
import { ChannelLink, Command, Text } from "./parts.js";
import { bytesOf, propertiesOf } from "./values.js";

const PREFIX = "woodpecker.dead.";

// This is undefined unless the message is a dead letter.
export function letterOf(message) {
  const properties = new Map(propertiesOf(message).map(([name, value]) => [name, new TextDecoder().decode(bytesOf(value))]));
  const [channel, queue, reason] = ["channel", "subscription", "reason"].map((name) => properties.get(PREFIX + name));
  return channel && queue ? { channel, queue, reason: reason || "no reason given" } : undefined;
}

// Any producer can set these properties, so a shell must take each name as one word.
export const quoted = (word) => (/^[\w.:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export const RedriveHint = ({ channel, queue, from }) => html`<p>
  To send the dead letters of <b><${Text} value=${queue} /></b> back to <${ChannelLink} name=${channel} part="subscriptions" />, run${" "}
  <${Command} text=${["woodpecker subscription redrive", ...[channel, queue, ...(from ? ["--dead-letters", from] : [])].map(quoted)].join(" ")} />
</p>`;

// One hint for each queue that has a letter among the messages of the channel `name`.
export function RedriveHints({ name, messages }) {
  const letters = messages.map(letterOf).filter(Boolean);
  const sources = new Map(letters.map((letter) => [JSON.stringify([letter.channel, letter.queue]), letter]));
  return [...sources].map(([key, { channel, queue }]) => html`<${RedriveHint} key=${key} channel=${channel} queue=${queue} from=${name} />`);
}

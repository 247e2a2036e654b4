// Dead letters: where they come from, why they failed, and how to send them back.

import { html } from "./vendor/htm-preact.js";
import { path, usePoll } from "./api.js";
import { Change } from "./change.js";
import { ChannelLink, Command, State, Text } from "./parts.js";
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

// `from` is the channel with the letters, unless that is the queue's own.
export const RedriveHint = ({ channel, queue, from }) => html`<p>
  To send the dead letters of <b><${Text} value=${queue} /></b> back to <${ChannelLink} name=${channel} part="subscriptions" />, run${" "}
  <${Command} text=${["woodpecker subscription redrive", ...[channel, queue, ...(from ? ["--dead-letters", from] : [])].map(quoted)].join(" ")} />${" "}
  <${Change}
    label="Redrive"
    title=${`Redrive queue ${queue} of ${channel}${from ? ` from ${from}` : ""}`}
    route=${path("channels", channel, "subscriptions", queue, "redrive")}
    values=${from ? { dead_letters: from } : {}}
  />
</p>`;

function isBefore(...positions) {
  const [[seq, index = 0n], [otherSeq, otherIndex = 0n]] = positions.map((text) => text.split(".").map(BigInt));
  return seq < otherSeq || (seq === otherSeq && index < otherIndex);
}

// Returns a function that tells whether a redrive has passed one of the messages of the channel `name`.
export function useSentBack(name, messages) {
  const redrives = usePoll(messages.some(letterOf) ? path("channels", name, "redrives") : null, 3000).found?.redrives ?? [];
  return (message) => {
    const letter = redrives.length > 0 && letterOf(message);
    const isOwn = ({ channel, queue, partition }) => channel === letter.channel && queue === letter.queue && partition === (message.partition ?? 0);
    return Boolean(letter) && redrives.some((redrive) => isOwn(redrive) && isBefore(message.place, redrive.before));
  };
}

export const SentBack = () => html`<span class="reason"><${State} kind="good">Sent back, unless its job was gone<//></span>`;

// One hint for each queue that has a waiting letter among the messages of the channel `name`.
export function RedriveHints({ name, messages, isSentBack }) {
  const letters = messages.filter((message) => !isSentBack(message)).map(letterOf).filter(Boolean);
  const sources = new Map(letters.map((letter) => [JSON.stringify([letter.channel, letter.queue]), letter]));
  return [...sources].map(([key, { channel, queue }]) => html`<${RedriveHint} key=${key} channel=${channel} queue=${queue} from=${name} />`);
}

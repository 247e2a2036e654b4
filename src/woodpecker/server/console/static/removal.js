// A lower retention limit removes messages in the background. Meanwhile, the page drops their rows.

import { useRef, useState } from "./vendor/htm-preact.js";
import { ask, path, query, useSteps } from "./api.js";
import { byTime } from "./search.js";

export const REMOVAL_NOTE = "A lower limit takes a minute or two to remove messages.";
const FOLLOW_MS = 5 * 60_000;
const EVERY_MS = 5000;

const seen = new Map(); // by a channel's id: its limits, and when they were lowered

// Notes a channel's limits, and returns whether they have just been lowered, here or elsewhere.
export function noteLimits(channel) {
  const limits = [channel.retention_age_s, channel.retention_bytes].map((limit) => Number(limit ?? Infinity));
  const before = seen.get(channel.id);
  const loweredAt = limits.some((limit, at) => limit < before?.limits[at]) ? Date.now() : before?.loweredAt;
  seen.set(channel.id, { limits, loweredAt });
  return Date.now() - loweredAt < FOLLOW_MS;
}

// Returns the messages that the channel still has. While `isOn`, it looks where their partitions start.
export function useKept(name, messages, isOn) {
  const [removed] = useState(() => new WeakSet());
  const [, render] = useState();
  const kept = messages.filter((message) => !removed.has(message));
  const shown = useRef(kept);
  shown.current = kept;
  const look = async (signal) => {
    if (!isOn) return null;
    for (const [partition, rows] of Map.groupBy(shown.current, (message) => message.partition ?? 0)) {
      const asked = query({ partition, from: "earliest", limit: 1, payload_bytes: 0 });
      const { messages: [first], is_end: isEnd } = await ask(path("channels", name, "messages") + asked, { signal });
      for (const row of rows) if (first ? byTime(row, first) < 0 : isEnd) removed.add(row);
      render({});
    }
    return EVERY_MS;
  };
  useSteps(look, () => EVERY_MS, [isOn]);
  return kept;
}

// Searches a channel, and orders the matches of all its partitions by time.
//
// The API searches one partition after another. A page keeps the earliest matches so far, and once it has
// enough of them, it asks the remaining partitions only for earlier ones.

import { useState } from "./vendor/htm-preact.js";
import { query, usePoll } from "./api.js";
import { useRemembered } from "./remembered.js";

function orderOf({ tick, partition = 0, place }) {
  const [seq, index = 0] = place.split(".").map(Number);
  return [tick, partition, seq, index];
}

export function byTime(one, other) {
  const [left, right] = [orderOf(one), orderOf(other)];
  return left.map((value, at) => value - right[at]).find(Boolean) ?? 0;
}

// Each partition has a copy of a barrier, which replicas apply once. Only the first copy is kept, unless it is `known`.
function withBarriersOnce(messages, known) {
  const seen = new Set(known);
  return messages.filter(({ broadcast }) => !broadcast?.is_barrier || (!seen.has(broadcast.id) && seen.add(broadcast.id)));
}

// A page begins at `from`, with the match `first` if the previous page has found it. That page has shown `barriers`.
// `lowest` is the first partition with a match, so the next page can skip those before it.
const pageAt = (starts) => ({ starts, next: starts.at(-1).from, lowest: null, matches: [], searched: 0, held: [], isOn: true, isDone: false });

// Fills pages of `size` matches. One more is kept, which shows that there is another page and where it begins.
// The page is remembered under the name `memory`.
export function useSearch(route, wanted, size, memory) {
  const [remembered, remember] = useRemembered(memory, [{ from: wanted.from || "earliest" }]);
  const [page, setPage] = useState(pageAt(remembered));
  const turnTo = (next) => (remember(next), setPage(pageAt(next)));
  const { starts } = page;
  const { first } = starts.at(-1);
  const beyond = page.matches[size];
  const add = (found) => {
    const added = found.messages.filter((message) => !first || byTime(message, first) >= 0);
    setPage((before) => ({
      ...before,
      next: found.next,
      lowest: before.lowest ?? (found.messages.length ? (found.messages[0].partition ?? 0) : null),
      matches: withBarriersOnce([...before.matches, ...added].sort(byTime), starts.flatMap((start) => start.barriers ?? [])).slice(0, size + 1),
      searched: before.searched + found.searched,
      held: [...before.held, ...found.open_transactions],
      undecoded: found.decode_error || before.undecoded,
      quota: found.quota_notice,
      isDone: found.is_end,
    }));
  };
  const asked = { ...wanted, from: page.next, limit: size + 1, until_tick: beyond?.tick };
  const { error } = usePoll(page.isOn && !page.isDone ? route + query(asked) : null, 0, add);
  const forward = () => {
    const from = wanted.all_partitions ? `${page.lowest}//tick:${beyond.tick}` : `${page.lowest}/${beyond.place}/earliest`;
    const barriers = page.matches.slice(0, size).flatMap(({ broadcast }) => (broadcast?.is_barrier ? [broadcast.id] : []));
    const { tick, partition, place } = beyond; // The browser's history must not get a payload.
    turnTo([...starts, { from, first: { tick, partition, place }, barriers }]);
  };
  return {
    ...page,
    error,
    matches: page.matches.slice(0, size),
    skipped: (starts.length - 1) * size,
    toggle: () => setPage((before) => ({ ...before, isOn: !before.isOn })),
    forward: page.isDone && beyond ? forward : null,
    back: starts.length > 1 ? () => turnTo(starts.slice(0, -1)) : null,
  };
}

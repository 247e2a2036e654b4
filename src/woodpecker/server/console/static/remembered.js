// State that is kept in the current entry of the browser's history, so that a reload or a change does not lose it.

import { useState } from "./vendor/htm-preact.js";

// Like `useState`, for a value that can be cloned.
export function useRemembered(name, initial) {
  const [value, setValue] = useState(() => history.state?.[name] ?? initial);
  const set = (next) => {
    setValue(next);
    history.replaceState({ ...history.state, [name]: next }, "");
  };
  return [value, set];
}

export const forgetAll = () => history.replaceState(null, "");

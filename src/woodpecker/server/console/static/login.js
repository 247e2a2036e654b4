// The login form.

import { html, useState } from "./vendor/htm-preact.js";
import { login } from "./api.js";
import { Text } from "./parts.js";

export function LoginPage({ message, onDone }) {
  const [trouble, setTrouble] = useState("");
  const [isBusy, setBusy] = useState(false);
  const send = async (event) => {
    event.preventDefault();
    const { user, key } = Object.fromEntries(new FormData(event.target));
    setBusy(true);
    try {
      await login(user, key);
      onDone();
    } catch (error) {
      setTrouble(error.message);
      setBusy(false);
    }
  };
  return html`<div class="login">
    <h1>Log in</h1>
    <p class="lead"><${Text} value=${message} /></p>
    <form onSubmit=${send}>
      <label>User<input name="user" autocomplete="username" autocapitalize="none" /></label>
      <p class="hint">To log in with the cluster's secret or an OAuth token, leave the user empty.</p>
      <label>Key or password<input name="key" type="password" autocomplete="current-password" required /></label>
      <button class="main" disabled=${isBusy}>${isBusy ? "Logging in …" : "Log in"}</button>
    </form>
    ${trouble && html`<p class="trouble" role="alert"><${Text} value=${trouble} /></p>`}
  </div>`;
}

// The login form.

import { html } from "./vendor/htm-preact.js";
import { login, useAction } from "./api.js";
import { Text, Trouble } from "./parts.js";

// `woodpecker user add` prints USER:KEY on one line, which may be pasted into either field.
function credentialOf({ user, key }) {
  const [, name, own] = [key, user].map((text) => text.trim().match(/^(.+):(wpk_[^:\s]+)$/)).find(Boolean) ?? [];
  return name ? [name, own] : [user.trim(), key];
}

export function LoginPage({ message, onDone }) {
  const action = useAction((fields) => login(...credentialOf(fields)).then(onDone));
  const send = (event) => {
    event.preventDefault();
    action.run(Object.fromEntries(new FormData(event.target)));
  };
  return html`<div class="login">
    <h1>Log in</h1>
    <p class="lead"><${Text} value=${message} /></p>
    <form onSubmit=${send}>
      <label>User<input name="user" autocomplete="username" autocapitalize="none" /></label>
      <p class="hint">Leave this empty to paste a USER:KEY line, an OAuth token or the cluster's secret below.</p>
      <label>Key or password<input name="key" type="password" autocomplete="current-password" /></label>
      <button class="main" disabled=${action.isBlocked}>${action.isBusy ? "Logging in …" : "Log in"}</button>
    </form>
    <${Trouble} state=${action} />
  </div>`;
}

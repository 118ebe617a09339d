// The forms of the user's own login.
import { changeOwnPassword, logIn } from './api.js';
import { Form, shell } from './form.js';
import { Field } from './parts.js';
import { html, useState } from './preact.js';

export function LogIn({ done }) {
  const [user, setUser] = useState('');
  const [password, setPassword] = useState('');
  return html`<main>
    <h1>Log in</h1>
    <${Form} class="tools" action="Log in" run=${() => logIn(user, password)} done=${done}>
      <${Field} name="User" value=${user} set=${setUser} autocomplete="username" required />
      <${Field}
        name="Password"
        value=${password}
        set=${setPassword}
        type="password"
        autocomplete="current-password"
        required
      />
    <//>
  </main>`;
}

export function OwnPassword({ user, close }) {
  const [old, setOld] = useState('');
  const [password, setPassword] = useState('');
  return (
    user &&
    html`<${Form}
      title="Change your password"
      action="Change"
      close=${close}
      done=${() => location.reload()}
      command=${`ottla user passwd ${shell(user)}`}
      run=${() => changeOwnPassword(user, old, password)}
    >
      <p>Your tokens end, and connections that use the old password are closed.</p>
      <${Field}
        name="Old password"
        value=${old}
        set=${setOld}
        type="password"
        autocomplete="current-password"
        required
      />
      <${Field}
        name="New password"
        value=${password}
        set=${setPassword}
        type="password"
        autocomplete="new-password"
        required
      />
    <//>`
  );
}

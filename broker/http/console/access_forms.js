// The dialogs about access: each sends one request, and names the command that does the same.
import { Command, Dialog, Problem, html, usePoll, useState } from './parts.js';
import { changeOwnPassword } from './api.js';

export const SLOW_POLL_MS = 10000;

// A name as one types it in a shell.
export const shell = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

export function Form({ title, action, danger, command, run, done, close, children }) {
  const [error, setError] = useState(null);
  const submit = async (event) => {
    event.preventDefault();
    try {
      if ((await run()) !== false) close();
      done();
    } catch (failed) {
      setError(failed);
    }
  };
  return html`<${Dialog} title=${title} close=${close}>
    <form onSubmit=${submit}>
      <${Problem} error=${error} />${children}
      <${Command}>${command}<//>
      <menu>
        <button type="button" onClick=${close}>Cancel</button>
        <button class=${danger ? 'danger' : 'main'}>${action}</button>
      </menu>
    </form>
  <//>`;
}

export const Field = ({ name, value, set, ...more }) =>
  html`<label>
    ${name}<input autocomplete="off" ...${more} value=${value} onInput=${(event) => set(event.target.value)} />
  </label>`;
export const Choice = ({ name, value, set, of }) =>
  html`<label>
    ${name}<select value=${value} onChange=${(event) => set(event.target.value)}>
      ${Object.entries(of).map(([key, text]) => html`<option key=${key} value=${key}>${text}</option>`)}
    </select>
  </label>`;
export const Check = ({ name, value, set }) =>
  html`<label class="check">
    <input type="checkbox" checked=${value} onChange=${(event) => set(event.target.checked)} />${name}
  </label>`;

export function OwnPassword({ close }) {
  const user = usePoll('v1/session', 0).data?.user;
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

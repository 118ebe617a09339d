// The one way in which the console writes: a form, usually in a dialog, and its fields.
import { Action, Command, Dialog, Field, cluster } from './parts.js';
import { html, useEffect, useRef, useState } from './preact.js';
import { Problem } from './reads.js';

// What `run` returns if it has only prepared the next step of its form, and changed nothing.
export const NEXT_STEP = Symbol('next step');

// A produce has a response for each record.
const warningsOf = (response) => [...new Set([response].flat().flatMap((each) => each?.warnings ?? []))];

// The state of a form's requests. `outcome` is that of the last one: { error }, or { response, warnings, isFinal }.
function useSending({ stays, result, done, finish }) {
  const [busy, setBusy] = useState(false);
  const [outcome, setOutcome] = useState({});
  const lock = useRef(false); // a second event can arrive before the render that disables the buttons
  const perform = async (step) => {
    if (lock.current) return;
    lock.current = true;
    setBusy(true);
    setOutcome({});
    try {
      const response = await step.run();
      if (response !== NEXT_STEP) {
        const warnings = warningsOf(response);
        const isFinal = !(step.stays ?? stays);
        done?.(response);
        if (isFinal && warnings.length === 0 && !result) return finish();
        setOutcome({ response, warnings, isFinal });
      }
    } catch (error) {
      setOutcome({ error });
    }
    lock.current = false;
    setBusy(false);
  };
  return { busy, perform, ...outcome };
}

// A form is locked while it sends. After an error, it keeps its text. After a success, it calls `done` and closes,
// unless it has the node's warnings or a `result` to show.
//
//   title, close   make it a dialog. `leave` is called when that closes after a success.
//   action, run    are the label of the main button, and a function that returns the node's response.
//   others         are more buttons: { action, run, danger, disabled, stays }. Enter never presses them.
//   result         returns what to show of a response.
//   stays          keeps the form for another request, which needs a changed field, or a button named `again`.
//   repeatable     marks a main action that can be repeated without harm. The form stays, and can always be closed.
//   confirm        is a name that the user must type.
export function Form(props) {
  const {
    title,
    close,
    leave,
    action,
    run,
    danger,
    disabled,
    refusal = '',
    others = [],
    result,
    again,
    repeatable,
    confirm,
    command,
    children,
  } = props;
  const finish = () => {
    close?.();
    leave?.();
  };
  const { busy, perform, error, response, warnings, isFinal } = useSending({
    ...props,
    stays: props.stays || repeatable,
    finish,
  });
  const [typed, setTyped] = useState('');
  const [edit, setEdit] = useState('none'); // 'unsent' after an input, and 'kept' once Escape was ignored for it
  const form = useRef(null);
  const focused = useRef(null);
  const isSent = Boolean(warnings) && edit === 'none' && !repeatable;
  const isLocked = busy || disabled || refusal !== '' || (confirm !== undefined && typed !== confirm);

  // A disabled element loses the focus. It does not go to the button that closes, which a second Enter would press.
  useEffect(() => {
    if (busy || !focused.current) return;
    const isUsable = focused.current.isConnected && !focused.current.disabled;
    (isUsable ? focused.current : form.current).focus();
  }, [busy]);
  useEffect(() => {
    form.current.querySelector('.confirm input')?.focus();
  }, [confirm]);
  useEffect(() => {
    if (warnings) setEdit('none');
  }, [warnings]);

  const start = (step) => {
    focused.current = document.activeElement;
    perform(step);
  };
  const submit = (event) => {
    event.preventDefault();
    if (!isLocked && !isSent) start({ run });
  };
  const cancel = (event) => {
    if (repeatable || (!busy && edit !== 'unsent')) return;
    event.preventDefault();
    if (!busy) setEdit('kept');
  };
  const dismiss = isFinal ? finish : close;
  const buttons = html`${others
    .filter(Boolean)
    .map(
      (each) =>
        html`<button
          type="button"
          key=${each.action}
          class=${each.danger ? 'danger' : ''}
          disabled=${busy || each.disabled}
          onClick=${() => start(each)}
        >
          ${each.action}
        </button>`,
    )}
  ${
    action &&
    html`<${Action} refusal=${refusal} class=${danger ? 'danger' : 'main'} disabled=${isLocked || isSent}>${action}<//>`
  }
  ${again && isSent && html`<button type="button" onClick=${() => start({ run })}>${again}</button>`}`;
  const body = html`<form
    ref=${form}
    class=${props.class}
    aria-label=${props.label}
    aria-busy=${busy}
    tabindex="-1"
    onSubmit=${submit}
    onInput=${() => setEdit('unsent')}
    onKeyDown=${(event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && form.current.requestSubmit()}
  >
    ${
      !isFinal &&
      html`<fieldset disabled=${busy}>
        ${
          [props, ...others].some((each) => each?.danger) &&
          title &&
          html`<p>Cluster: <strong>${cluster.name ?? location.host}</strong></p>`
        }
        ${children}
        ${
          confirm !== undefined &&
          html`<div class="confirm">
            <${Field} name=${`Type ${confirm} to confirm`} value=${typed} set=${setTyped} />
          </div>`
        }
      </fieldset>`
    }
    <${Problem} error=${error} />
    ${
      warnings &&
      (result || isFinal || warnings.length > 0) &&
      html`<div class="outcome" role="status">
        ${result ? result(response) : isFinal && html`<p class="good">Done.</p>`}
        ${warnings.map((text) => html`<p class="note" key=${text}><strong>Warning:</strong> ${text}</p>`)}
      </div>`
    }
    ${edit === 'kept' && html`<p class="note">Nothing was sent. Press Escape again to discard your input.</p>`}
    ${command && !isFinal && html`<${Command}>${command}<//>`}
    <menu>
      ${busy && html`<span class="soft">Waiting for the node ...</span>`}
      ${
        close &&
        html`<button type="button" disabled=${busy && !repeatable} onClick=${dismiss}>
          ${warnings ? 'Close' : 'Cancel'}
        </button>`
      }
      ${!isFinal && buttons}
    </menu>
  </form>`;
  return title ? html`<${Dialog} title=${title} close=${dismiss} onCancel=${cancel}>${body}<//>` : body;
}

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

// A name as one types it in a shell.
export const shell = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

export const linesOf = (text) =>
  text
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean);

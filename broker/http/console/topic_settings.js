import { Action, Command, Confirm, Dialog, Problem, html, useRefusal, useState } from './parts.js';
import { get, send } from './api.js';

export const Warnings = ({ of }) => of.warnings.map((line) => html`<p key=${line}>${line}</p>`);

function Change({ topic, setting, close, done }) {
  const [value, setValue] = useState(setting.readable);
  const [error, setError] = useState(null);
  const [losses, setLosses] = useState(null);
  const path = `v1/topics/${encodeURIComponent(topic)}`;
  const change = async (next) => {
    await send('PATCH', `${path}/configs`, { configs: { [setting.name]: next } });
    done();
  };
  const apply = async (next) => {
    try {
      const found = await get(
        `${path}/losses?${new URLSearchParams({ setting: setting.name, ...(next !== null && { value: next }) })}`,
      );
      if (found.warnings.length) setLosses({ ...found, next });
      else {
        await change(next);
        close();
      }
    } catch (failed) {
      setError(failed);
    }
  };
  if (losses) {
    return html`<${Confirm}
      title=${`Change ${setting.name}?`}
      name=${topic}
      action="Change the setting"
      command=${`ottla topic set ${topic} ${setting.name}=${losses.next ?? ''}`}
      clusterId=${losses.cluster_id}
      close=${close}
      run=${() => change(losses.next)}
    >
      <${Warnings} of=${losses} />
    <//>`;
  }
  return html`<${Dialog} title=${setting.name} close=${close}>
    <form
      onSubmit=${(event) => {
        event.preventDefault();
        apply(value);
      }}
    >
      <p class="soft">${setting.doc}</p>
      <${Problem} error=${error} />
      <label>Value<input value=${value} onInput=${(event) => setValue(event.target.value)} autocomplete="off" /></label>
      <p class="soft">Durations and sizes may have a unit, as in 30d and 1GiB.</p>
      <${Command}>ottla topic set ${topic} ${setting.name}=${value}<//>
      <menu>
        ${
          setting.source === 'topic' &&
          html`<button type="button" onClick=${() => apply(null)}>Reset to default</button>`
        }
        <button type="button" onClick=${close}>Cancel</button> <button class="main">Apply</button>
      </menu>
    </form>
  <//>`;
}

export function Settings({ topic, settings, done }) {
  const [all, setAll] = useState(false);
  const refusal = useRefusal('alter-configs', `topic:${topic}`);
  const [changing, setChanging] = useState(null);
  const shown = all
    ? settings
    : settings.filter(
        (each) =>
          each.source !== 'default' ||
          ['retention.ms', 'min.insync.replicas', 'max.message.bytes', 'cleanup.policy'].includes(each.name),
      );
  return html`<table>
      <thead>
        <tr>
          <th>Setting</th>
          <th>Value</th>
          <th class="small">Source</th>
          <td></td>
        </tr>
      </thead>
      <tbody>
        ${shown.map(
          (each) =>
            html`<tr class="row" key=${each.name}>
              <td class="wrap setting" title=${each.doc}>${each.name}</td>
              <td class="mono wrap" title=${each.value}>${each.readable || html`<span class="soft">empty</span>`}</td>
              <td class="soft small">${each.source === 'default' ? 'default' : `this ${each.source}`}</td>
              <td class="number">
                <${Action} refusal=${refusal} onClick=${() => setChanging(each)} aria-label=${`Change ${each.name}`}>
                  Change
                <//>
              </td>
            </tr>`,
        )}
      </tbody>
    </table>
    <p><button onClick=${() => setAll(!all)}>${all ? 'Show fewer' : `Show all ${settings.length}`}</button></p>
    ${
      changing && html`<${Change} topic=${topic} setting=${changing} close=${() => setChanging(null)} done=${done} />`
    }`;
}

function Grow({ topic, partitions, close, done }) {
  const [total, setTotal] = useState(String(partitions + 1));
  const [error, setError] = useState(null);
  const submit = async (event) => {
    event.preventDefault();
    try {
      await send('POST', `v1/topics/${encodeURIComponent(topic)}/partitions`, { total: Number(total) });
      done();
      close();
    } catch (failed) {
      setError(failed);
    }
  };
  return html`<${Dialog} title=${`Add partitions to ${topic}`} close=${close}>
    <form onSubmit=${submit}>
      <${Problem} error=${error} />
      <label>
        Partitions in total (now ${partitions})<input
          type="number"
          min=${partitions + 1}
          value=${total}
          onInput=${(event) => setTotal(event.target.value)}
          required
        />
      </label>
      <p class="note">
        Keys move to other partitions, while their stored records stay. A key's new records may then be read before its
        old ones. A compacted topic or an ordered queue must be empty. Partitions cannot be removed again.
      </p>
      <${Command}>ottla topic grow ${topic} -p ${total}<//>
      <menu><button type="button" onClick=${close}>Cancel</button> <button class="main">Add</button></menu>
    </form>
  <//>`;
}

export function AddPartitions({ topic, partitions, done }) {
  const [open, setOpen] = useState(false);
  const refusal = useRefusal('alter', `topic:${topic}`);
  return html`<p><${Action} refusal=${refusal} onClick=${() => setOpen(true)}>Add partitions<//></p>
    ${open && html`<${Grow} topic=${topic} partitions=${partitions} close=${() => setOpen(false)} done=${done} />`}`;
}

import { get, send } from './api.js';
import { Form, NEXT_STEP, shell } from './form.js';
import { Action, Field } from './parts.js';
import { html, useState } from './preact.js';
import { useRefusal } from './reads.js';

export const Warnings = ({ of }) => of.warnings.map((line) => html`<p key=${line}>${line}</p>`);

// A change that deletes records has a second step, which shows them and asks for the topic's name.
function Change({ topic, setting, close, done }) {
  const [value, setValue] = useState(setting.readable);
  const [losses, setLosses] = useState(null);
  const path = `v1/topics/${encodeURIComponent(topic)}`;
  const change = (next) => send('PATCH', `${path}/configs`, { configs: { [setting.name]: next } });
  const apply = async (next) => {
    const found = await get(
      `${path}/losses?${new URLSearchParams({ setting: setting.name, ...(next !== null && { value: next }) })}`,
    );
    if (found.warnings.length === 0) return change(next);
    setLosses({ ...found, next });
    return NEXT_STEP;
  };
  const command = `ottla topic set ${topic} ${shell(`${setting.name}=${losses ? (losses.next ?? '') : value}`)}`;
  if (losses) {
    return html`<${Form}
      title=${`Change ${setting.name}?`}
      confirm=${topic}
      action="Change the setting"
      danger
      command=${command}
      close=${close}
      done=${done}
      run=${() => change(losses.next)}
    >
      <${Warnings} of=${losses} />
    <//>`;
  }
  return html`<${Form}
    title=${setting.name}
    action="Apply"
    command=${command}
    close=${close}
    done=${done}
    run=${() => apply(value)}
    others=${[setting.source === 'topic' && { action: 'Reset to default', run: () => apply(null) }]}
  >
    <p class="soft">${setting.doc}</p>
    <${Field} name="Value" value=${value} set=${setValue} />
    <p class="soft">Durations and sizes may have a unit, as in 30d and 1GiB.</p>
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
  return html`<${Form}
    title=${`Add partitions to ${topic}`}
    action="Add"
    close=${close}
    done=${done}
    command=${`ottla topic grow ${topic} -p ${total}`}
    run=${() => send('POST', `v1/topics/${encodeURIComponent(topic)}/partitions`, { total: Number(total) })}
  >
    <${Field}
      name=${`Partitions in total (now ${partitions})`}
      value=${total}
      set=${setTotal}
      type="number"
      min=${partitions + 1}
      required
    />
    <p class="note">
      Keys move to other partitions, while their stored records stay. A key's new records may then be read before its
      old ones. A compacted topic or an ordered queue must be empty. Partitions cannot be removed again.
    </p>
  <//>`;
}

export function AddPartitions({ topic, partitions, done }) {
  const [open, setOpen] = useState(false);
  const refusal = useRefusal('alter', `topic:${topic}`);
  return html`<p><${Action} refusal=${refusal} onClick=${() => setOpen(true)}>Add partitions<//></p>
    ${open && html`<${Grow} topic=${topic} partitions=${partitions} close=${() => setOpen(false)} done=${done} />`}`;
}

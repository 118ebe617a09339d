// Dialogs that change a group's offsets: in a topic, in one partition, or by one record.
import { link } from './address.js';
import { send } from './api.js';
import { Form, shell } from './form.js';
import { Paged } from './lists.js';
import { html, useState } from './preact.js';

const path = (group, isDry) => `v1/groups/${encodeURIComponent(group)}/offsets?dry_run=${isDry}`;
// As in Kafka, a running consumer would not notice the change, and overwrite it with its next commit.
const Members = ({ group }) =>
  group.members.length > 0 &&
  html`<p class="note" role="status">
    The offsets can be changed only while the group has no members. Stop
    ${group.members
      .slice(0, 3)
      .map((each) => `${each.instance || each.client || each.member} on ${each.host ?? 'an unknown host'}`)
      .join(', ')}${group.members.length > 3 && ' and the others'}.
    This dialog notices it.
  </p>`;

const Undo = ({ group }) =>
  group.type === 'share'
    ? html`<p class="soft">
        A queue forgets which later jobs are finished, and delivers them again. This cannot be undone.
      </p>`
    : html`<p class="soft">To undo it: <code>ottla group seek ${shell(group.group)} --undo</code></p>`;

// `row` is the partition, or null for a whole topic.
export function Seek({ group, row, close, done }) {
  const topics = [...new Set(group.partitions.map((each) => each.topic))];
  const [topic, setTopic] = useState(row?.topic ?? topics[0] ?? '');
  const [to, setTo] = useState('start');
  const [ago, setAgo] = useState('1h');
  const [offset, setOffset] = useState(String(row?.committed ?? 0));
  const [changes, setChanges] = useState(null);

  const target = { time: `@-${ago}`, offset }[to] ?? to;
  const preview = async () => {
    const ofRow = row &&
      to !== 'time' && { [row.partition]: { start: 'earliest', end: 'latest' }[to] ?? Number(offset) };
    const found = await send('POST', path(group.group, true), { topic, to: ofRow || target });
    setChanges(found.changes.filter((each) => !row || each.partition === row.partition));
    return { warnings: found.warnings };
  };
  const apply = () =>
    send('POST', path(group.group, false), {
      topic,
      to: Object.fromEntries(changes.map((each) => [each.partition, each.after])),
    });
  const change = (set) => (event) => {
    set(event.target.value);
    setChanges(null);
  };
  const where = row
    ? `--to ${topic}:${row.partition}:${to === 'time' ? (changes?.[0]?.after ?? 'OFFSET') : target}`
    : `--topic ${topic} --to ${target}`;
  return html`<${Form}
    title=${`Reset offsets of ${group.group}${row ? ` in ${row.topic}-${row.partition}` : ''}`}
    close=${close}
    done=${done}
    action="Preview"
    repeatable
    run=${preview}
    others=${[{ action: 'Apply', run: apply, danger: true, stays: false, disabled: changes === null }]}
    command=${`ottla group seek ${shell(group.group)} ${where}`}
  >
    <${Members} group=${group} />
    ${
      !row &&
      html`<label>
        Topic<input value=${topic} onInput=${change(setTopic)} list="topics" required /><datalist id="topics">
          ${topics.map((each) => html`<option key=${each} value=${each} />`)}
        </datalist>
      </label>`
    }
    <label>
      Reset to<select value=${to} onChange=${change(setTo)}>
        <option value="start">earliest</option>
        <option value="end">latest: skip existing records</option>
        <option value="time">a time before now</option>
        ${row && html`<option value="offset">an offset</option>`}
      </select>
    </label>
    ${
      to === 'time' &&
      html`<label>Time before now, such as 30m, 2h or 1d<input value=${ago} onInput=${change(setAgo)} /></label>`
    }
    ${
      to === 'offset' &&
      html`<label>
        Offset of the next record to read<input
          value=${offset}
          onInput=${change(setOffset)}
          inputmode="numeric"
          pattern="[0-9]{1,15}"
          required
        />
      </label>`
    }
    ${
      changes &&
      html`<${Paged} rows=${changes} noun="partitions">
        ${(page) =>
          html`<table>
            <thead>
              <tr>
                <th class="number">Partition</th>
                <th class="number">Current offset</th>
                <th class="number">New offset</th>
              </tr>
            </thead>
            <tbody>
              ${page.map(
                (each) =>
                  html`<tr key=${each.partition}>
                    <td class="number">${each.partition}</td>
                    <td class="number">${each.before ?? 'none'}</td>
                    <td class="number">${each.after}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`}
      <//>`
    }
    <p class="soft">A later offset skips unread records, and an earlier one repeats records.</p>
    <${Undo} group=${group} />
  <//>`;
}

export const recordLink = (row, offset) =>
  `${link('topics', row.topic)}?partition=${row.partition}&from=${offset}&record=${row.partition}-${offset}`;

// Skips the record that was the first unread one in `row` when the dialog was opened, and never another one.
export function Skip({ group, row, close, done }) {
  const { first } = row.progress;
  const now = group.partitions.find((each) => each.topic === row.topic && each.partition === row.partition)?.progress
    .first;
  return html`<${Form}
    title=${`Skip one record of ${row.topic}-${row.partition}?`}
    action="Skip the record"
    danger
    disabled=${group.members.length > 0 || now !== first}
    close=${close}
    done=${done}
    run=${() => send('POST', path(group.group, false), { topic: row.topic, to: { [row.partition]: first + 1 } })}
    command=${`ottla group seek ${shell(group.group)} --to ${row.topic}:${row.partition}:${first + 1}`}
  >
    <${Members} group=${group} />
    <p class="wrap">
      ${group.group} will never get
      <a class="inline" href=${recordLink(row, first)} target="_blank">the record at offset ${first}</a>, and continues
      after it. Other partitions and other groups do not change.
    </p>
    <p class="soft">
      This is the first record after the last commit, so check it against the consumer's log. A consumer that commits
      now and then may fail on a later one. By default, librdkafka commits a record that its handler still works on: if
      it hangs, the cause is the record before, and a restart passes that without a skip.
    </p>
    ${now !== first && html`<p class="note bad" role="alert">The group is no longer at this record.</p>`}
    <${Undo} group=${group} />
  <//>`;
}

import { go, link } from './address.js';
import { send } from './api.js';
import { Form, linesOf, shell } from './form.js';
import { Filter, Sort, usePages } from './lists.js';
import { Action, Field } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded, Nothing, useRefusal } from './reads.js';
import { bytes, counted, figure, rate } from './text.js';

// The node reads the values, so that they mean the same as in a command.
function configsOf(text) {
  const configs = new Map();
  for (const line of linesOf(text)) {
    const [, name, value] = /^([^=\s]+)\s*=\s*(.*)$/.exec(line) ?? [];
    if (!name) throw new Error(`The setting "${line}" is not NAME=VALUE.`);
    if (configs.has(name)) throw new Error(`${name} is set twice.`);
    configs.set(name, value);
  }
  return Object.fromEntries(configs);
}

function NewTopic({ close, mayCreateAll }) {
  const [topic, setTopic] = useState('');
  const ofName = useRefusal('create', mayCreateAll || !topic ? 'topic' : `topic:${topic}`);
  const [partitions, setPartitions] = useState('');
  const [replicas, setReplicas] = useState('');
  const [settings, setSettings] = useState('');
  const numberOf = (text) => (text === '' ? null : Number(text));
  const run = () =>
    send('POST', 'v1/topics', {
      topic,
      partitions: numberOf(partitions),
      replicas: numberOf(replicas),
      configs: configsOf(settings),
    });
  const options = [
    partitions && `-p ${partitions}`,
    replicas && `-r ${replicas}`,
    ...linesOf(settings).map((line) => `-c ${shell(line.replace(/\s*=\s*/, '='))}`),
  ];
  return html`<${Form}
    title="New topic"
    action="Create"
    refusal=${(!mayCreateAll && ofName) || ''}
    close=${close}
    run=${run}
    leave=${() => go('topics', topic)}
    command=${['ottla topic create', shell(topic || 'NAME'), ...options.filter(Boolean)].join(' ')}
  >
    <${Field} name="Name" value=${topic} set=${setTopic} required />
    <${Field}
      name="Partitions (empty: the cluster's default)"
      value=${partitions}
      set=${setPartitions}
      type="number"
      min="1" />
    <${Field}
      name="Replicas (empty: the cluster's default)"
      value=${replicas}
      set=${setReplicas}
      type="number"
      min="1" />
    <label>
      Settings (one NAME=VALUE in each line)<textarea
        class="short"
        rows="4"
        value=${settings}
        onInput=${(event) => setSettings(event.target.value)}
        spellcheck=${false}
        placeholder=${'retention.ms=30d\nretention.bytes=1GiB'}
      /></label
  ><//>`;
}

export function Topics({ query, setQuery }) {
  const { match = '', sort = 'owner', internal = '' } = query;
  const [creating, setCreating] = useState(false);
  const ofCluster = useRefusal('create', 'cluster');
  const ofTopics = useRefusal('create', 'topic');
  const refusal = ofCluster === '' ? '' : ofTopics;
  const change = (more) => setQuery({ ...query, ...more });
  const poll = usePages(`v1/topics?match=${encodeURIComponent(match)}&sort=${sort}&internal=${internal === '1'}`);
  const by = [sort, (name) => change({ sort: name })];
  return html`<div class="head">
      <h1>Topics</h1>
      <a href=${link('trash')}>Trash </a
      ><${Action} refusal=${refusal} class="main" onClick=${() => setCreating(true)}>New topic<//>
    </div>
    <div class="tools">
      <${Filter} query=${query} setQuery=${setQuery} />
      <label>
        Internal topics<select value=${internal} onChange=${(event) => change({ internal: event.target.value })}>
          <option value="">hidden</option>
          <option value="1">shown</option>
        </select>
      </label>
    </div>
    <${Loaded} of=${poll}>
      ${({ topics, total, unanswered, has_all_groups: hasAllGroups }) =>
        total === 0
          ? html`<${Nothing} noun=${match ? 'matching topics' : 'topics'}
              ><p class="empty">${match ? 'No topic matches.' : 'No topics yet.'}</p><//
            >`
          : html`${unanswered.map(
                (each) =>
                  html`<p class="note" key=${each.node}>The figures of n${each.node} are unknown: ${each.problem}</p>`,
              )}
              <table>
                <thead>
                  <tr>
                    <${Sort} by=${by} name="topic">Name <//>
                    <${Sort} by=${by} name="owner" small>Owner <//>
                    <${Sort} by=${by} name="partitions" number small>Partitions <//>
                    <${Sort} by=${by} name="records" number small>Records<//>
                    <${Sort} by=${by} name="records_per_s" number>Records in <//>
                    <${Sort} by=${by} name="bytes" number small>Size, all replicas <//>
                    <${Sort} by=${by} name="lag" number>Lag<//>
                  </tr>
                </thead>
                <tbody>
                  ${topics.map(
                    (row) =>
                      html`<tr class="row" key=${row.topic}>
                        <td>
                          <a href=${link('topics', row.topic)}>${row.topic}</a>
                          ${row.owner && html`<span class="narrow soft">${row.owner}</span>`}
                          ${row.leaderless > 0 && html`<div class="bad">${row.leaderless} offline</div>`}
                          ${
                            row.leaderless === 0 &&
                            row.under_replicated > 0 &&
                            html`<div class="warn">${row.under_replicated} under-replicated</div>`
                          }
                        </td>
                        <td class="small">${row.owner && html`${row.owner} <span class="soft">${row.role}</span>`}</td>
                        <td class="number small">${row.partitions}</td>
                        <td class="number small">${figure(row, 'records')}</td>
                        <td class=${`number ${row.application ? 'soft' : ''}`}>${rate(row.records_per_s)}</td>
                        <td class="number small">${figure(row, 'bytes', bytes)}</td>
                        <td class="number">
                          ${
                            row.groups.length === 0 && hasAllGroups
                              ? html`<span class="soft">no group</span>`
                              : figure(row, 'lag')
                          }
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              <p class="soft">${counted(total, 'topic')} ${poll.buttons}</p>`}
    <//>
    ${creating && html`<${NewTopic} mayCreateAll=${ofCluster === ''} close=${() => setCreating(false)} />`}`;
}

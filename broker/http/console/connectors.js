// The connectors of the workers: what they copy, and whether they do.
import { connectorLink, go, link } from './address.js';
import { send } from './api.js';
import { Form, shell } from './form.js';
import { EventHistory } from './history.js';
import { Filter, Sort, usePages } from './lists.js';
import { Action } from './parts.js';
import { html, useEffect, useState } from './preact.js';
import { Dead, DeadLetters, Topics } from './programs.js';
import { GroupHeadline } from './readers.js';
import { Loaded, Nothing, useRead, useRefusal } from './reads.js';
import { figure, whole } from './text.js';

const TONES = { RUNNING: 'good', FAILED: 'bad', RESTARTING: 'warn', UNASSIGNED: 'warn' };
const SAMPLE = `[archive]
use = "files-sink"
topics = ["orders"]
directory = "archive"`;
const of = (group) => (group ? `group=${encodeURIComponent(group)}` : '');
const option = (group) => (group ? ` --group ${group}` : '');
const State = ({ state }) => html`<span class=${`state ${TONES[state] || 'soft'}`}>${state.toLowerCase()}</span>`;

function Begin() {
  return html`<div class="empty">
    <p>
      No connectors yet. They copy databases, files and other systems into topics, and topics into these. Save this as
      <code>shop.toml</code>:
    </p>
    <pre>${SAMPLE}</pre>
    <p>Then start a worker on any machine, and let it run the file:</p>
    <pre>${'ottla connect start\nottla connect apply shop.toml'}</pre>
  </div>`;
}

export function Connectors({ query, setQuery }) {
  const { match = '', sort = 'connector', group = '' } = query;
  const poll = usePages(
    `v1/connectors?limit=200&match=${encodeURIComponent(match)}&sort=${encodeURIComponent(sort)}&${of(group)}`,
  );
  const own =
    !group && poll.data?.groups.length && !poll.data.groups.includes('connect') && poll.data.total === 0
      ? poll.data.groups[0]
      : '';
  useEffect(() => {
    if (own) setQuery({ ...query, group: own });
  }, [own]);
  const by = [sort, (name) => setQuery({ ...query, sort: name })];
  return html`<h1>Connectors</h1>
    <${Loaded} of=${poll}>
      ${({ connectors, total, workers, groups }) =>
        total === 0 && !match && groups.length < 2
          ? html`<${Nothing} noun="connectors"><${Begin} /><//>`
          : html` <div class="tools">
                <${Filter} query=${query} setQuery=${setQuery} />
                ${
                  groups.length > 1 &&
                  html`<label>
                    Workers<select
                      value=${group || 'connect'}
                      onChange=${(event) => setQuery({ ...query, group: event.target.value })}
                    >
                      ${groups.map((each) => html`<option key=${each}>${each}</option>`)}
                    </select>
                  </label>`
                }
              </div>
              ${
                workers === 0 &&
                html`<p class="note">
                  No worker runs, so nothing is copied.
                  <span class="soft">Start one: <code>ottla connect start${option(group)}</code></span>
                </p>`
              }
              ${
                total === 0
                  ? html`<p class="empty">${match ? 'No connector matches.' : 'These workers have no connectors.'}</p>`
                  : html`<table class="words">
                        <thead>
                          <tr>
                            <${Sort} by=${by} name="connector">Connector<//>
                            <th class="small">Kind</th>
                            <${Sort} by=${by} name="state">State<//>
                            <th class="number small">Tasks</th>
                            <${Sort} by=${by} name="lag" number>Lag<//>
                            <th class="number small">Dead letters</th>
                          </tr>
                        </thead>
                        <tbody>
                          ${connectors.map(
                            (row) =>
                              html`<tr class="row" key=${row.connector}>
                                <td>
                                  <a href=${connectorLink(row.connector, group)}> ${row.connector} </a>${
                                    row.error &&
                                    row.state !== 'RUNNING' &&
                                    html`<div class="soft">${row.error.slice(0, 200)}</div>`
                                  }
                                </td>
                                <td class="soft small">${row.use}</td>
                                <td><${State} state=${row.state} /></td>
                                <td class="number small">${row.tasks}</td>
                                <td class="number">
                                  ${row.type === 'source' ? html`<span class="soft">source</span>` : figure(row, 'lag')}
                                </td>
                                <td class=${`number small ${row.dead_letters ? 'warn' : ''}`}>
                                  ${figure(row, 'dead_letters')}
                                </td>
                              </tr>`,
                          )}
                        </tbody>
                      </table>
                      <p class="soft">
                        ${total === 1 ? '1 connector' : `${whole(total)} connectors`},
                        ${workers === 1 ? '1 worker' : `${whole(workers)} workers`} ${poll.buttons}
                      </p>`
              }`}
    <//>`;
}

const CHANGES = {
  pause: ['Pause', 'It is paused until it is resumed. Its tasks stay assigned.'],
  resume: ['Resume', 'It continues where it stopped.'],
  stop: ['Stop', 'Its tasks stop, so that its offsets can be changed. Resume it later.'],
  restart: ['Restart', 'All its tasks restart, and continue where they stopped.'],
};

function Change({ name, verb, group, close, done }) {
  const [title, effect] = CHANGES[verb];
  return html`<${Form}
    title=${`${title} ${name}?`}
    action=${title}
    close=${close}
    done=${done}
    command=${`ottla connect ${verb} ${shell(name)}${option(group)}`}
    run=${() => send('POST', `v1/connectors/${encodeURIComponent(name)}/${verb}?${of(group)}`)}
  >
    <p>${effect}</p>
  <//>`;
}

function Positions({ name, group }) {
  const poll = usePages(`v1/connectors/${encodeURIComponent(name)}/offsets?limit=100&${of(group)}`, 10000);
  return html`<h2>Source offsets</h2>
    <${Loaded} of=${poll}>
      ${({ offsets, total }) =>
        total === 0
          ? html`<p class="soft none">Nothing yet.</p>`
          : html`<table class="words">
                <thead>
                  <tr>
                    <th>Source partition</th>
                    <th>Offset</th>
                  </tr>
                </thead>
                <tbody>
                  ${offsets.map(
                    (row) =>
                      html`<tr class="row" key=${row.unit}>
                        <td class="mono">${row.unit || 'all'}</td>
                        <td class="mono">${row.position}</td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${poll.footer('source partitions')}`}
    <//>`;
}

function Tasks({ tasks }) {
  return html`<h2>Tasks</h2>
    ${
      tasks.length === 0
        ? html`<p class="soft none">No task is running.</p>`
        : html`<table class="words">
            <thead>
              <tr>
                <th>Task</th>
                <th>State</th>
                <th>Worker</th>
              </tr>
            </thead>
            <tbody>
              ${tasks.map(
                (task) =>
                  html`<tr class="row" key=${task.task}>
                    <td class="mono">${task.task}</td>
                    <td>
                      <${State} state=${task.state} />
                      ${task.waiting && html`<div class="soft">waiting for ${task.waiting}</div>`}${
                        task.trace &&
                        html`<details>
                          <summary>
                            ${task.waiting?.includes(task.error) ? 'Traceback' : task.error.slice(0, 300)}
                          </summary>
                          <pre>${task.trace}</pre>
                        </details>`
                      }
                    </td>
                    <td class="mono">${task.worker || html`<span class="soft">unassigned</span>`}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`
    }`;
}

export function Connector({ name, query }) {
  const { group = '' } = query;
  const poll = useRead(`v1/connectors/${encodeURIComponent(name)}?${of(group)}`);
  const [verb, setVerb] = useState(null);
  const [workers, topics] = (group || 'connect').split('=');
  const refusal = useRefusal('write', `topic:${topics ? topics.split(',')[0] : `${workers}-configs`}`);
  const close = () => setVerb(null);
  const isIdle = ['PAUSED', 'STOPPED'].includes(poll.data?.state);
  const verbs = isIdle
    ? ['resume', 'stop'].slice(0, poll.data.state === 'PAUSED' ? 2 : 1)
    : ['pause', 'stop', 'restart'];
  return html`<div class="head">
      <h1>${name}</h1>
      ${
        poll.data &&
        verbs.map(
          (each) =>
            html`<${Action} refusal=${refusal} key=${each} onClick=${() => setVerb(each)}>${CHANGES[each][0]}<//>`,
        )
      }
      ${poll.data && html`<${Action} refusal=${refusal} class="danger" onClick=${() => setVerb('rm')}>Remove<//>`}
    </div>
    <${Loaded} of=${poll}>
      ${(found) =>
        html`${found.type === 'sink' && html`<${GroupHeadline} group=${`connect-${name}`} />`}
          <dl class="facts">
            <div>
              <dt>State</dt>
              <dd><${State} state=${found.state} /></dd>
            </div>
            <div>
              <dt>${found.type === 'sink' ? 'Sink' : 'Source'}</dt>
              <dd class="wrap">${found.use}</dd>
            </div>
            ${
              found.type === 'sink' &&
              html`<div>
                <dt>Lag</dt>
                <dd><a href=${link('groups', `connect-${name}`)}>${figure(found, 'lag')}</a></dd>
              </div>`
            }
            <${Dead} of=${found} topic=${`dlq.connect-${name}`} />
          </dl>
          <${DeadLetters} owner=${`v1/connectors/${encodeURIComponent(name)}`} count=${found.dead_letters} />
          <${Tasks} tasks=${found.tasks} />
          <${EventHistory} resource=${`connector:${group && group !== 'connect' ? `${group}/` : ''}${name}`} />
          <h2>${found.type === 'sink' ? 'Reads' : 'Writes'}</h2>
          <${Topics} names=${found.topics} none="No topic yet." />
          ${found.type === 'source' && html`<${Positions} name=${name} group=${group} />`}
          <h2>Settings</h2>
          <table class="words">
            <tbody>
              ${Object.entries(found.config).map(
                ([key, value]) =>
                  html`<tr class="row" key=${key}>
                    <td>${key}</td>
                    <td class="mono">${value}</td>
                  </tr>`,
              )}
            </tbody>
          </table>
          <p class="soft">
            To change them, edit the file and run: <code>ottla connect apply FILE${option(group)}</code>. To retry dead
            letters: <code>ottla connect dead ${name} --retry</code>
          </p>`}
    <//>
    ${
      verb === 'rm'
        ? html`<${Form}
            title=${`Remove ${name}?`}
            confirm=${name}
            action="Remove the connector"
            danger
            command=${`ottla connect rm ${shell(name)}${option(group)}`}
            close=${close}
            run=${() => send('DELETE', `v1/connectors/${encodeURIComponent(name)}?${of(group)}`)}
            leave=${() => go('connectors')}
          >
            <p>
              What it has written stays. A replication slot or MQTT session is dropped, and what waits there is lost. To
              keep it, stop the connector instead.
            </p>
          <//>`
        : verb && html`<${Change} name=${name} verb=${verb} group=${group} close=${close} done=${poll.refresh} />`
    }`;
}

// Streams applications: their workers and tasks, and what they read, keep and write.
import { link } from './address.js';
import { Filter, Sort, usePages } from './lists.js';
import { html } from './preact.js';
import { Dead, DeadLetters, Topics } from './programs.js';
import { GroupHeadline, moment } from './readers.js';
import { Loaded, Nothing, useRead } from './reads.js';
import { figure, whole } from './text.js';

const TONES = { running: 'good', loading: 'warn', stopped: 'soft', failed: 'bad' };
const SAMPLE = `from ottla.streams import App

app = App("words")
lines = app.stream("lines", value=str)
lines.flat_map(str.split).key_by(str.lower, key=str).count("counts").map(str).to("word-counts")`;

function Begin() {
  return html`<div class="empty">
    <p>
      No streams applications yet. They process the records of topics with Python functions. Save this as
      <code>words.py</code>:
    </p>
    <pre>${SAMPLE}</pre>
    <p>Then write a line into its topic, and start it:</p>
    <pre>${"echo 'To be or not to be' | ottla produce lines\nottla streams run words.py"}</pre>
  </div>`;
}

export function Applications({ query, setQuery }) {
  const { match = '', sort = 'application' } = query;
  const poll = usePages(`v1/streams?limit=200&match=${encodeURIComponent(match)}&sort=${encodeURIComponent(sort)}`);
  const by = [sort, (name) => setQuery({ ...query, sort: name })];
  return html`<h1>Streams</h1>
    <${Loaded} of=${poll}>
      ${({ applications, total }) =>
        total === 0 && !match
          ? html`<${Nothing} noun="applications"><${Begin} /><//>`
          : html` <div class="tools">
                <${Filter} query=${query} setQuery=${setQuery} />
              </div>
              ${
                total === 0
                  ? html`<p class="empty">No application matches.</p>`
                  : html`<table>
                        <thead>
                          <tr>
                            <${Sort} by=${by} name="application">Application <//>
                            <${Sort} by=${by} name="state">State <//>
                            <${Sort} by=${by} name="workers" number>Workers<//>
                            <th class="number small">Tasks</th>
                            <${Sort} by=${by} name="lag" number>Lag<//>
                            <th class="number small">Dead letters</th>
                          </tr>
                        </thead>
                        <tbody>
                          ${applications.map(
                            (row) =>
                              html`<tr class="row" key=${row.application}>
                                <td><a href=${link('streams', row.application)}>${row.application}</a></td>
                                <td class=${TONES[row.state]}>${row.state}</td>
                                <td class="number">${whole(row.workers)}</td>
                                <td class="number small">${whole(row.tasks)}</td>
                                <td class="number">${figure(row, 'lag')}</td>
                                <td class=${`number small ${row.dead_letters ? 'warn' : ''}`}>
                                  ${figure(row, 'dead_letters')}
                                </td>
                              </tr>`,
                          )}
                        </tbody>
                      </table>
                      ${poll.footer('applications')}`
              }`}
    <//>`;
}

export function Application({ name }) {
  const poll = useRead(`v1/streams/${encodeURIComponent(name)}`);
  return html`<h1>${name}</h1>
    <${GroupHeadline} group=${name} />
    <${Loaded} of=${poll}>
      ${(found) => {
        const { state, failure, lag, dead_letters: dead, late_records: late, workers, parts } = found;
        const tasks = workers.flatMap((worker) => worker.tasks.map((task) => ({ ...task, worker })));
        return html`${
            failure && html`<p class="note bad wrap">It failed at ${moment(failure.time_ms)}: ${failure.error}</p>`
          }
          <dl class="facts">
            <div>
              <dt>State</dt>
              <dd class=${TONES[state]}>${state}</dd>
            </div>
            <div>
              <dt>Workers</dt>
              <dd>${whole(workers.length)}</dd>
            </div>
            <div>
              <dt>Lag</dt>
              <dd>${lag === null ? 'unknown' : html`<a href=${link('groups', name)}>${figure(found, 'lag')}</a>`}</dd>
            </div>
            <${Dead} of=${found} topic=${`dlq.streams-${name}`} />
          </dl>
          ${late.map((row) => html`<p class="warn" key=${row.step}>The step ${row.text}</p>`)}
          <${DeadLetters} owner=${`v1/streams/${encodeURIComponent(name)}`} count=${dead} />
          <h2>Topology</h2>
          <table class="words">
            <thead>
              <tr>
                <th>Source topics</th>
                <th>State stores</th>
                <th>Sink topics</th>
              </tr>
            </thead>
            <tbody>
              ${parts.map(
                (part) =>
                  html`<tr class="row" key=${part.reads.join()}>
                    <td><${Topics} names=${part.reads} /></td>
                    <td>${part.stores.join(', ') || html`<span class="soft">–</span>`}</td>
                    <td><${Topics} names=${part.writes} /></td>
                  </tr>`,
              )}
            </tbody>
          </table>
          <h2>Tasks</h2>
          ${
            tasks.length === 0
              ? html`<p class="soft none">
                  No worker runs. Start one with the program's file: <code>ottla streams run FILE</code>
                </p>`
              : html`<table class="words">
                  <thead>
                    <tr>
                      <th>Partition</th>
                      <th>State</th>
                      <th>Worker</th>
                      <th class="number">Lag</th>
                    </tr>
                  </thead>
                  <tbody>
                    ${tasks.map(
                      (task) =>
                        html`<tr class="row" key=${`${task.worker.worker} ${task.topic} ${task.partition}`}>
                          <td>${task.topic}-${task.partition}</td>
                          <td class=${TONES[task.state] || 'soft'}>${task.state}</td>
                          <td class="mono" title=${task.worker.worker}>
                            ${task.worker.host} <span class="soft small">${task.worker.address}</span>
                          </td>
                          <td class="number">${whole(task.lag)}</td>
                        </tr>`,
                    )}
                  </tbody>
                </table>`
          }
          <p class="soft">
            To see and retry dead letters: <code>ottla streams dead FILE</code>. To delete its stores and rebuild them
            from what the inputs still have, stop it and run: <code>ottla streams reset FILE</code>
          </p>`;
      }}
    <//>`;
}

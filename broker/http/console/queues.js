import { Action, Command, Dialog, Loaded, Paged, Problem, html, link, usePoll, useRefusal, useState } from './parts.js';
import { send } from './api.js';
import { DeadLetters } from './programs.js';
import { atLeast, moment, span } from './readers.js';
import { duration, whole } from './text.js';

function DeadCount({ data }) {
  let shown = 'none';
  if (!data) shown = '–';
  else if (data.topic === null) shown = 'not kept';
  else if (data.count)
    shown = html`<a href=${link('topics', data.topic)}>${data.exact ? '' : 'up to '}${whole(data.count)}</a>`;
  return html`<div>
    <dt>Dead letters</dt>
    <dd class=${data?.count ? 'warn' : ''}>${shown}</dd>
  </div>`;
}

function Retry({ path, topic, group, only, close, done }) {
  const [error, setError] = useState(null);
  const [result, setResult] = useState(null);
  const [busy, setBusy] = useState(false);
  const run = async (event) => {
    event.preventDefault();
    setBusy(true);
    try {
      setResult(
        await send('POST', `${path}/dead-letters/retry${only === null ? '' : `?key=${encodeURIComponent(only)}`}`),
      );
      setError(null);
      done();
    } catch (failed) {
      setError(failed);
    }
    setBusy(false);
  };
  return html`<${Dialog} title=${`Retry the dead jobs of ${topic}?`} close=${close}>
    <form onSubmit=${run}>
      <${Problem} error=${error} />
      <p>
        The workers of ${group} get ${only === null ? 'them' : html`those with the key <code>${only}</code>`} again,
        with all their attempts.
      </p>
      ${
        result &&
        html`<p role="status">
            Retried:
            ${whole(result.retried)}.${
              result.not_dead > 0 && ` Retried before: ${whole(result.not_dead)}.`
            }${result.more && ' There are more.'}
          </p>
          ${
            result.deleted > 0 &&
            html`<p class="note bad">Deleted from ${topic}, and so not retried: ${whole(result.deleted)}.</p>`
          }
          ${Object.entries(result.failed).map(
            ([name, count]) => html`<p class="note bad" key=${name}>Refused with ${name}: ${whole(count)}.</p>`,
          )}`
      }
      <${Command}>
        ottla queue dead ${topic} -g ${group}${only === null ? '' : ` --key '${only.replaceAll("'", "'\\''")}'`} --retry
      <//>
      <menu>
        <button type="button" onClick=${close}>${result ? 'Close' : 'Cancel'}</button>${
          (!result || result.more) && html`<button class="main" disabled=${busy}>Retry</button>`
        }
      </menu>
    </form>
  <//>`;
}

const REASONS = {
  ordered: 'its earlier job',
  paused: 'an operator: it is paused',
  concurrency: 'its limit of running jobs',
  rate: 'its rate',
  retries: 'its retries',
};

const reasonOf = (key) =>
  key.reason === 'postponed'
    ? `the end of its postponement, ${moment(key.postponed_ms)}`
    : (REASONS[key.reason] ?? 'its turn');

// A long or binary key is not shown as it is stored, so the page cannot name it in a request.
const isWhole = (key) => new TextEncoder().encode(key).length < 100 && !key.includes('\\x');

function Keys({ keys, dead, refusal, retry }) {
  const deadOf = (key) => (Object.hasOwn(dead, key) ? dead[key] : 0);
  return html`<table>
    <thead>
      <tr>
        <th>Key</th>
        <th class="number">Waiting</th>
        <th class="number">In progress</th>
        <th class="number">Oldest job</th>
        <th>Waits for</th>
        <th class="number">Dead letters</th>
      </tr>
    </thead>
    <tbody>
      ${keys.map(
        (each) =>
          html`<tr key=${`${each.partition}-${each.offset}-${each.key}`}>
            <td class="mono wrap">${each.key}</td>
            <td class="number">${whole(each.waiting)}</td>
            <td class="number">${whole(each.running)}</td>
            <td class="number">${each.oldest_s === null ? '–' : span(each.oldest_s)}</td>
            <td>${reasonOf(each)}</td>
            <td class="number">
              ${dead ? whole(deadOf(each.key)) : '–'}${
                dead &&
                deadOf(each.key) > 0 &&
                isWhole(each.key) &&
                html` <${Action} refusal=${refusal} onClick=${() => retry(each.key)}>Retry this key<//>`
              }
            </td>
          </tr>`,
      )}
    </tbody>
  </table>`;
}

// The jobs of one topic for a group of workers.
export function Jobs({ topic, group }) {
  const path = `v1/queues/${encodeURIComponent(topic)}/groups/${encodeURIComponent(group)}`;
  const poll = usePoll(path);
  const dead = usePoll(`${path}/dead-letters`);
  const refusal = useRefusal('read', `group:${group}`);
  const [retrying, setRetrying] = useState(null);
  return html`<h2>Jobs in <a class="inline" href=${link('topics', topic)}>${topic}</a></h2>
    <${Loaded} of=${poll}>
      ${(queue) =>
        html`<dl class="facts">
            <div>
              <dt>Workers</dt>
              <dd>${queue.workers ? whole(queue.workers.length) : 'unknown'}</dd>
            </div>
            <div>
              <dt>Waiting</dt>
              <dd>${atLeast(queue.waiting, !queue.unknown)}</dd>
            </div>
            <div>
              <dt>In progress</dt>
              <dd>${atLeast(queue.held, !queue.unknown)}</dd>
            </div>
            <div>
              <dt>Delayed</dt>
              <dd>${atLeast(queue.delayed, !queue.unknown)}</dd>
            </div>
            <${DeadCount} data=${dead.data} />
            <div>
              <dt>Oldest job</dt>
              <dd>
                ${queue.oldest_s === null && !queue.unknown ? '–' : atLeast(queue.oldest_s, !queue.unknown, span)}
              </dd>
            </div>
          </dl>
          ${
            queue.jobs.length > 0 &&
            html`<${Paged} rows=${queue.jobs} noun="jobs in progress">
              ${(page) =>
                html`<table>
                  <thead>
                    <tr>
                      <th>Job</th>
                      <th class="number">Attempt</th>
                      <th class="number">Lock expires in</th>
                      <th>Worker</th>
                    </tr>
                  </thead>
                  <tbody>
                    ${page.map(
                      (job) =>
                        html`<tr class="row" key=${`${job.partition}-${job.offset}`}>
                          <td class="mono">${job.partition}-${job.offset}</td>
                          <td class="number">${job.attempt}</td>
                          <td class="number">${duration(job.lock_s)}</td>
                          <td class="mono wrap">${job.worker ?? html`<span class="soft">unknown</span>`}</td>
                        </tr>`,
                    )}
                  </tbody>
                </table>`}
            <//>`
          }
          ${
            queue.keys.length > 0 &&
            html`<${Keys}
              keys=${queue.keys}
              dead=${dead.data?.keys}
              refusal=${refusal}
              retry=${(only) => setRetrying({ only })}
            />`
          }
          <p class="soft">
            To pause and resume delivery: <code>ottla queue pause ${topic} -g ${group}</code>,
            <code>ottla queue resume</code>. For one key, add <code>--key KEY</code>.
          </p>
          <${DeadLetters} owner=${path} count=${dead.data?.count} />
          ${
            dead.data?.count > 0 &&
            html`<p><${Action} refusal=${refusal} onClick=${() => setRetrying({ only: null })}>Retry dead jobs<//></p>`
          }`}
    <//>
    ${
      retrying &&
      html`<${Retry}
        path=${path}
        topic=${topic}
        group=${group}
        only=${retrying.only}
        close=${() => setRetrying(null)}
        done=${dead.refresh}
      />`
    }`;
}

import { link } from './address.js';
import { send } from './api.js';
import { Form, shell } from './form.js';
import { Paged } from './lists.js';
import { Action, Stat } from './parts.js';
import { html, useState } from './preact.js';
import { Dead, DeadLetters, originOf } from './programs.js';
import { moment, span } from './readers.js';
import { Loaded, useRead, useRefusal } from './reads.js';
import { atLeast, counted, duration, figure, whole } from './text.js';

const Retried = ({ topic, result }) =>
  html`<p>
      Retried: ${whole(result.retried)}. ${result.not_dead > 0 && `Retried before: ${whole(result.not_dead)}.`}
      ${result.more && 'There are more.'}
    </p>
    ${
      result.deleted > 0 &&
      html`<p class="note bad">Deleted from ${topic}, and so not retried: ${whole(result.deleted)}.</p>`
    }
    ${Object.entries(result.failed).map(
      ([name, count]) => html`<p class="note bad" key=${name}>Refused with ${name}: ${whole(count)}.</p>`,
    )}`;

// Retries the dead letters in `rows`, those of the key `only`, or else all.
function Retry({ path, topic, group, only, rows, close, done }) {
  const [hasMore, setHasMore] = useState(false);
  const run = async () => {
    const result = await (rows
      ? send('POST', `${path}/dead-letters/records/retry`, {
          jobs: rows.map(({ partition, offset }) => ({ partition, offset })),
        })
      : send('POST', `${path}/dead-letters/retry${only === undefined ? '' : `?key=${encodeURIComponent(only)}`}`));
    setHasMore(result.more);
    return result;
  };
  const command =
    !rows && `ottla queue dead ${topic} -g ${shell(group)}${only === undefined ? '' : ` --key ${shell(only)}`} --retry`;
  const which = rows
    ? rows.map(originOf).join(', ')
    : only === undefined
      ? 'them'
      : html`those with the key <code>${only}</code>`;
  return html`<${Form}
    title=${`Retry ${rows ? counted(rows.length, 'dead job') : 'the dead jobs'} of ${topic}?`}
    action="Retry"
    again=${hasMore && 'Retry more'}
    stays
    close=${close}
    done=${done}
    run=${run}
    command=${command}
    result=${(result) => html`<${Retried} topic=${topic} result=${result} />`}
  >
    <p class="wrap">The workers of ${group} get ${which} again, with all their attempts.</p>
  <//>`;
}

const PAUSES = {
  pause: ['Pause', 'Its workers get no more jobs until it is resumed. They finish those that they have.'],
  resume: ['Resume', 'Its workers get jobs again. A key that is paused by itself stays paused.'],
};

function Pause({ path, topic, group, verb, close, done }) {
  const [title, effect] = PAUSES[verb];
  return html`<${Form}
    title=${`${title} ${topic} for ${group}?`}
    action=${title}
    close=${close}
    done=${done}
    command=${`ottla queue ${verb} ${topic} -g ${shell(group)}`}
    run=${() => send('POST', `${path}/${verb}`)}
  >
    <p>${effect}</p>
  <//>`;
}

// The rows that the user has chosen.
function useChoice() {
  const [rows, setRows] = useState([]);
  const has = (row) => rows.some((each) => originOf(each) === originOf(row));
  const toggle = (row) => setRows(has(row) ? rows.filter((each) => originOf(each) !== originOf(row)) : [...rows, row]);
  return { rows, has, toggle, clear: () => setRows([]) };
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

const RunningJobs = ({ jobs }) =>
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
      ${jobs.map(
        (job) =>
          html`<tr class="row" key=${`${job.partition}-${job.offset}`}>
            <td class="mono">${job.partition}-${job.offset}</td>
            <td class="number">${job.attempt}</td>
            <td class="number">${duration(job.lock_s)}</td>
            <td class="mono wrap">${job.worker ?? html`<span class="soft">unknown</span>`}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;

function Facts({ queue, dead }) {
  return html`<dl class="facts six">
    <${Stat} name="Workers" value=${whole(queue.workers?.length)} />
    <${Stat} name="Waiting" value=${figure(queue, 'waiting')} />
    <${Stat} name="In progress" value=${figure(queue, 'held')} />
    <${Stat} name="Delayed" value=${figure(queue, 'delayed')} />
    ${
      dead.current
        ? html`<${Dead} of=${dead.current} name="count" topic=${dead.current.topic} />`
        : html`<${Stat} name="Dead letters" value=${dead.error ? 'unknown' : '–'} />`
    }
    <${Stat}
      name="Oldest job"
      value=${queue.oldest_s === null && !queue.unknown ? '–' : atLeast(queue.oldest_s, !queue.unknown, span)}
    />
  </dl>`;
}

// The jobs of one topic for a group of workers.
export function Jobs({ topic, group }) {
  const path = `v1/queues/${encodeURIComponent(topic)}/groups/${encodeURIComponent(group)}`;
  const read = useRead(path);
  const dead = useRead(`${path}/dead-letters`);
  const ofRetry = useRefusal('read', `group:${group}`);
  const ofPause = useRefusal('alter-configs', `group:${group}`);
  const choice = useChoice();
  const [dialog, setDialog] = useState(null);
  const shared = { path, topic, group, close: () => setDialog(null) };
  const verb = read.data?.paused ? 'resume' : 'pause';
  const retried = () => {
    choice.clear();
    dead.refresh();
  };
  return html`<div class="head section">
      <h2>
        Jobs in
        <a class="inline" href=${link('topics', topic)}>${topic}</a>
        ${read.current?.paused && html`<span class="warn">paused</span>`}
      </h2>
      ${
        read.data &&
        html`<${Action}
          refusal=${ofPause}
          aria-label=${`${PAUSES[verb][0]} ${topic}`}
          onClick=${() => setDialog({ verb })}
        >
          ${PAUSES[verb][0]}
        <//>`
      }
      ${
        dead.data?.count > 0 &&
        html`<${Action}
            refusal=${ofRetry}
            disabled=${choice.rows.length === 0}
            onClick=${() => setDialog({ rows: choice.rows })}
          >
            Retry chosen
          <//>
          <${Action} refusal=${ofRetry} onClick=${() => setDialog({})}>Retry all dead jobs<//>`
      }
    </div>
    <${Loaded} of=${read}>
      ${(queue) =>
        html`<${Facts} queue=${queue} dead=${dead} />
          <${DeadLetters} owner=${path} count=${dead.data?.count} newest=${dead.data?.newest_ms} choice=${choice} />
          ${
            queue.jobs.length > 0 &&
            html`<${Paged} rows=${queue.jobs} noun="jobs in progress">
              ${(page) => html`<${RunningJobs} jobs=${page} />`}
            <//>`
          }
          ${
            queue.keys.length > 0 &&
            html`<${Keys}
                keys=${queue.keys}
                dead=${dead.current?.keys}
                refusal=${ofRetry}
                retry=${(only) => setDialog({ only })}
              />
              <p class="soft">
                To pause one key: <code>ottla queue pause ${topic} -g ${shell(group)} --key KEY</code>
              </p>`
          }`}
    <//>
    ${
      dialog &&
      (dialog.verb
        ? html`<${Pause} ...${shared} ...${dialog} done=${read.refresh} />`
        : html`<${Retry} ...${shared} ...${dialog} done=${retried} />`)
    }`;
}

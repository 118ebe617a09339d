import { Loaded, Paged, html, link, usePoll } from './parts.js';
import { duration, whole } from './text.js';

function DeadLetters({ queue }) {
  const { data } = usePoll(`${queue}/dead-letters`);
  let shown = 'none';
  if (!data) shown = '–';
  else if (data.topic === null) shown = 'not kept';
  else if (data.count) shown = html`<a href=${link('topics', data.topic)}>${data.exact ? '' : 'up to '}${whole(data.count)}</a>`;
  return html`<div><dt>Dead letters</dt><dd class=${data?.count ? 'warn' : ''}>${shown}</dd></div>`;
}

// The jobs of one topic for a group of workers.
export function Jobs({ topic, group }) {
  const path = `v1/queues/${encodeURIComponent(topic)}/groups/${encodeURIComponent(group)}`;
  const poll = usePoll(path);
  return html`<h2>Jobs in <a href=${link('topics', topic)}>${topic}</a></h2><${Loaded} of=${poll}>${(queue) => html`<dl class="facts">
      <div><dt>Waiting</dt><dd>${whole(queue.waiting)}</dd></div><div><dt>In progress</dt><dd>${whole(queue.held)}</dd></div>
      <div><dt>Delayed</dt><dd>${whole(queue.delayed)}</dd></div><${DeadLetters} queue=${path} />
      <div><dt>Oldest job</dt><dd>${queue.oldest_s === null ? '–' : duration(queue.oldest_s)}</dd></div></dl>
    ${queue.jobs.length > 0 && html`<${Paged} rows=${queue.jobs} noun="jobs in progress">${(page) => html`<table><thead><tr><th>Job</th><th class="number">Attempt</th><th class="number">Lock expires in</th><th>Worker</th></tr></thead>
      <tbody>${page.map((job) => html`<tr class="row" key=${`${job.partition}-${job.offset}`}><td class="mono">${job.partition}-${job.offset}</td>
        <td class="number">${job.attempt}</td><td class="number">${duration(job.lock_s)}</td><td class="mono wrap">${job.worker ?? html`<span class="soft">by HTTP</span>`}</td></tr>`)}</tbody></table>`}<//>`}
    ${queue.keys.length > 0 && html`<table><thead><tr><th>Blocking key</th><th>Its first job</th><th class="number">Jobs behind it</th></tr></thead>
      <tbody>${queue.keys.map((each) => html`<tr key=${`${each.partition}-${each.offset}`}><td class="mono wrap">${each.key}</td>
        <td class="mono">${each.partition}-${each.offset}</td><td class="number">${whole(each.blocked)}</td></tr>`)}</tbody></table>`}
    <p class="soft">To pause and resume delivery: <code>ottla queue pause ${topic} -g ${group}</code>, <code>ottla queue resume</code></p>
    <p class="soft">To list dead letters: <code>ottla queue dead ${topic} -g ${group}</code>. Add <code>--retry</code> to retry them.</p>`}<//>`;
}

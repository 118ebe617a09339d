import { Stat, Loaded, html, link, useMetrics, usePoll } from './parts.js';
import { UrgentGroups, atLeast } from './readers.js';
import { byteRate, bytes, countRate, counted, fraction, rate, whole } from './text.js';

const PROBLEMS_SHOWN = 5;

function Busiest() {
  const busy = usePoll('v1/topics?sort=-records_per_s&limit=100');
  return html`<h2>Busiest topics</h2>
    <${Loaded} of=${busy}>${({ topics }) => topics.length === 0
      ? html`<p class="empty">No topics yet. Create one: <code>curl -d '{"topic": "orders"}' -H 'content-type: application/json' ${location.origin}/v1/topics</code></p>`
      : html`<table><tbody>${topics.filter((row) => !row.application).slice(0, 5).map((row) => html`<tr class="row" key=${row.topic}>
          <td><a href=${link('topics', row.topic)}>${row.topic}</a></td>
          <td class="number">${rate(row.records_per_s, counted)}</td><td class="number small">${rate(row.bytes_per_s, bytes)}</td></tr>`)}</tbody></table>`}<//>
    <h2>Lagging groups</h2><${UrgentGroups} />`;
}

const last = (series) => series?.at(-1)?.value ?? null;
// Nodes measure the lag only on request, so its history is a step or two behind the figure.
const endingWith = (series, value) => series.map((point, index) => (index === series.length - 1 ? { ...point, value } : point));
const milliseconds = (number) => `${fraction(number)} ms`;
const percent = (share) => `${whole(100 * share)} %`;

export function Overview() {
  const poll = usePoll('v1/cluster');
  const before = useMetrics();
  return html`<h1>Overview</h1><${Loaded} of=${poll}>${(cluster) => {
    const nodes = cluster.nodes.filter((node) => !node.replaced_by);
    const moving = (cluster.balance?.moves ?? []).filter((each) => each.moving > 0);
    const running = nodes.filter((node) => node.state !== 'silent').length;
    const { leader, term } = cluster.quorum;
    const slow = last(before.produce_p99_ms);
    return html`${cluster.problems.slice(0, PROBLEMS_SHOWN).map((each) => html`<p class="note" key=${each.about + each.code}>${each.text} <span class="soft">${each.hint}</span></p>`)}
      ${cluster.problem_count > PROBLEMS_SHOWN && html`<p class="note">${counted(cluster.problem_count - PROBLEMS_SHOWN, 'more problem')}. <span class="soft">To examine all: <code>ottla doctor</code></span></p>`}
      ${moving.map((each) => html`<p class="soft" key=${each.reason}><a href=${link('nodes')}>Moving ${whole(each.moving)} ${each.moving === 1 ? 'partition' : 'partitions'}</a>: ${each.text}.</p>`)}
      <dl class="facts">
        <${Stat} name="Bytes in" value=${rate(cluster.bytes_in_per_s ?? last(before.bytes_in), bytes)} series=${before.bytes_in || []} show=${byteRate} />
        <${Stat} name="Bytes out" value=${rate(cluster.bytes_out_per_s ?? last(before.bytes_out), bytes)} series=${before.bytes_out || []} show=${byteRate} />
        <${Stat} name="Records in" value=${rate(cluster.records_per_s ?? last(before.records_in))} series=${before.records_in || []} show=${countRate} />
        <${Stat} name="Consumer lag" value=${atLeast(cluster.lag, cluster.has_all_lag)} series=${endingWith(before.lag || [], cluster.lag)} />
        <${Stat} name="Requests" value=${rate(last(before.requests))} series=${before.requests || []} show=${countRate} />
        <${Stat} name="Produce p99" value=${slow === null ? '–' : milliseconds(slow)} series=${before.produce_p99_ms || []} show=${milliseconds} />
        <${Stat} name="CPU" value=${last(before.cpu) === null ? '–' : percent(last(before.cpu))} series=${before.cpu || []} show=${percent} least=${0.1} />
        <${Stat} name="Under-replicated partitions" value=${whole(cluster.partitions.under_replicated)} series=${before.under_replicated || []} tone=${cluster.partitions.under_replicated ? 'warn' : ''} />
        <${Stat} name="Nodes" value=${`${running} of ${nodes.length}`} tone=${running < nodes.length ? 'bad' : ''} />
        <${Stat} name="Partitions" value=${whole(cluster.partitions.total)} />
        <${Stat} name="Quorum" value=${leader === null ? 'no leader' : `n${leader}, term ${term}`} tone=${leader === null ? 'bad' : ''} />
        <${Stat} name="Version" value=${cluster.version ?? 'unknown'} />
      </dl>`;
  }}<//><${Busiest} />`;
}

import { link } from './address.js';
import { History, useRange } from './history.js';
import { Stat } from './parts.js';
import { html } from './preact.js';
import { Problems } from './problems.js';
import { UrgentGroups } from './readers.js';
import { Loaded, Nothing, useRead } from './reads.js';
import { bytes, counted, figure, rate, whole } from './text.js';

const CHARTS = [
  'bytes_in',
  'bytes_out',
  'records_in',
  'lag',
  'behind_s',
  'requests',
  'produce_p99_ms',
  'cpu',
  'disk_used',
  'under_replicated',
  'offline',
];
const TITLES = {
  behind_s: 'Time behind, slowest group',
  cpu: 'CPU, busiest node',
  disk_used: 'Disk used, fullest node',
};

// Only the charts and events follow a past range.
const Present = ({ title }) => html`<h2>${title}${useRange().until === null ? '' : ' now'}</h2>`;

function Busiest() {
  const busy = useRead('v1/topics?sort=-records_per_s&limit=100');
  return html`<${Present} title="Busiest topics" />
    <${Loaded} of=${busy}>
      ${({ topics }) =>
        topics.length === 0
          ? html`<${Nothing} noun="topics"
              ><p class="empty">
                No topics yet. Create one:
                <code>
                  curl -d '{"topic": "orders"}' -H 'content-type: application/json' ${location.origin}/v1/topics
                </code>
              </p><//
            >`
          : html`<table>
              <tbody>
                ${topics
                  .filter((row) => !row.application)
                  .slice(0, 5)
                  .map(
                    (row) =>
                      html`<tr class="row" key=${row.topic}>
                        <td><a href=${link('topics', row.topic)}>${row.topic}</a></td>
                        <td class="number">${rate(row.records_per_s, counted)}</td>
                        <td class="number small">${rate(row.bytes_per_s, bytes)}</td>
                      </tr>`,
                  )}
              </tbody>
            </table>`}
    <//>`;
}

export function Overview() {
  const poll = useRead('v1/cluster');
  return html`<h1>Overview</h1>
    <${Loaded} of=${poll}>
      ${(cluster) => {
        const nodes = cluster.nodes.filter((node) => !node.replaced_by);
        const moving = (cluster.balance?.moves ?? []).filter((each) => each.moving > 0);
        const running = nodes.filter((node) => node.state !== 'silent').length;
        const { leader, term } = cluster.quorum;
        const { under_replicated, leaderless } = cluster.partitions;
        const now = {
          bytes_in: cluster.bytes_in_per_s,
          bytes_out: cluster.bytes_out_per_s,
          records_in: cluster.records_per_s,
          lag: figure(cluster, 'lag'),
          under_replicated: whole(under_replicated),
          offline: whole(leaderless),
        };
        return html`<${Problems} of=${cluster} />
          ${moving.map(
            (each) =>
              html`<p class="soft" key=${each.reason}>
                <a href=${link('nodes')}>
                  Moving ${whole(each.moving)} ${each.moving === 1 ? 'partition' : 'partitions'} </a
                >: ${each.text}.
              </p>`,
          )}
          <dl class="facts">
            <${Stat}
              name="Nodes"
              value=${`${running} of ${nodes.length}`}
              tone=${running < nodes.length ? 'bad' : ''}
            />
            <${Stat} name="Partitions" value=${whole(cluster.partitions.total)} />
            <${Stat}
              name="Quorum"
              value=${leader === null ? 'no leader' : `n${leader}, term ${term}`}
              tone=${leader === null ? 'bad' : ''}
            />
            <${Stat} name="Version" value=${cluster.version ?? 'unknown'} />
          </dl>
          <section class="urgent"><${Present} title="Lagging groups" /> <${UrgentGroups} /></section>
          <${History}
            names=${CHARTS}
            titles=${TITLES}
            now=${now}
            tones=${{ under_replicated: under_replicated ? 'warn' : '', offline: leaderless ? 'bad' : '' }}
          />`;
      }}
    <//>
    <${Busiest} />`;
}

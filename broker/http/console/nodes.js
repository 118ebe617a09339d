import { link } from './address.js';
import { send } from './api.js';
import { Form } from './form.js';
import { NodeHistory } from './history.js';
import { Paged } from './lists.js';
import { Action } from './parts.js';
import { html, useState } from './preact.js';
import { Finding } from './problems.js';
import { Loaded, useRead, useRefusal } from './reads.js';
import { bytes, countRate, duration, whole } from './text.js';
import { FrequentKeys, KeysButton, Missing, rateOf } from './traffic.js';

const DRAIN_EFFECT =
  'Other nodes take over the partitions that it leads, if they have a replica in sync. ' +
  'It keeps its replicas: they are not rebuilt automatically, even if it is lost.';

function stateOf(node) {
  if (node.replaced_by) return `replaced by n${node.replaced_by}`;
  const ready = node.degraded ? 'degraded' : node.settled ? 'ready' : 'not settled';
  const state = node.state === 'ready' ? ready : node.state;
  if (!node.drained) return state;
  return state === 'ready' ? 'drained' : `${state}, drained`;
}

function Drain({ node, close, done }) {
  const [verb, action] = node.drained ? ['undrain', 'Undrain'] : ['drain', 'Drain'];
  return html`<${Form}
    title=${`${action} n${node.node}?`}
    action=${action}
    close=${close}
    done=${done}
    command=${`ottla node ${verb} ${node.node}`}
    run=${() => send('POST', `v1/nodes/${node.node}/${verb}`)}
  >
    <p>${node.drained ? 'It leads partitions again.' : DRAIN_EFFECT}</p>
  <//>`;
}

const MODES = {
  off: 'replicas move only on request, but internal topics with a single replica get three.',
  repair: 'the replicas of lost nodes are rebuilt.',
  balance: 'the replicas of lost nodes are rebuilt, and nodes and disks are evened out.',
};

function Balance({ balance, problems }) {
  const blocked = problems.filter(
    (each) => each.code === 'OTTLA-BALANCE-BLOCKED' && each.facts.reason !== balance.paused?.about,
  );
  return html`<h2>Automatic moves</h2>
    <p class="soft">
      <code>auto.balance=${balance.mode}</code>:
      ${MODES[balance.mode]}${
        balance.mode === 'off' && html` To turn them on: <code>ottla config set auto.balance=balance</code>`
      }
    </p>
    ${[balance.paused, ...blocked].filter(Boolean).map((each) => html`<${Finding} of=${each} />`)}
    ${
      balance.moves.length === 0
        ? html`<p class="soft none">No automatic move is running or planned.</p>`
        : html`<table>
            <thead>
              <tr>
                <th>Reason</th>
                <th class="number">Moving</th>
                <th class="number">Waiting</th>
              </tr>
            </thead>
            <tbody>
              ${balance.moves.map(
                (each) =>
                  html`<tr class="row" key=${each.reason}>
                    <td>${each.reason} <span class="soft small">${each.text}</span></td>
                    <td class="number">${whole(each.moving)}</td>
                    <td class="number">${whole(each.waiting)}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`
    }
    ${balance.has_more && html`<p class="soft">More moves will be planned.</p>`}`;
}

const HOT_RATIO = 2;
const HOT_BYTES_PER_S = 10000;
const HOT_CPU_PERCENT = 80;
const load = (row) => row.bytes_in_per_s + row.bytes_out_per_s;
const percent = (value) => rateOf(value, (known) => (known === undefined ? '–' : `${Math.round(known)} %`));

// A node is hot if its event loop is nearly always busy, or if it serves much more than the average of the others.
function isHot(row, all) {
  if (row.cpu_percent >= HOT_CPU_PERCENT) return true;
  const others = all.filter((each) => each !== row && each.bytes_in_per_s !== null);
  return (
    others.length > 0 &&
    load(row) >=
      Math.max(HOT_BYTES_PER_S, (HOT_RATIO * others.reduce((sum, each) => sum + load(each), 0)) / others.length)
  );
}

function Busiest({ report, withNode }) {
  const [keysOf, setKeysOf] = useState(null);
  const active = report.nodes.reduce((sum, each) => sum + each.active_partitions, 0);
  const totals = Object.fromEntries(report.nodes.map((each) => [each.node, load(each)]));
  return html`<h2>Busiest partitions</h2>
    ${
      report.partitions.length === 0
        ? html`<p class="soft none">
            ${
              report.unanswered.length > 0
                ? 'None is known.'
                : `No client has written or read in the last ${report.window_s} s.`
            }
          </p>`
        : html`<${Paged} rows=${report.partitions} size=${10} noun="partitions">
            ${(page) =>
              html`<table class="words" aria-label="Busiest partitions">
                <thead>
                  <tr>
                    <th>Partition</th>
                    ${withNode && html`<th class="small">Node</th>`}
                    <th class="number small">Share of its node</th>
                    <th class="number small">Records in</th>
                    <th class="number">Bytes in</th>
                    <th class="number">Bytes out</th>
                    <td></td>
                  </tr>
                </thead>
                <tbody>
                  ${page.map(
                    (row) =>
                      html`<tr class="row" key=${`${row.node} ${row.topic} ${row.partition}`}>
                        <td><a href=${link('topics', row.topic, 'clients')}>${row.topic}-${row.partition}</a></td>
                        ${withNode && html`<td class="small"><a href=${link('nodes', row.node)}>n${row.node}</a></td>`}
                        <td class="number small">${percent((100 * load(row)) / totals[row.node] || 0)}</td>
                        <td class="number small">${countRate(row.records_in_per_s)}</td>
                        <td class="number">${rateOf(row.bytes_in_per_s)}</td>
                        <td class="number">${rateOf(row.bytes_out_per_s)}</td>
                        <td class="number">
                          <${KeysButton} topic=${row.topic} partition=${row.partition} open=${() => setKeysOf(row)} />
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>`}
          <//>`
    }
    ${
      active > report.partitions.length &&
      html`<p class="soft">${whole(active - report.partitions.length)} more partitions have traffic.</p>`
    }
    ${
      keysOf &&
      html`<${FrequentKeys} topic=${keysOf.topic} partition=${keysOf.partition} close=${() => setKeysOf(null)} />`
    }`;
}

const UNKNOWN = { bytes_in_per_s: null, bytes_out_per_s: null, cpu_percent: null };

export function Nodes() {
  const traffic = useRead('v1/nodes/all/traffic');
  const report = traffic.current;
  const trafficOf = (node) =>
    report?.nodes.find((each) => each.node === node.node) ?? (report || traffic.error ? UNKNOWN : {});
  const poll = useRead('v1/cluster');
  const refusal = useRefusal('alter', 'cluster');
  const [changing, setChanging] = useState(null);
  return html`<h1>Nodes</h1>
    <${Loaded} of=${poll}>
      ${({ nodes, unanswered, balance, problems }) =>
        html`<table>
            <thead>
              <tr>
                <th>Node</th>
                <th>State</th>
                <th class="small">Quorum</th>
                <th class="number">CPU</th>
                <th class="number small">Bytes in</th>
                <th class="number small">Bytes out</th>
                <th class="number small">Leaders</th>
                <th class="number small">Replicas</th>
                <th class="number small">Log size</th>
                <th class="number">Free disk</th>
                <th class="number small">Uptime</th>
                <td></td>
              </tr>
            </thead>
            <tbody>
              ${nodes.map(
                (node) =>
                  html`<tr class="row" key=${node.node}>
                    <td>
                      <a class="inline" href=${link('nodes', node.node)}>n${node.node}</a>
                      ${report && isHot(trafficOf(node), report.nodes) && html`<strong class="hot warn">hot</strong>`}
                      <span class="soft mono small"> ${node.address} </span>
                      ${node.rack && html`<span class="soft small">${node.rack}</span>`}
                      ${
                        nodes.some((other) => other !== node && node.machine && other.machine === node.machine) &&
                        html`<span class="soft small">on ${node.machine}</span>`
                      }
                    </td>
                    <td
                      class=${
                        node.replaced_by
                          ? 'soft'
                          : node.state === 'ready'
                            ? node.drained || !node.settled
                              ? 'warn'
                              : 'good'
                            : 'bad'
                      }
                    >
                      ${stateOf(node)}
                    </td>
                    <td class="small">
                      ${node.leads_quorum ? 'leader' : node.voter ? 'voter' : 'observer'}
                      ${node.quorum_lag > 10 && html`<span class="warn">${whole(node.quorum_lag)} behind</span>`}
                    </td>
                    <td class="number">${percent(trafficOf(node).cpu_percent)}</td>
                    <td class="number small">${rateOf(trafficOf(node).bytes_in_per_s)}</td>
                    <td class="number small">${rateOf(trafficOf(node).bytes_out_per_s)}</td>
                    <td class="number small">${whole(node.leads)}</td>
                    <td class="number small">${whole(node.holds)}</td>
                    <td class="number small">${bytes(node.log_bytes)}</td>
                    <td class="number">
                      ${bytes(node.free_bytes)}
                      ${
                        node.disk_days_left != null &&
                        html`<span class="soft small">for ${duration(node.disk_days_left * 86400)}</span>`
                      }
                    </td>
                    <td class="number small">${duration(node.uptime_s)}</td>
                    <td class="number">
                      <${Action}
                        refusal=${refusal}
                        onClick=${() => setChanging(node)}
                        aria-label=${`${node.drained ? 'Undrain' : 'Drain'} n${node.node}`}
                      >
                        ${node.drained ? 'Undrain' : 'Drain'}
                      <//>
                    </td>
                  </tr>`,
              )}
            </tbody>
          </table>
          ${problems.filter((each) => each.subject.startsWith('node:')).map((each) => html`<${Finding} of=${each} />`)}
          <p class="soft">To remove a node permanently: <code>ottla node decommission N</code></p>
          ${changing && html`<${Drain} node=${changing} close=${() => setChanging(null)} done=${poll.refresh} />`}
          ${unanswered.map(
            (each) =>
              html`<p class="note" key=${each.node}>The metrics of n${each.node} are missing: ${each.problem}</p>`,
          )}
          ${traffic.error && html`<p class="note">The rates of the nodes are unknown: ${traffic.error.message}</p>`}
          ${report && html`<${Busiest} report=${report} withNode />`}
          ${balance && html`<${Balance} balance=${balance} problems=${problems} />`}`}
    <//>`;
}

export function Node({ name }) {
  const traffic = useRead(`v1/nodes/${encodeURIComponent(name)}/traffic`);
  return html`<h1>n${name}</h1>
    <${Loaded} of=${traffic}>
      ${(report) => html`<${Missing} what="rates" unanswered=${report.unanswered} /> <${Busiest} report=${report} />`}
    <//>
    <h2>History</h2>
    <${NodeHistory} node=${name} />`;
}

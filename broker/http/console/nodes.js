import { Action, Command, Dialog, Loaded, Problem, html, usePoll, useRefusal, useState } from './parts.js';
import { NodeHistory } from './history.js';
import { send } from './api.js';
import { bytes, duration, whole } from './text.js';

const DRAIN_EFFECT = 'Other nodes take over the partitions that it leads, if they have a replica in sync. '
  + 'It keeps its replicas: they are not rebuilt automatically, even if it is lost.';

function stateOf(node) {
  if (node.replaced_by) return `replaced by n${node.replaced_by}`;
  const ready = node.degraded ? 'degraded' : node.settled ? 'ready' : 'not settled';
  const state = node.state === 'ready' ? ready : node.state;
  if (!node.drained) return state;
  return state === 'ready' ? 'drained' : `${state}, drained`;
}

function Drain({ node, close, done }) {
  const [error, setError] = useState(null);
  const verb = node.drained ? 'undrain' : 'drain';
  const run = async (event) => {
    event.preventDefault();
    try { await send('POST', `v1/nodes/${node.node}/${verb}`); done(); close(); } catch (failed) { setError(failed); }
  };
  return html`<${Dialog} title=${`${node.drained ? 'Undrain' : 'Drain'} n${node.node}?`} close=${close}><form onSubmit=${run}><${Problem} error=${error} />
    <p>${node.drained ? 'It leads partitions again.' : DRAIN_EFFECT}</p>
    <${Command}>ottla node ${verb} ${node.node}<//>
    <menu><button type="button" onClick=${close}>Cancel</button><button class="main">${node.drained ? 'Undrain' : 'Drain'}</button></menu></form><//>`;
}

const MODES = {
  off: 'replicas move only on request, but internal topics with a single replica get three.',
  repair: 'the replicas of lost nodes are rebuilt.',
  balance: 'the replicas of lost nodes are rebuilt, and nodes and disks are evened out.',
};

function Balance({ balance, problems }) {
  const blocked = problems.filter((each) => each.code === 'OTTLA-BALANCE-BLOCKED' && each.about !== balance.paused?.about);
  return html`<h2>Automatic moves</h2>
    <p class="soft"><code>auto.balance=${balance.mode}</code>: ${MODES[balance.mode]}${balance.mode === 'off' && html` To turn them on: <code>ottla config set auto.balance=balance</code>`}</p>
    ${[balance.paused, ...blocked].filter(Boolean).map((each) => html`<p class="note" key=${each.about}>${each.text} <span class="soft">${each.hint}</span></p>`)}
    ${balance.moves.length === 0 ? html`<p class="soft">No automatic move is running or planned.</p>`
    : html`<table><thead><tr><th>Reason</th><th class="number">Moving</th><th class="number">Waiting</th></tr></thead>
      <tbody>${balance.moves.map((each) => html`<tr class="row" key=${each.reason}><td>${each.reason} <span class="soft small">${each.text}</span></td>
        <td class="number">${whole(each.moving)}</td><td class="number">${whole(each.waiting)}</td></tr>`)}</tbody></table>`}
    ${balance.has_more && html`<p class="soft">More moves will be planned.</p>`}`;
}

export function Nodes() {
  const poll = usePoll('v1/cluster');
  const refusal = useRefusal('alter', 'cluster');
  const [changing, setChanging] = useState(null);
  return html`<h1>Nodes</h1><${Loaded} of=${poll}>${({ nodes, unanswered, balance, problems }) => html`<table>
    <thead><tr><th>Node</th><th>State</th><th>Quorum</th><th class="number small">Leaders</th><th class="number small">Replicas</th><th class="number small">Log size</th><th class="number">Free disk</th><th class="number small">Uptime</th><td></td></tr></thead>
    <tbody>${nodes.map((node) => html`<tr class="row" key=${node.node}>
      <td>n${node.node} <span class="soft mono small">${node.address}</span>${node.rack && html` <span class="soft small">${node.rack}</span>`}${nodes.some((other) => other !== node && node.machine && other.machine === node.machine) && html` <span class="soft small">on ${node.machine}</span>`}</td>
      <td class=${node.replaced_by ? 'soft' : node.state === 'ready' ? (node.drained || !node.settled ? 'warn' : 'good') : 'bad'}>${stateOf(node)}</td>
      <td>${node.leads_quorum ? 'leader' : node.voter ? 'voter' : 'observer'}${node.quorum_lag > 10 && html` <span class="warn">${whole(node.quorum_lag)} behind</span>`}</td>
      <td class="number small">${whole(node.leads)}</td><td class="number small">${whole(node.holds)}</td>
      <td class="number small">${bytes(node.log_bytes)}</td><td class="number">${bytes(node.free_bytes)}</td><td class="number small">${duration(node.uptime_s)}</td>
      <td class="number"><${Action} refusal=${refusal} onClick=${() => setChanging(node)} aria-label=${`${node.drained ? 'Undrain' : 'Drain'} n${node.node}`}>${node.drained ? 'Undrain' : 'Drain'}<//></td></tr>`)}</tbody></table>
    ${problems.filter((each) => each.code === 'OTTLA-NODE-OUTLIER').map((each) => html`<p class="note" key=${each.about}>${each.text} <span class="soft">${each.hint}</span></p>`)}
    <p class="soft">To remove a node permanently: <code>ottla node decommission N</code></p>
    ${changing && html`<${Drain} node=${changing} close=${() => setChanging(null)} done=${poll.refresh} />`}
    ${unanswered.map((each) => html`<p class="note" key=${each.node}>The metrics of n${each.node} are missing: ${each.problem}</p>`)}
    ${balance && html`<${Balance} balance=${balance} problems=${problems} />`}`}<//>`;
}

export function Node({ name }) {
  return html`<h1>n${name}</h1><${NodeHistory} node=${name} />`;
}

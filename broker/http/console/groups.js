import { Action, ClusterName, Command, Confirm, Dialog, Loaded, PAGE_ROWS, Paged, Problem, Stat, go, html, link, useHistory, usePoll, useRefusal, useState } from './parts.js';
import { send } from './api.js';
import { Jobs } from './queues.js';
import { whole } from './text.js';

const UNKNOWN = html`<span class="soft">unknown</span>`;
const QUEUES_POLLED = 25;

// The metrics have no lag of share groups, so each one needs a request of its own.
function QueueLag({ group }) {
  const { data } = usePoll(`v1/groups/${encodeURIComponent(group)}`);
  return data ? whole(data.lag) : UNKNOWN;
}

export function Groups({ query, setQuery }) {
  const poll = usePoll('v1/groups');
  const lags = usePoll('v1/group-lags');
  const match = query.match || '';
  const lag = new Map((lags.data?.groups || []).map((each) => [each.group, each.lag]));
  return html`<h1>Groups</h1><div class="tools"><label class="wide">Filter<input id="filter" type="search" value=${match} onInput=${(event) => setQuery({ match: event.target.value })} /></label></div>
    <${Loaded} of=${poll}>${({ groups, unanswered }) => {
      const found = groups.filter((each) => each.group.toLowerCase().includes(match.toLowerCase())).sort((a, b) => (lag.get(b.group) ?? -1) - (lag.get(a.group) ?? -1));
      const lagOf = (each, page) => {
        const isPolled = page.filter((other) => other.type === 'share').slice(0, QUEUES_POLLED).includes(each);
        return isPolled ? html`<${QueueLag} group=${each.group} />` : lag.has(each.group) ? whole(lag.get(each.group)) : UNKNOWN;
      };
      return html`${unanswered.map((each) => html`<p class="note" key=${each.node}>The groups of n${each.node} are missing: ${each.problem}</p>`)}
      ${found.length === 0 ? html`<p class="empty">${match ? 'No group matches.' : 'No groups yet. A group is created when a consumer joins it.'}</p>`
        : html`<${Paged} key=${match} rows=${found} noun="groups">${(page) => html`<table><thead><tr><th>Group</th><th class="small">Type</th><th>State</th><th class="number">Members</th><th class="number">Lag</th></tr></thead><tbody>${page.map((each) => html`<tr class="row" key=${each.group}>
          <td><a href=${link('groups', each.group)}>${each.group}</a></td><td class="soft small">${each.type}</td><td>${each.state}</td><td class="number">${whole(each.members)}</td>
          <td class="number">${lagOf(each, page)}</td></tr>`)}</tbody></table>`}<//>`}`;
    }}<//>`;
}

function Seek({ group, topics, close, done }) {
  const [topic, setTopic] = useState(topics[0] || '');
  const [to, setTo] = useState('start');
  const [ago, setAgo] = useState('1h');
  const [changes, setChanges] = useState(null);
  const [error, setError] = useState(null);
  const body = { topic: topic || null, to: to === 'time' ? `@-${ago}` : to };
  const run = async (dry) => {
    try {
      const found = await send('POST', `v1/groups/${encodeURIComponent(group)}/offsets?dry_run=${dry}`, body);
      setError(null);
      if (dry) setChanges(found.changes); else { done(); close(); }
    } catch (failed) { setError(failed); }
  };
  const change = (set) => (event) => { set(event.target.value); setChanges(null); };
  return html`<${Dialog} title=${`Reset offsets of ${group}`} close=${close}><form onSubmit=${(event) => { event.preventDefault(); run(changes === null); }}>
    <${ClusterName} /><${Problem} error=${error} />
    <label>Topic<input value=${topic} onInput=${change(setTopic)} list="topics" required /><datalist id="topics">${topics.map((each) => html`<option key=${each} value=${each} />`)}</datalist></label>
    <label>Reset to<select value=${to} onChange=${change(setTo)}><option value="start">earliest</option><option value="end">latest: skip existing records</option><option value="time">a time before now</option></select></label>
    ${to === 'time' && html`<label>Time before now, such as 30m, 2h or 1d<input value=${ago} onInput=${change(setAgo)} /></label>`}
    ${changes && html`<${Paged} rows=${changes} noun="partitions">${(page) => html`<table><thead><tr><th class="number">Partition</th><th class="number">Current offset</th><th class="number">New offset</th></tr></thead><tbody>${page.map((each) => html`<tr key=${each.partition}><td class="number">${each.partition}</td><td class="number">${each.before ?? 'none'}</td><td class="number">${each.after}</td></tr>`)}</tbody></table>`}<//>`}
    <p class="soft">A later offset skips unread records, and an earlier one repeats records. To undo it for a consumer group: <code>ottla group seek ${group} --undo</code></p>
    <${Command}>ottla group seek ${group} --topic ${topic} --to ${body.to}<//>
    <menu><button type="button" onClick=${close}>Cancel</button><button class="main">${changes === null ? 'Preview' : 'Apply'}</button></menu></form><//>`;
}

const PARTITIONS_SHOWN = 12;

function assignment(partitions) {
  if (partitions === null) return 'unknown';
  const more = partitions.length - PARTITIONS_SHOWN;
  return (partitions.slice(0, PARTITIONS_SHOWN).join(', ') || 'none') + (more > 0 ? ` and ${whole(more)} more` : '');
}

// If the partitions need several pages, the first one has those that are furthest behind.
const mostLagFirst = (partitions) => (partitions.length > PAGE_ROWS ? [...partitions].sort((a, b) => (b.lag ?? -1) - (a.lag ?? -1)) : partitions);

export function Group({ name }) {
  const poll = usePoll(`v1/groups/${encodeURIComponent(name)}`);
  const history = useHistory(poll.data?.lag, poll.at);
  const ofSeek = useRefusal('read', `group:${name}`);
  const ofDelete = useRefusal('delete', `group:${name}`);
  const [dialog, setDialog] = useState(null);
  return html`<div class="head"><h1>${name}</h1><${Action} refusal=${ofSeek} onClick=${() => setDialog('seek')}>Reset offsets<//><${Action} refusal=${ofDelete} class="danger" onClick=${() => setDialog('delete')}>Delete<//></div>
    <${Loaded} of=${poll}>${(group) => {
    const names = Object.fromEntries(group.members.map((each) => [each.member, each.instance || each.client || each.member]));
    let unowned = group.members.some((each) => each.partitions === null) ? 'unknown' : 'unassigned';
    if (group.type === 'share' && group.members.length > 0) unowned = 'shared';
    return html`<dl class="facts"><div><dt>State</dt><dd>${group.state}</dd></div><div><dt>Members</dt><dd>${whole(group.members.length)}</dd></div>
        <${Stat} name="Lag" value=${whole(group.lag)} series=${history} /></dl>
      ${group.partitions.length === 0 ? html`<p class="empty">This group has committed nothing yet.</p>` : html`<${Paged} rows=${mostLagFirst(group.partitions)} noun="partitions, by lag">${(page) => html`<table>
        <thead><tr><th>Partition</th><th class="number">Committed</th><th class="number small">End offset</th><th class="number">Lag</th><th>Consumer</th></tr></thead>
        <tbody>${page.map((row) => html`<tr class="row" key=${`${row.topic}-${row.partition}`}><td><a href=${link('topics', row.topic)}>${row.topic}</a>-${row.partition}</td>
          <td class="number">${row.committed ?? 'none'}</td><td class="number small">${row.end ?? 'unknown'}</td><td class=${`number ${row.lag > 0 ? 'warn' : ''}`}>${whole(row.lag)}</td>
          <td class="mono wrap">${row.member ? html`<span title=${row.member}>${names[row.member] ?? row.member}</span>` : html`<span class="soft">${unowned}</span>`}</td></tr>`)}</tbody></table>`}<//>`}
      ${group.members.length > 0 && html`<h2>Members</h2><${Paged} rows=${group.members} noun="members">${(page) => html`<table id="members" class="words">
        <thead><tr><th>Client</th><th class="small">Member</th><th>Host</th><th>Partitions</th></tr></thead>
        <tbody>${page.map((each) => html`<tr key=${each.member}><td class="mono">${names[each.member]}</td><td class="mono soft small">${each.member}</td>
          <td>${each.host || 'unknown'}</td><td>${assignment(each.partitions)}</td></tr>`)}</tbody></table>`}<//>`}
      ${group.type === 'share' && html`<${Paged} rows=${[...new Set(group.partitions.map((row) => row.topic))]} noun="topics" size=${5}>${(page) => page.map((topic) => html`<${Jobs} key=${topic} topic=${topic} group=${name} />`)}<//>`}
      ${dialog === 'seek' && html`<${Seek} group=${name} topics=${[...new Set(group.partitions.map((row) => row.topic))]} close=${() => setDialog(null)} done=${poll.refresh} />`}`; }}<//>
    ${dialog === 'delete' && html`<${Confirm} title=${`Delete ${name}?`} name=${name} action="Delete the group" command=${`ottla group rm ${name}`} close=${() => setDialog(null)}
      run=${async () => { await send('DELETE', `v1/groups/${encodeURIComponent(name)}`); go('groups'); }}><p>Its committed offsets, or its progress in queues, are deleted. Its next consumers then skip or repeat records. The topics keep their records.</p>
      <p>The progress in queues is gone for good. To bring offsets back: <code>ottla group seek ${name} --undo</code></p><//>`}`;
}

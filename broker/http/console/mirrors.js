// The mirrors that copy other clusters into this one: how far they are behind, and what does not arrive.
import { link } from './address.js';
import { Filter, Paged, Sort, usePages } from './lists.js';
import { Stat } from './parts.js';
import { html } from './preact.js';
import { Loaded, useRead } from './reads.js';
import { counted, duration, whole } from './text.js';

const TONES = { running: 'good', stopped: 'bad', promoting: 'warn', promoted: 'soft', unknown: 'warn' };
const CUT_MS = 5000; // a mirror's state changes no more often
const NOTICES = 10;
const age = (seconds) => (seconds === null ? '–' : duration(seconds));
// A message may quote a name from the source, whose control characters would hide or reverse the text behind it.
const visible = (text) =>
  text.replace(/[\p{Cc}\p{Cf}]/gu, (each) => `\\u${each.codePointAt(0).toString(16).padStart(4, '0')}`);

const Notices = ({ notices }) =>
  html`<${Paged} rows=${notices} noun="notices" size=${NOTICES}>
    ${(page) =>
      page.map(
        (each) =>
          html` <p class=${`note wrap ${each.blocks ? 'bad' : ''}`} key=${each.problem}>
            <b>${each.blocks ? 'Problem' : 'Note'}:</b> ${visible(each.problem)}
            <span class="soft">${visible(each.remedy)}</span>
          </p>`,
      )}
  <//>`;

function Topics({ mirror, query, setQuery }) {
  const { match = '', sort = 'topic' } = query;
  const poll = usePages(
    `v1/mirrors/${encodeURIComponent(mirror)}/topics?limit=100&match=${encodeURIComponent(match)}&sort=${encodeURIComponent(sort)}`,
    CUT_MS,
  );
  const by = [sort, (name) => setQuery({ ...query, sort: name })];
  return html`<${Loaded} of=${poll}>
    ${({ topics, total }) =>
      total === 0
        ? html`<p class="empty">No topic matches.</p>`
        : html`<table class="words">
              <thead>
                <tr>
                  <${Sort} by=${by} name="topic">Topic <//>
                  <${Sort} by=${by} name="problem">Problem <//>
                  <${Sort} by=${by} name="partitions" number small>Partitions <//>
                  <${Sort} by=${by} name="behind" number>Offsets behind<//>
                </tr>
              </thead>
              <tbody>
                ${topics.map(
                  (row) =>
                    html`<tr class="row" key=${row.topic}>
                      <td><a href=${link('topics', row.topic)}>${row.topic}</a></td>
                      <td class=${row.problem ? 'bad' : 'soft'}>${visible(row.problem ?? '–')}</td>
                      <td class="number small">${whole(row.partitions)}</td>
                      <td class="number">${whole(row.behind)}</td>
                    </tr>`,
                )}
              </tbody>
            </table>
            ${poll.footer('topics')}`}
  <//>`;
}

function Mirror({ found, query, setQuery }) {
  return html`<section aria-label=${found.mirror}>
    <h2 class="wrap">
      ${found.mirror} ${found.source && html`<span class="soft">from ${visible(found.source)}</span>`}
    </h2>
    <dl class="facts">
      <${Stat} name="State" value=${found.state} tone=${TONES[found.state]} />
      <${Stat} name="Lag" value=${age(found.lag_s)} tone=${found.lagging ? 'bad' : ''} />
      <${Stat} name="Age of the last cut" value=${age(found.cut_age_s)} />
      <${Stat} name="Groups in the cut" value=${whole(found.groups)} />
    </dl>
    <${Notices} notices=${found.notices} />
    ${found.promoted > 0 && html`<p class="soft">${counted(found.promoted, 'topic')} promoted.</p>`}
    ${found.topics > 0 && html`<${Topics} mirror=${found.mirror} query=${query} setQuery=${setQuery} />`}
  </section>`;
}

export function Mirrors({ query, setQuery }) {
  const poll = useRead('v1/mirrors', CUT_MS);
  return html`<h1>Mirrors</h1>
    <${Loaded} of=${poll}>
      ${({ mirrors }) =>
        mirrors.length === 0
          ? html`<p class="empty">
              This cluster has no mirror that you may see. Start one: <code>ottla mirror run --from HOST:PORT</code>
            </p>`
          : html`${
              mirrors.some((each) => each.topics > 0) &&
              html`<div class="tools">
                <${Filter} name="Filter topics" query=${query} setQuery=${setQuery} />
              </div>`
            }
            ${mirrors.map(
              (each) => html`<${Mirror} key=${each.mirror} found=${each} query=${query} setQuery=${setQuery} />`,
            )}`}
    <//>`;
}
